//! Operations of the raw clients, and their outcomes.

use bytes::Bytes;
use client::core::{Instant, Settings};
use client::{Client, Error, ScanOptions};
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

impl Call {
    /// Carries the call out within one deadline.
    pub async fn run(self, client: Client, settings: Settings, deadline: Instant) -> Outcome {
        let budget = deadline.since(client.transport().now());
        let client = client.with_settings(Settings { budget, ..settings });
        let written = |()| Outcome::Written;
        let result = match self {
            Call::Get { key } => client.get(key).await.map(Outcome::Value),
            Call::Put { key, value } => client.put(key, value).await.map(written),
            Call::Delete { key } => client.delete(key).await.map(written),
            Call::Append { key, value } => client.append(key, value).await.map(drop).map(written),
            Call::PutMany { pairs } => client.batch_put(pairs).await.map(written),
            Call::DeleteMany { keys } => client.batch_delete(keys).await.map(written),
            Call::DeleteRange { start, end } => client.delete_range(start, end).await.map(written),
            Call::Scan { start, end } => {
                // Each page has a budget of its own.
                let mut scan = client.scan(ScanOptions::range(start, end));
                match client.transport().before(deadline, scan.collect()).await {
                    Some(pairs) => pairs.map(Outcome::Pairs),
                    None => Ok(Outcome::Failed),
                }
            }
        };
        match result {
            Ok(outcome) => outcome,
            Err(Error::Undetermined(_)) => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        }
    }
}
