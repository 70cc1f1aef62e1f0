//! The memory budget of a gateway, and how results and events count against it.
//!
//! The results of one caller may fill a quarter of what the others leave of the pool. A result of
//! 64 KiB or more counts twice its size until it is sent, and an open `RangeStream` counts 4 MiB.
//!
//! A gateway can exceed its budget in these cases:
//!
//! - Two callers at a time may each build one result beyond their share, so that every request can
//!   end. Such a result may have 512 MiB, and takes up to three times its size.
//! - The writer holds up to 64 MiB of requests and results for each other gateway, or one larger
//!   result.
//! - Events do not wait for memory, because a client may read the streams that hold the memory only
//!   after the one that waits. `encoding` ends a stalled stream instead.
//! - Watches with `prev_kv` share the large values of one deletion only as far as the cache holds
//!   them.
//! - A page from a store counts only when it has arrived. Lists of leases and of their keys count
//!   only once they are encoded.
//! - The old values that a `RangeStream` needs for an earlier revision do not count.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use admission::{Caller, CallerId, LARGE_BYTES, Reservation, keep_until_sent};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tonic::Response;

use crate::api::WatchResponse;
use crate::core::{Limits, ResultMemory};

/// A smaller budget is raised to this. It is not refused, because a store in the same environment
/// reads the same variable.
const BUDGET_BYTES_MIN: usize = 192 << 20;
/// The backlog has room for two transactions that apply the log.
const BACKLOG_WEIGHT_MIN: u64 = 32 << 20;

/// The parts of `memory_budget_bytes`. The rest is for unread requests, for the reserves of
/// renewals and probes, and for the program itself.
pub(super) struct Budget {
    /// The pool for the requests, results and responses of all callers.
    pub(super) pool_bytes: usize,
    pub(super) limits: Limits,
}

impl Budget {
    pub(super) fn divide(budget_bytes: usize) -> Budget {
        let bytes = budget_bytes.max(BUDGET_BYTES_MIN);
        let weight = bytes as u64;
        let usual = Limits::default();
        let limits = Limits {
            cache_weight: weight / 24,
            index_weight: weight / 8,
            blob_cache_weight: weight / 16,
            history_weight: weight / 48,
            // All gateways hold the backlog, so one with a large budget must not raise it.
            backlog_weight_max: (weight / 12).clamp(BACKLOG_WEIGHT_MIN, usual.backlog_weight_max),
            ..usual
        };
        Budget { pool_bytes: bytes / 3 * 2, limits }
    }
}

/// The memory of one result in its caller's share of the pool.
pub(super) struct PooledResult {
    caller: Caller,
    memory: admission::ResultMemory,
}

impl PooledResult {
    pub(super) fn new(caller: &Caller) -> Arc<PooledResult> {
        let memory = admission::ResultMemory::new(caller.reservation());
        Arc::new(PooledResult { caller: caller.clone(), memory })
    }

    /// Makes a response that keeps the memory until it is sent.
    pub(super) fn respond<T>(&self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        if let Some(reserved) = self.memory.take() {
            keep_until_sent(&mut response, reserved);
        }
        response
    }
}

impl ResultMemory for PooledResult {
    fn try_cover(&self, bytes: usize) -> bool {
        self.memory.try_cover(bytes)
    }

    fn wait_for(&self, bytes: usize) -> BoxFuture<'_, ()> {
        Box::pin(self.memory.restart_with(self.caller.reserve_result(bytes)))
    }
}

/// Responses that agree in all of this are taken to have the same events.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EventsId {
    caller: CallerId,
    last_revision: i64,
    bytes: usize,
}

/// The large responses of watches that are being sent.
///
/// Their values are those of the log, which they keep in memory, so equal responses count once.
/// They never wait for memory: a client may read the streams that hold it only after this one.
/// Instead, streams that are not read are ended (`encoding`).
#[derive(Default)]
pub(super) struct UnsentEvents(Mutex<BTreeMap<EventsId, Weak<Reservation>>>);

impl UnsentEvents {
    /// Counts the events of a large response until the result is dropped.
    pub(super) fn count(
        &self,
        caller: &Caller,
        response: &WatchResponse,
    ) -> Option<Arc<Reservation>> {
        let bytes = response.events.iter().map(Message::encoded_len).sum();
        if bytes < LARGE_BYTES {
            return None;
        }
        let last_revision = response.header.unwrap_or_default().revision;
        let id = EventsId { caller: caller.client_id().clone(), last_revision, bytes };
        let mut unsent = self.0.lock();
        if let Some(shared) = unsent.get(&id).and_then(Weak::upgrade) {
            return Some(shared);
        }
        unsent.retain(|_, memory| memory.strong_count() > 0);
        let mut memory = caller.reservation();
        memory.resize(bytes);
        let memory = Arc::new(memory);
        unsent.insert(id, Arc::downgrade(&memory));
        Some(memory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Config;

    #[test]
    fn the_default_budget_gives_the_default_limits() {
        let budget = Budget::divide(Config::default().memory_budget_bytes);
        assert_eq!(budget.pool_bytes, 1 << 30);
        assert_eq!(budget.limits, Limits::default());
    }
}
