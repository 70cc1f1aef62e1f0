//! State of the clients' calls.

use crate::call::{Call, Outcome};
use crate::checkers::Moment;
use crate::config::{ReadMode, SimConfig};
use crate::rng::Rng;
use crate::time::Nanos;
use bytes::Bytes;
use client::core::cache::RegionCache;
use proto::metapb;
use std::collections::BTreeMap;

/// What the cluster reports to the driver of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A call has finished.
    Done { client: u64, call: Call, outcome: Outcome },
    /// A timer requested by [`super::Cluster::wake_after`] has expired.
    Wake(u64),
}

/// Retry limits of a call.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallOptions {
    /// Time after which no further attempt is made; `None` retries forever.
    pub deadline: Option<Nanos>,
    /// Attempts that are made even after the deadline.
    pub attempts_min: u32,
    /// Whether writes that may have been applied are repeated. The caller must tolerate that.
    pub repeat_writes: bool,
}

/// Where the current attempt was sent.
#[derive(Clone, Debug, Default)]
pub(super) enum Target {
    #[default]
    None,
    /// The scheduler is asked to locate the next key.
    Scheduler,
    /// The attempt went to this store, for this region.
    Store(usize, metapb::Region),
}

pub(super) struct OpenCall {
    pub(super) client: u64,
    pub(super) call: Call,
    pub(super) options: CallOptions,
    pub(super) invoked: Moment,
    pub(super) attempts: u32,
    /// The current attempt; replies to earlier ones are ignored.
    pub(super) attempt: Option<u64>,
    pub(super) asked: Target,
    /// An attempt of a write may have been applied.
    pub(super) may_have_applied: bool,
    /// The session must be opened before the write.
    pub(super) open_session: bool,
    /// Next key of a call that spans several regions.
    pub(super) cursor: Bytes,
    pub(super) pairs: Vec<(Bytes, Bytes)>,
}

/// State of all clients.
pub(crate) struct Calls {
    pub(super) rng: Rng,
    pub(super) open: BTreeMap<u64, OpenCall>,
    pub(super) attempts: BTreeMap<u64, u64>,
    pub(super) counter: u64,
    /// Region cache of each client.
    pub(super) caches: BTreeMap<u64, RegionCache>,
    /// Timestamp requests by attempt, with the largest timestamp known when each was sent.
    pub(super) timestamps: BTreeMap<u64, u64>,
    /// Scheduler node believed to lead, counted from the first one.
    pub(super) scheduler_leader: usize,
    pub(super) record: bool,
    pub(super) read_mode: ReadMode,
    pub(super) attempt_timeout: Nanos,
    /// Attempts sent to a random member of the region, per mille.
    pub(super) misrouted_per_mille: u64,
    /// Whether some plain puts time out early.
    pub(super) short_put_timeouts: bool,
}

impl Calls {
    pub(super) fn new(rng: Rng, config: &SimConfig, record: bool) -> Calls {
        Calls {
            rng,
            open: BTreeMap::new(),
            attempts: BTreeMap::new(),
            counter: 0,
            caches: BTreeMap::new(),
            timestamps: BTreeMap::new(),
            scheduler_leader: 0,
            record,
            read_mode: config.read_mode,
            attempt_timeout: config.election_timeout().times(3).max(Nanos::millis(200)),
            misrouted_per_mille: if record { config.misrouted_per_mille } else { 0 },
            short_put_timeouts: record && config.short_put_timeouts,
        }
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }
}
