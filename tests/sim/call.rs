//! Operations of the raw clients, and their outcomes.

use bytes::Bytes;
use proto::metapb;
use raftstore::command::{Session, WriteResult};

/// An operation. Scans and range deletions may span several regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Sets a key; exactly once with a session.
    Put {
        key: Bytes,
        value: Bytes,
        session: Option<Session>,
    },
    /// Sets several keys of one region atomically.
    PutMany {
        /// There is at least one pair.
        pairs: Vec<(Bytes, Bytes)>,
    },
    Delete {
        key: Bytes,
    },
    /// Deletes several keys of one region atomically.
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
        session: Session,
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

    /// Whether the call can be retried after an attempt without a reply.
    pub fn is_repeatable(&self) -> bool {
        match self {
            Call::Put { session, .. } => session.is_some(),
            Call::PutMany { .. }
            | Call::Delete { .. }
            | Call::DeleteMany { .. }
            | Call::DeleteRange { .. } => false,
            Call::Append { .. } | Call::Get { .. } | Call::Scan { .. } => true,
        }
    }

    pub fn session(&self) -> Option<Session> {
        match self {
            Call::Put { session, .. } => *session,
            Call::Append { session, .. } => Some(*session),
            _ => None,
        }
    }

    /// Whether all keys lie in this region, which contains the first one.
    pub fn fits(&self, region: &metapb::Region) -> bool {
        let end = &region.end_key;
        let is_inside = |key: &Bytes| *key >= region.start_key && (end.is_empty() || key < end);
        match self {
            Call::PutMany { pairs } => pairs.iter().all(|(key, _)| is_inside(key)),
            Call::DeleteMany { keys } => keys.iter().all(is_inside),
            _ => true,
        }
    }

    /// The name of the call in the timeline.
    pub fn name(&self) -> &'static str {
        match self {
            Call::Put { session: None, .. } => "put",
            Call::Put { .. } => "session-put",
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
