//! The memory budget of a gateway, and how results and events count against it.
//!
//! | part | share of the budget |
//! |---|---|
//! | the pool for requests, results and responses | 2/3 |
//! | the index of keys | 1/8 |
//! | the caches and the recent history | 1/8 |
//! | the usual backlog: the records that are not yet applied | 1/24 |
//! | unread requests, reserves, reads of the stored log, and the program | 1/24 |
//!
//! A burst of writes may raise the backlog to a quarter of the budget, and to 128 MiB at most. What
//! exceeds its usual share then counts in the pool, until it is applied.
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
use std::time::Duration;

use admission::{Caller, CallerId, LARGE_BYTES, Reservation, keep_until_sent};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tonic::Response;

use crate::api::WatchResponse;
use crate::core::{Gateway, Limits, ResultMemory};

/// A smaller budget is raised to this. It is not refused, because a store in the same environment
/// reads the same variable.
const BUDGET_BYTES_MIN: usize = 192 << 20;
/// The interval at which the backlog is counted in the pool.
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The parts of `memory_budget_bytes`.
pub(super) struct Budget {
    /// The pool for the requests, results and responses of all callers.
    pub(super) pool_bytes: usize,
    pub(super) backlog: BacklogShare,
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
            backlog_weight_max: (weight / 4).min(usual.backlog_weight_max),
            ..usual
        };
        let backlog =
            BacklogShare { usual_weight: weight / 24, weight_max: limits.backlog_weight_max };
        Budget { pool_bytes: bytes / 3 * 2, backlog, limits }
    }
}

/// The memory of the records that are not yet applied.
#[derive(Clone, Copy)]
pub(super) struct BacklogShare {
    /// The part of the budget that the backlog has for itself.
    usual_weight: u64,
    weight_max: u64,
}

impl BacklogShare {
    /// The bytes that a backlog takes from the pool. One that cannot be applied may exceed its
    /// limit, and must still leave memory for reads.
    fn loan_bytes(self, weight: u64) -> usize {
        weight.min(self.weight_max).saturating_sub(self.usual_weight) as usize
    }

    /// Keeps a loan from the pool of each port as large as the backlog needs. Never ends.
    pub(super) async fn borrow_from(self, mut loans: Vec<Reservation>, gateway: Gateway) {
        loop {
            tokio::time::sleep(BACKLOG_CHECK_INTERVAL).await;
            let (newest, applied) = gateway.heads();
            let bytes = self.loan_bytes(newest.log_weight.saturating_sub(applied.log_weight));
            loans.iter_mut().for_each(|loan| loan.resize(bytes));
        }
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

    #[test]
    fn the_gateway_of_a_default_node_has_a_backlog_of_two_largest_records() {
        let Limits { backlog_weight_max, change_weight_max, batch_weight, .. } =
            Budget::divide(512 << 20).limits;
        assert!(backlog_weight_max >= 2 * (change_weight_max + batch_weight));
    }

    #[test]
    fn a_full_backlog_fits_into_the_budget_and_leaves_most_of_the_pool() {
        for bytes in [BUDGET_BYTES_MIN, 512 << 20, 1536 << 20, 16 << 30] {
            let Budget { pool_bytes, backlog, limits } = Budget::divide(bytes);
            let for_calls = pool_bytes - backlog.loan_bytes(u64::MAX);
            let caches = limits.cache_weight + limits.blob_cache_weight + limits.history_weight;
            let index_bytes = bytes / 8;
            let used = for_calls + index_bytes + (caches + limits.backlog_weight_max) as usize;
            assert!(used <= bytes - bytes / 25, "{used} of {bytes}");
            assert!(for_calls > pool_bytes / 3 * 2, "{for_calls} of {pool_bytes}");
            assert_eq!(backlog.loan_bytes(limits.apply_weight), 0);
        }
    }
}
