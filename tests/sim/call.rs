//! Operations of the raw clients, and their outcomes.

use crate::library::Driver;
use bytes::Bytes;
use client::Error;
use client::core::scan::Scan;
use client::core::{Instant, RawWrite, Reply, Request, Settings};
use raftstore::command::WriteResult;
use std::sync::Arc;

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
    /// Carries the call out as the library's `Client` does, but within one deadline.
    pub async fn run(self, driver: Arc<Driver>, settings: Settings, deadline: Instant) -> Outcome {
        let single = async |request| match driver.run_single(request, &settings, deadline).await? {
            Some(Reply::Value(value)) => Ok(Outcome::Value(value)),
            Some(_) => Ok(Outcome::Written),
            None => panic!("a single key never spans regions"),
        };
        let write_one = |mutation| single(Request::Write(vec![mutation]));
        let write_batch = async |mutations| {
            driver.batch(Request::Write(mutations), &settings, deadline).await?;
            Ok(Outcome::Written)
        };
        let result = match self {
            Call::Get { key } => single(Request::Get { key }).await,
            Call::Put { key, value } => write_one(RawWrite::Put { key, value }).await,
            Call::Delete { key } => write_one(RawWrite::Delete { key }).await,
            Call::Append { key, value } => write_one(RawWrite::Append { key, suffix: value }).await,
            Call::PutMany { pairs } => {
                let puts = pairs.into_iter().map(|(key, value)| RawWrite::Put { key, value });
                write_batch(puts.collect()).await
            }
            Call::DeleteMany { keys } => {
                write_batch(keys.into_iter().map(|key| RawWrite::Delete { key }).collect()).await
            }
            Call::DeleteRange { start, end } => {
                write_batch(vec![RawWrite::DeleteRange { start, end }]).await
            }
            Call::Scan { start, end } => {
                read_all(&driver, Scan::new(start, end, None), &settings, deadline).await
            }
        };
        match result {
            Ok(outcome) => outcome,
            Err(Error::Undetermined(_)) => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        }
    }
}

async fn read_all(
    driver: &Driver,
    mut scan: Scan,
    settings: &Settings,
    deadline: Instant,
) -> client::Result<Outcome> {
    let mut pairs = Vec::new();
    while let Some(page) = driver.scan_page(&mut scan, settings, deadline).await? {
        pairs.extend(page);
    }
    Ok(Outcome::Pairs(pairs))
}
