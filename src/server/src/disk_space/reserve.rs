//! Admits writes to the reserve of a region without space: those that mostly delete (`balance`) or
//! set `disk_full_opt`, as far as they fit (`budget`).

use std::sync::Arc;
use std::time::Duration;

use metrics::Metric;
use parking_lot::Mutex;
use proto::counter;
use proto::flotillapb::StoreStatusResponse;
use proto::ids::StoreId;
use proto::kvrpcpb::DiskFullOpt;
use raftstore::RegionError;
use raftstore::command::{RegionWrite, Request};
use tokio::sync::Notify;
use tokio::time::Instant;
use txn::RegionSnapshot;
use txn::command::{Command, MutationOp, Outcome, Prewrite};

use super::balance::{Balance, Ledger};
use super::budget::{Budget, FreeSpace, ReserveWrite, Shortage};

const AVAILABLE_GAUGE: &str = "disk_available_bytes";
const RESERVE_GAUGE: &str = "disk_reserve_bytes";
/// The records of a key take about this much beside the key and its value.
const RECORD_BYTES: usize = 64;

/// What a store knows about the use of its own reserve and of those of its followers.
#[derive(Debug)]
pub(crate) struct Reserve {
    started: Instant,
    pub(super) budget: Mutex<Budget>,
    pub(crate) ledger: Mutex<Ledger>,
    /// Signals that a write depends on the free space of followers.
    pub(crate) needs_measurements: Notify,
    /// Signals that the ledger has refused transactions.
    pub(crate) needs_deletions: Notify,
}

impl Default for Reserve {
    fn default() -> Reserve {
        Reserve {
            started: Instant::now(),
            budget: Mutex::default(),
            ledger: Mutex::default(),
            needs_measurements: Notify::new(),
            needs_deletions: Notify::new(),
        }
    }
}

impl Reserve {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn set_own_space(&self, space: FreeSpace) {
        self.budget.lock().own = space;
    }

    /// The gauges of this store's status, which other stores pass to [`Self::note_status`].
    pub(crate) fn gauges(&self) -> [Metric; 2] {
        let FreeSpace { available_bytes, reserve_bytes } = self.budget.lock().own;
        [
            Metric::gauge(AVAILABLE_GAUGE, "Free space of the disk.", available_bytes),
            Metric::gauge(RESERVE_GAUGE, "Size of the reserve of disk space.", reserve_bytes),
        ]
    }

    /// Takes the status of another store; `None` if it has not answered.
    pub(crate) fn note_status(&self, store: StoreId, status: Option<StoreStatusResponse>) {
        let space = status.map(|status| FreeSpace {
            available_bytes: gauge(&status, AVAILABLE_GAUGE),
            reserve_bytes: gauge(&status, RESERVE_GAUGE),
        });
        self.budget.lock().note_report(store, space, self.now());
    }
}

fn gauge(status: &StoreStatusResponse, name: &str) -> u64 {
    status.counters.iter().find(|counter| counter.name == name).map_or(0, |counter| counter.value)
}

/// Decides on one request to a region without space.
#[derive(Clone)]
pub(crate) struct SpaceCheck {
    pub(super) reserve: Arc<Reserve>,
    pub(super) shortage: Shortage,
    pub(super) option: DiskFullOpt,
}

impl SpaceCheck {
    pub(crate) fn refusal(&self) -> RegionError {
        RegionError::DiskFull { store: self.shortage.store }
    }

    fn asks_for_reserve(&self) -> bool {
        self.option != DiskFullOpt::NotAllowedOnFull
    }

    fn charge(&self, bytes: usize) -> bool {
        let write = ReserveWrite { bytes: bytes as u64, option: self.option };
        self.request_measurements();
        self.reserve.budget.lock().charge(write, &self.shortage, self.reserve.now())
    }

    fn request_measurements(&self) {
        if !self.shortage.low_followers.is_empty() {
            self.reserve.needs_measurements.notify_one();
        }
    }

    /// Whether a raw write may go on.
    pub(crate) fn admits_raw(&self, request: &Request) -> bool {
        let Request::Mutate { mutations, .. } = request else { return true };
        let mut bytes = 0;
        for mutation in mutations {
            match mutation {
                RegionWrite::Put { .. }
                | RegionWrite::PutExpiring { .. }
                | RegionWrite::CompareAndSwap { .. } => {
                    bytes += mutation.payload_bytes() + RECORD_BYTES;
                }
                // It writes the whole value again, whose size is not known here.
                RegionWrite::Append { .. } => return false,
                RegionWrite::Delete { .. }
                | RegionWrite::DeleteExpired { .. }
                | RegionWrite::DeleteRange { .. }
                | RegionWrite::RaiseSafePoint { .. } => {}
            }
        }
        bytes == 0 || self.asks_for_reserve() && self.charge(bytes)
    }

    /// Whether a command is refused without a read: it is a whole transaction that only adds data.
    /// `Client::has_space_for` relies on this refusal coming before all other checks.
    pub(crate) fn refuses_at_once(&self, command: &Command) -> bool {
        let Command::Prewrite(prewrite) = command else { return false };
        let deletes = prewrite.mutations.iter().any(|mutation| mutation.op == MutationOp::Delete);
        prewrite.try_one_pc && !deletes && !self.asks_for_reserve() && added_bytes(prewrite) > 0
    }

    /// Whether the outcome of a command may be written. Data enter a transaction with the prewrite,
    /// and one that has failed or is repeated writes nothing.
    pub(crate) fn admits(
        &self,
        command: &Command,
        outcome: &Outcome,
        snapshot: &RegionSnapshot,
    ) -> Result<bool, txn::Error> {
        let Command::Prewrite(prewrite) = command else { return Ok(true) };
        if !matches!(outcome, Outcome::Done(done) if !done.modifies.is_empty()) {
            return Ok(true);
        }
        let bytes = added_bytes(prewrite);
        if self.asks_for_reserve() {
            return Ok(bytes == 0 || self.charge(bytes));
        }
        let balance = Balance::of(prewrite, snapshot)?;
        let mut ledger = self.reserve.ledger.lock();
        if bytes > 0 && !ledger.allows(prewrite.start_ts, balance) {
            if !prewrite.try_one_pc {
                ledger.note_refused(prewrite.start_ts);
                self.reserve.needs_deletions.notify_one();
                self.request_measurements();
            }
            return Ok(false);
        }
        let fits = bytes == 0 || self.charge(bytes);
        if fits {
            ledger.note_accepted(prewrite.start_ts, balance);
        }
        Ok(fits)
    }
}

/// The size of the records that the puts of a prewrite and their commit write. The key is part of
/// the lock, of its removal, of the value and of the commit record.
fn added_bytes(prewrite: &Prewrite) -> usize {
    let sizes = prewrite.mutations.iter().map(|mutation| match &mutation.op {
        MutationOp::Put(value) | MutationOp::Insert(value) => {
            4 * mutation.key.user_len() + prewrite.primary.len() + value.len() + RECORD_BYTES
        }
        MutationOp::Add(_) => {
            4 * mutation.key.user_len() + prewrite.primary.len() + counter::BYTES_MAX + RECORD_BYTES
        }
        MutationOp::Delete | MutationOp::Lock | MutationOp::CheckNotExists => 0,
    });
    sizes.sum()
}
