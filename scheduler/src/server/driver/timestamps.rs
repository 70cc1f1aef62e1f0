//! Hands out timestamps: they are allocated first, and the leadership is confirmed afterwards.
//! Support that a node has forwarded with a request confirms the timestamps of that request alone.

use std::sync::Arc;
use std::time::Duration;

use proto::cluster_version::Feature;
use raft::Term;

use super::{Driver, Refusal};
use crate::core::{Timestamp, TimestampError};
use crate::leadership::Leadership;

/// Attempts to get a timestamp, each after extending the window.
const TIMESTAMP_TRIES: usize = 3;

/// The timestamps of one request.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct Allocation {
    term: Term,
    is_confirmed: bool,
    pub(in crate::server) count: u32,
    pub(in crate::server) largest: Timestamp,
    pub(in crate::server) news: News,
}

/// What clients learn with their timestamps; see [`proto::pdpb::TsoResponse`].
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct News {
    pub(in crate::server) breaks_revision: u64,
    pub(in crate::server) is_bootstrapped: bool,
    pub(in crate::server) allows_bound_with_reads: bool,
}

impl News {
    fn of(leadership: &Leadership) -> News {
        News {
            breaks_revision: leadership.breaks().map_or(0, |breaks| breaks.revision),
            is_bootstrapped: leadership.is_bootstrapped(),
            allows_bound_with_reads: leadership.supports(Feature::BoundWithReads),
        }
    }
}

impl Driver {
    /// Allocates one timestamp, and confirms it.
    pub(in crate::server) async fn timestamp(self: &Arc<Self>) -> Result<Timestamp, Refusal> {
        let allocation = self.allocate_timestamps(1, &[]).await?;
        self.confirm_timestamps(&[allocation]).await?;
        Ok(allocation.largest)
    }

    /// Confirms the leadership once for all `allocations`.
    pub(in crate::server) async fn confirm_timestamps(
        &self,
        allocations: &[Allocation],
    ) -> Result<(), Refusal> {
        let unconfirmed = allocations.iter().filter(|allocation| !allocation.is_confirmed);
        let mut terms: Vec<Term> = unconfirmed.map(|allocation| allocation.term).collect();
        terms.dedup();
        for term in terms {
            self.confirm(term).await?;
        }
        for allocation in allocations {
            self.metrics.timestamp_requests.increment();
            self.metrics.timestamp_requests_with_support.add(allocation.is_confirmed.into());
            self.metrics.timestamps.add(allocation.count.into());
        }
        Ok(())
    }

    /// Allocates `count` timestamps. They may be given out after [`Self::confirm_timestamps`].
    pub(in crate::server) async fn allocate_timestamps(
        self: &Arc<Self>,
        count: u32,
        support_ids: &[u64],
    ) -> Result<Allocation, Refusal> {
        let mut tries = 0;
        let mut turn = None;
        while tries < TIMESTAMP_TRIES {
            let (allocated, news) = self.with_time(|leadership, now_ms| {
                (leadership.timestamp(count, now_ms), News::of(leadership))
            });
            let (term, allocated) =
                allocated.ok().filter(|_| !self.is_stopped()).ok_or_else(|| self.refusal())?;
            if allocated.is_err() {
                // A deposed leader must not wait for its window, its stores or its clock.
                self.confirm(term).await?;
            }
            match allocated {
                Ok(largest) => {
                    let is_confirmed = self.replica.is_confirmed_by(term, support_ids);
                    return Ok(Allocation { term, is_confirmed, count, largest, news });
                }
                Err(TimestampError::Invalid(error)) => return Err(error.into()),
                // Of several concurrent callers, the first extends the window and the others find
                // it extended.
                Err(TimestampError::WindowUsedUp) => {
                    self.spawn_change(Leadership::extend_timestamps).await?;
                }
                Err(TimestampError::AwaitsStores) => self.await_stores().await,
                Err(TimestampError::AwaitsClock) => {
                    match turn {
                        None => turn = Some(self.clock_wait.lock().await),
                        Some(_) => tokio::time::sleep(Duration::from_millis(1)).await,
                    }
                    continue;
                }
            }
            tries += 1;
        }
        Err(Refusal::Stopped("the clock runs away from its durable window".into()))
    }
}
