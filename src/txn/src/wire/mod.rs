//! Protobuf requests become reads and commands, and replies become protobuf responses.
//!
//! A request is validated as a whole before anything is latched or read: keys and values within
//! [`proto::limits`], sensible timestamps, no unsupported feature. An invalid request gets a key
//! error `abort` that names the field and the limit; clients report it to their callers and do not
//! retry. Fields that are only hints (such as `is_first_lock`) are ignored.
//!
//! Conversions are `match` expressions without a wildcard, so a new variant cannot be forgotten.

mod changes;
mod guards;
mod key_error;
mod locking;
mod reads;
mod resolution;
#[cfg(test)]
mod tests;
mod timestamps;
mod two_phase;
mod validation;

pub use key_error::{key_error, lock_info};
pub use timestamps::{SchedulerTime, TimestampCheck, check_timestamp};
pub use validation::InvalidRequest;

use proto::{errorpb, kvrpcpb};

use crate::command::{Command, Reply};
use crate::key_error::KeyError;
use crate::read::Read;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParsedRequest {
    Read(Read),
    Command(Command),
}

impl From<Read> for ParsedRequest {
    fn from(read: Read) -> Self {
        Self::Read(read)
    }
}

impl From<Command> for ParsedRequest {
    fn from(command: Command) -> Self {
        Self::Command(command)
    }
}

/// A request of the transactional API, with its response.
pub trait Rpc: Sized {
    type Response: WithRegionError;

    /// Validates the request.
    fn parse(self) -> Result<ParsedRequest, InvalidRequest>;

    /// Converts a reply. Panics if it belongs to another kind of request.
    fn respond(reply: Reply) -> Self::Response;

    /// Like [`Rpc::respond`], for a read that has reached the end of its range.
    fn respond_complete(reply: Reply) -> Self::Response {
        Self::respond(reply)
    }

    fn failed(error: KeyError) -> Self::Response;

    fn region_error(error: errorpb::Error) -> Self::Response {
        Self::Response::with_region_error(error)
    }

    fn invalid_request(error: InvalidRequest) -> Self::Response {
        Self::failed(error.into())
    }
}

/// A response that has the field `region_error`.
pub trait WithRegionError: Default {
    fn with_region_error(error: errorpb::Error) -> Self;
}

macro_rules! with_region_error {
    ($($response:ident),+ $(,)?) => {
        $(impl WithRegionError for kvrpcpb::$response {
            fn with_region_error(error: errorpb::Error) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }
        })+
    };
}

with_region_error!(
    BatchGetResponse,
    BatchRollbackResponse,
    CheckSecondaryLocksResponse,
    CheckTxnStatusResponse,
    CleanupResponse,
    CommitResponse,
    GetResponse,
    MvccGetByKeyResponse,
    PessimisticLockResponse,
    PessimisticRollbackResponse,
    PrewriteResponse,
    ResolveLockResponse,
    ScanLockResponse,
    ScanResponse,
    TxnHeartBeatResponse,
);

fn mismatched(request: &str, reply: &Reply) -> ! {
    panic!("a reply to {request} was expected, not {reply:?}")
}
