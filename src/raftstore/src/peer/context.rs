//! What a peer sees of its store during one step.

use proto::metapb::{self, Impairment};

use crate::config::Config;
use crate::local_reader::ReadRegistry;
use crate::store_leases::{HeldSupport, Standing};
use crate::store_liveness::StoreLiveness;
use crate::store_reports::{DiskUsage, StoreReports};
use crate::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Context<'a> {
    pub(crate) config: &'a Config,
    pub(crate) registry: &'a ReadRegistry,
    pub(crate) stores: &'a StoreLiveness,
    pub(crate) support: &'a HeldSupport,
    pub(crate) reports: &'a StoreReports,
    /// How full this store's disk is.
    pub(crate) disk: DiskUsage,
    pub(crate) now: Instant,
    /// Ticks that the store has counted.
    pub(crate) tick: u64,
    /// Ticks between the heartbeats of a leader that waits. They grow if many peers wait.
    pub(crate) heartbeat_ticks: u32,
    /// Ticks for which a follower defers committed entries. They grow if many peers are active.
    pub(crate) deferral_ticks: u32,
    /// The newest log write that is durable, and with it all before.
    pub(crate) persisted_write: u64,
    /// What keeps this store from serving.
    pub(crate) impairment: Impairment,
    /// The store's applier is far behind: its followers must not receive more entries.
    pub(crate) apply_full: bool,
    /// Bytes of applied entries that a region may keep in memory.
    pub(crate) entry_cache_bytes: u64,
    /// Bytes of all logs here that are kept for peers that lag.
    pub(crate) kept_log_bytes: u64,
}

impl Context<'_> {
    /// The standing of another peer's store.
    pub(super) fn standing_of(&self, peer: &metapb::Peer) -> Standing {
        self.support.standing(peer.store_id.into())
    }

    /// What keeps a store from serving, as far as this one knows.
    pub(crate) fn impairment_of(&self, store: u64) -> Impairment {
        if store == self.config.store_id.get() {
            return self.impairment;
        }
        let reported = self.reports.of(store).impairment;
        match self.stores.has_failed(store.into()) {
            true => reported.max(Impairment::Unreached),
            false => reported,
        }
    }

    /// Whether the responses of another store's peers may be late because they wait for its disk.
    pub(super) fn waits_for_disk(&self, store: u64) -> bool {
        let since = self.tick.saturating_sub(self.config.election_timeout_ticks.into());
        self.reports.has_slow_write_after(store, since)
    }
}
