//! Errors of the applier.

use proto::ids::RegionId;
use raft::LogIndex;

use crate::apply_state::ApplyState;
use crate::command::CommandDecodeError;
use crate::records::{Corruption, ReadError};

/// A stored session that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed session record in region {region}")]
pub struct SessionDecodeError {
    pub region: RegionId,
}

/// Why the applier cannot continue. Always fatal to the store.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("apply: {0}")]
    Engine(#[from] engine::Error),
    /// A committed entry cannot be decoded. A newer version of the program may have written it.
    #[error("region {region}, log entry {index}: {source}")]
    UnknownEntry {
        region: RegionId,
        /// Log index of the entry.
        index: LogIndex,
        source: CommandDecodeError,
    },
    /// A committed entry that no correct leader proposes. Skipping it would hide the fault.
    #[error("region {region}, log entry {index}: {reason}")]
    InvalidEntry { region: RegionId, index: LogIndex, reason: String },
    /// A region's record cannot be decoded.
    #[error(transparent)]
    UnknownRecord(#[from] Corruption),
    /// A stored session cannot be decoded.
    #[error(transparent)]
    UnknownSession(#[from] SessionDecodeError),
    /// The apply state in the engine differs from what the store loop expects.
    #[error("region {region}: the stored apply state {found:?} is not {expected:?}")]
    WrongState {
        region: RegionId,
        /// The stored state; `None` if there is none, or if it cannot be decoded.
        found: Option<ApplyState>,
        expected: ApplyState,
    },
}

impl From<ReadError> for ApplyError {
    fn from(error: ReadError) -> ApplyError {
        match error {
            ReadError::Engine(error) => error.into(),
            ReadError::Corruption(corruption) => corruption.into(),
        }
    }
}
