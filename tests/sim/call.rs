//! Operations of the raw clients, and their outcomes.

use bytes::Bytes;
use raftstore::command::WriteResult;

/// An operation. It may span several regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    Put {
        key: Bytes,
        value: Bytes,
    },
    /// Sets several keys, atomically in each region.
    PutMany {
        /// There is at least one pair.
        pairs: Vec<(Bytes, Bytes)>,
    },
    Delete {
        key: Bytes,
    },
    /// Deletes several keys, atomically in each region.
    DeleteMany {
        /// There is at least one key.
        keys: Vec<Bytes>,
    },
    /// Deletes `[start, end)`, region by region.
    DeleteRange {
        start: Bytes,
        end: Bytes,
    },
    /// Appends to a value, exactly once.
    Append {
        key: Bytes,
        value: Bytes,
    },
    Get {
        key: Bytes,
    },
    /// Reads the pairs of `[start, end)`.
    Scan {
        start: Bytes,
        end: Bytes,
    },
}

impl Call {
    pub fn is_read(&self) -> bool {
        matches!(self, Call::Get { .. } | Call::Scan { .. })
    }

    /// The first key, which determines the first region.
    pub fn key(&self) -> &Bytes {
        match self {
            Call::Put { key, .. }
            | Call::Delete { key }
            | Call::Append { key, .. }
            | Call::Get { key } => key,
            Call::PutMany { pairs } => &pairs[0].0,
            Call::DeleteMany { keys } => &keys[0],
            Call::Scan { start, .. } | Call::DeleteRange { start, .. } => start,
        }
    }

    /// The name of the call in the timeline.
    pub fn name(&self) -> &'static str {
        match self {
            Call::Put { .. } => "put",
            Call::PutMany { .. } => "put-many",
            Call::Delete { .. } => "delete",
            Call::DeleteMany { .. } => "delete-many",
            Call::DeleteRange { .. } => "delete-range",
            Call::Append { .. } => "append",
            Call::Get { .. } => "get",
            Call::Scan { .. } => "scan",
        }
    }
}

/// The final result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Written,
    Value(Option<Bytes>),
    Pairs(Vec<(Bytes, Bytes)>),
    /// It is unknown whether the write was applied, or will be later.
    Unknown,
    /// The write was not applied and never will be.
    Refused(WriteResult),
    /// No attempt had an effect.
    Failed,
}
