//! Maps refusals to errors of the wire protocol; nothing else does.

use proto::errorpb::Cause;
use proto::pdpb;
use tonic::Status;

use super::driver::Refusal;
use crate::core::Error;

/// Metadata key set by a member that does not lead, so that the forwarding member tries another.
pub(super) const NOT_LEADER: &str = "flotilla-not-leading";

/// Maps a refusal to an error for the response header, or to a gRPC status (`Err`).
pub(super) fn header_error(refusal: Refusal) -> Result<pdpb::Error, Status> {
    match refusal {
        Refusal::Stopped(reason) => Err(Status::unavailable(reason)),
        Refusal::NotLeader => Err(not_leader()),
        Refusal::Core(error) => Ok(error.into()),
    }
}

impl From<Error> for pdpb::Error {
    fn from(error: Error) -> pdpb::Error {
        let kind = match &error {
            Error::Invalid { .. } => pdpb::ErrorType::InvalidValue,
            Error::RegionUnknown(_) | Error::KeyUnknown(_) => pdpb::ErrorType::RegionNotFound,
            Error::RangeNotCovered(_) => pdpb::ErrorType::RegionsNotContainAllKeyRange,
            Error::StoreUnknown(_) => pdpb::ErrorType::EntryNotFound,
            Error::StoreTombstone(_) => pdpb::ErrorType::StoreTombstone,
            // The store registers again, which decides whether it may go on.
            Error::AddressTaken { .. }
            | Error::AddressLost(_)
            | Error::StartUnknown(_)
            | Error::StartedAgain { .. } => pdpb::ErrorType::DuplicatedEntry,
            Error::DirectoryCopied(_)
            | Error::RegionStale { .. }
            | Error::BelowSafePoint { .. }
            | Error::OtherCluster { .. }
            | Error::Refused(_) => pdpb::ErrorType::Unknown,
        };
        let cause = match &error {
            Error::BelowSafePoint { .. } => Cause::BelowSafePoint,
            Error::OtherCluster { .. } => Cause::OtherCluster,
            _ => Cause::Other,
        };
        pdpb::Error { cause: cause.into(), ..pd_error(kind, error) }
    }
}

/// Maps a refusal to a status, for streams whose clients ignore response headers.
pub(super) fn status(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Stopped(reason) => Status::unavailable(reason),
        Refusal::NotLeader => not_leader(),
        Refusal::Core(error) => Status::invalid_argument(error.to_string()),
    }
}

/// The status returned by a member that does not lead. PD's client for Go looks for "is not leader"
/// and then asks for the leader before it tries again.
pub(super) fn not_leader() -> Status {
    let mut status = Status::unavailable(
        "this member does not lead the scheduler; ask GetMembers who does (is not leader)",
    );
    status.metadata_mut().insert(NOT_LEADER, tonic::metadata::MetadataValue::from_static("1"));
    status
}

pub(super) fn pd_error(kind: pdpb::ErrorType, message: impl ToString) -> pdpb::Error {
    pdpb::Error { r#type: kind as i32, message: message.to_string(), cause: Cause::Other.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_code_of_its_cause() {
        let cases = [
            (Error::BelowSafePoint { barrier: "b".into(), safe_point: 9 }, Cause::BelowSafePoint),
            (Error::OtherCluster { asked: 1, ours: 2 }, Cause::OtherCluster),
            (Error::Refused("no".into()), Cause::Other),
        ];
        for (error, cause) in cases {
            assert_eq!(pdpb::Error::from(error).cause(), cause);
        }
    }
}
