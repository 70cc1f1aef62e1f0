//! Finds the leases that are due, and stores the lease clock of an idle log.
//!
//! This is the work of the writer, and of any gateway that cannot reach it. What is found here is
//! only a suspicion: `kv::lease::expire` decides in the batch.

use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;

use crate::core::error::Result;
use crate::core::gateway::Gateway;
use crate::core::keys;
use crate::core::kv::request::Request;
use crate::core::state::kept::KEPT_TIME_MAX;
use crate::core::state::lease::{KEPT, kept_by};
use crate::core::state::view::View;
use crate::core::store::PAGE_PAIRS_FIRST;

/// Expiries that wait in the queue of writes at one time.
const EXPIRIES_MAX: usize = 64;
/// The clock is stored when it is behind by this part of the gateway's life. So leases end however
/// often gateways are killed, and one that stays up writes rarely.
const UNSTORED_DIVISOR: u32 = 4;
const UNSTORED_MIN: Duration = Duration::from_millis(300);

/// What earlier rounds have dealt with. It saves scans of many deleted rows.
#[derive(Default)]
pub(crate) struct Expirer {
    /// Identifies the views for which the rest holds, because a repair restarts the lease clock.
    loaded: u64,
    /// No lease has a deadline before this time.
    clock_ms: u64,
    /// No other gateway keeps a lease, unless it has written a record after this one.
    foreign_sequence: Option<u64>,
}

impl Expirer {
    /// A lease whose keys cannot be read does not keep the others.
    pub(crate) async fn round(&mut self, gateway: &Gateway) -> Result {
        let view = gateway.tail.view();
        if view.head.leases == 0 || view.head.is_importing() {
            return Ok(());
        }
        if self.loaded != view.loaded {
            *self = Expirer { loaded: view.loaded, ..Expirer::default() };
        }
        let now = gateway.tail.contact_time();
        let closed = view.kept.lock().close_due(now);
        if view.kept.lock().len() >= view.head.leases {
            return expire(gateway, &closed).await;
        }

        let found = self.find_in_rows(&view, now).await;
        let done = Expirer {
            loaded: view.loaded,
            clock_ms: view.head.clock_ms,
            foreign_sequence: Some(view.foreign_sequence),
        };
        drop(view);
        let of_closed = expire(gateway, &closed).await;
        expire(gateway, &found?).await?;
        *self = done;
        store_clock(gateway).await.and(of_closed)
    }

    /// The leases whose stored deadlines have passed, and those that other gateways keep.
    async fn find_in_rows(&self, view: &View, now: Duration) -> Result<Vec<i64>> {
        let mut ids = with_deadlines(view, self.clock_ms..view.clock_ms_at(now)).await?;
        if self.foreign_sequence != Some(view.foreign_sequence) {
            let own = kept_by(view.loaded);
            ids.extend(with_deadlines(view, KEPT..own).await?);
            ids.extend(with_deadlines(view, own.saturating_add(1)..u64::MAX).await?);
        }
        Ok(ids)
    }
}

async fn with_deadlines(view: &View, deadlines: Range<u64>) -> Result<Vec<i64>> {
    let rows = (keys::deadline(deadlines.start, 0), keys::deadline(deadlines.end, 0));
    let mut cursor = view.scan(rows, PAGE_PAIRS_FIRST);
    let mut ids = Vec::new();
    while let Some((key, _)) = cursor.next().await? {
        ids.push(keys::number(&key, 1)?);
    }
    Ok(ids)
}

/// Tries all leases, and returns the first error.
async fn expire(gateway: &Gateway, ids: &[i64]) -> Result {
    let mut outcome = Ok(());
    for group in ids.chunks(EXPIRIES_MAX) {
        let expiries = group.iter().map(|&id| gateway.write(Request::Expire { id }));
        for expired in join_all(expiries).await {
            outcome = outcome.and(expired.map(drop));
        }
    }
    outcome
}

async fn store_clock(gateway: &Gateway) -> Result {
    let now = gateway.tail.contact_time();
    let unstored = now.saturating_sub(gateway.tail.view.borrow().stamped_by);
    if unstored >= (now / UNSTORED_DIVISOR).clamp(UNSTORED_MIN, KEPT_TIME_MAX) {
        gateway.write(Request::Tick).await?;
    }
    Ok(())
}
