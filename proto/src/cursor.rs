//! A moment of one cluster, as users see it: `TIMESTAMP@CLUSTER`.

use std::fmt;

/// Names a snapshot, or where a watch resumes. The timestamps of another cluster mean nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The timestamp.
    pub timestamp: u64,
    /// The cluster that has given it out.
    pub cluster_id: u64,
}

impl Cursor {
    /// Reads the form that [`fmt::Display`] writes.
    pub fn parse(typed: &str) -> Option<Cursor> {
        let (timestamp, cluster_id) = typed.trim().split_once('@')?;
        Some(Cursor { timestamp: timestamp.parse().ok()?, cluster_id: cluster_id.parse().ok()? })
    }

    /// The timestamp, or the reason why it means nothing in the cluster `cluster_id`.
    pub fn timestamp_in(self, cluster_id: u64) -> Result<u64, String> {
        match self.cluster_id == cluster_id {
            true => Ok(self.timestamp),
            false => Err(format!("{self} is of another cluster than {cluster_id}")),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.timestamp, self.cluster_id)
    }
}
