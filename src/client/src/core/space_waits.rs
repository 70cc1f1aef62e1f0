//! Limits how long the prewrites of a transaction wait for disk space, and remembers that one has
//! given up. Without a limit, a call waits for its whole budget.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::request::Request;
use super::time::Instant;
use super::txn_command::Command;

/// The transactions that have a limit, by their start timestamps.
#[derive(Debug, Default)]
pub(crate) struct SpaceWaits(BTreeMap<u64, SpaceWait>);

#[derive(Debug)]
struct SpaceWait {
    limit: Duration,
    first_refusal: Option<Instant>,
    /// A key of the prewrite that has given up.
    refused_key: Option<Bytes>,
}

impl SpaceWaits {
    /// Sets the limit of a transaction. It counts from the first refusal.
    pub(crate) fn insert(&mut self, start_ts: u64, limit: Duration) {
        self.0.insert(start_ts, SpaceWait { limit, first_refusal: None, refused_key: None });
    }

    /// Removes the limit. Returns a key of the prewrite that has given up, if one has.
    pub(crate) fn remove(&mut self, start_ts: u64) -> Option<Bytes> {
        self.0.remove(&start_ts)?.refused_key
    }

    /// Notes that a request was refused with `disk_full`. Returns whether its call must fail.
    pub(super) fn gives_up(&mut self, request: &Request, now: Instant) -> bool {
        let Request::Txn(command) = request else { return false };
        let Command::Prewrite(prewrite) = &**command else { return false };
        let Some(wait) = self.0.get_mut(&prewrite.start_version) else { return false };
        let first_refusal = *wait.first_refusal.get_or_insert(now);
        if now.since(first_refusal) < wait.limit {
            return false;
        }
        wait.refused_key = prewrite.mutations.first().map(|mutation| mutation.key.clone());
        true
    }
}
