//! Why a call to the scheduler fails, for this library, for stores and for the command line.

use proto::pdpb::{self, ErrorType};
use tonic::{Code, Status};

use crate::error::Error;
use crate::grpc::link::describe;

/// Why a call to the scheduler failed. The first field of `Unreachable`, `Status` and
/// `OtherCluster` is the member's address.
#[derive(Debug, thiserror::Error)]
pub enum SchedulerError {
    /// There is no connection, or no response in time.
    #[error("{0}: {1}")]
    Unreachable(String, String),
    /// The call ended with a gRPC status.
    #[error("{}: {}", .0, describe(.1))]
    Status(String, Status),
    /// The member serves another cluster. Holds its address, its cluster id and the expected one.
    #[error(
        "{0}: it serves cluster {1}, not {2}: check its data directory and the setting \
         `schedulers`; if its data are lost, run `flotilla scheduler recover`"
    )]
    OtherCluster(String, u64, u64),
    /// The header of the response has an error.
    #[error("the scheduler refuses: {}", .0.message)]
    Refused(pdpb::Error),
    /// All members have failed, or none leads.
    #[error("{0}")]
    NoMember(String),
}

impl SchedulerError {
    /// A refusal that a caller concludes from a response.
    pub fn refused(kind: ErrorType, message: impl Into<String>) -> SchedulerError {
        let message = message.into();
        SchedulerError::Refused(pdpb::Error { r#type: kind.into(), message, ..Default::default() })
    }

    /// The type of the error, if the scheduler has refused the request.
    pub fn refusal(&self) -> Option<ErrorType> {
        match self {
            SchedulerError::Refused(error) => Some(error.r#type()),
            _ => None,
        }
    }

    /// Whether the same call may succeed later. Only a refusal by the caller's cluster is final.
    pub fn is_transient(&self) -> bool {
        self.refusal().is_none()
    }

    /// Whether the call has ended with one of these gRPC codes.
    pub(super) fn has_code(&self, codes: &[Code]) -> bool {
        matches!(self, SchedulerError::Status(_, status) if codes.contains(&status.code()))
    }

    /// Why a look-up of regions, stores or ids has failed.
    pub(crate) fn into_reason(self) -> String {
        match self {
            SchedulerError::Refused(error) if error.message.is_empty() => {
                format!("{:?}", error.r#type())
            }
            SchedulerError::Refused(error) => error.message,
            SchedulerError::Status(_, status) => describe(&status),
            error => format!("scheduler: {error}"),
        }
    }

    /// The error of a look-up. Even a refusal may pass, such as that of a cluster without regions.
    pub fn into_unreachable(self) -> Error {
        Error::Unreachable(self.into_reason())
    }
}

impl From<SchedulerError> for Error {
    fn from(error: SchedulerError) -> Error {
        if error.is_transient() && !error.has_code(&[Code::PermissionDenied, Code::Unimplemented]) {
            return Error::Unreachable(error.to_string());
        }
        Error::Refused(error.into_reason())
    }
}
