//! The garbage collection safe point, and the barriers that hold it back.
//!
//! - *Safe point*: versions that no snapshot at or above it can see may be removed, and snapshots
//!   below it are refused. It only grows.
//! - *Life time*: how long an overwritten version stays readable; the setting `gc_life_ms`.
//! - *Barrier* (PD: service safe point): a named client's request that the safe point does not pass
//!   a timestamp for some time. A granted barrier holds until it expires or is removed; one below
//!   the current safe point is refused.
//! - *Reader's barrier*: one that the client library sets by itself, for any client. Such barriers
//!   have a short time to live, may take half of the limit on barriers, and hold the safe point
//!   back by at most one day beyond the life time.
//! - *Backup's barrier*: the barrier of a continuous backup. It stays when the backup process dies,
//!   so that the next process can continue. It has the same limit of one day as a reader's.
//! - *Collector*: a client that advances the safe point through PD's calls. It expects the versions
//!   since its last target, so the automatic safe point waits there for its next call. It is kept
//!   as a barrier with a reserved name, which earlier releases store and ignore.
//! - *Resolved*: the timestamp below which no lock is left in the cluster. Only older versions are
//!   collected.
//!
//! The store that leads the region with the empty key drives garbage collection. It asks how far
//! the safe point may advance, resolves all older locks, and reports that ([`Scheduler::gc`]); the
//! safe point follows, as far as barriers set in the meantime allow. A client may advance the safe
//! point, too; the same store then resolves the older locks.
//!
//! `gc/states.rs` has the same state in the terms of PD's newer clients. Tests: `gc/tests.rs`.

mod states;

use std::collections::BTreeMap;

use proto::barriers::{
    COLLECTOR, FOLLOWER_PREFIX, MARK_TIMESTAMP, READER_PREFIX, RENEWED_TTL_SECONDS,
};
use proto::flotillapb::gc_request::Change as GcChange;
use proto::flotillapb::{self, GcProgress, GcRequest, GcResponse};
use proto::ids::StoreId;
use proto::limits::LOGICAL_BITS;

use super::Scheduler;
use super::error::{Error, refused};
use super::record::{Change, Record};

/// Longest name of a barrier, in bytes.
pub(super) const BARRIER_NAME_BYTES_MAX: usize = 256;
const BARRIERS_MAX: usize = 1000;
const READER_BARRIERS_MAX: usize = BARRIERS_MAX / 2;
const HOUR_MS: u64 = 3_600_000;
/// The most that a reader's or a backup's barrier holds the safe point back beyond the life time.
const READER_HOLD_MS_MAX: u64 = 24 * HOUR_MS;
/// A collector is awaited for twice the age of its target, within these bounds. JuiceFS calls about
/// once an hour, and may skip a turn.
const COLLECTOR_WAIT_MS_MIN: u64 = 3 * HOUR_MS;
const COLLECTOR_WAIT_MS_MAX: u64 = 7 * 24 * HOUR_MS;

/// Barriers by name. Expired ones are dropped with the next change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Barriers(BTreeMap<String, Barrier>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Barrier {
    /// The safe point does not pass this timestamp before `until_ms`.
    timestamp: u64,
    /// Expiry, in Unix milliseconds.
    until_ms: u64,
}

impl Barriers {
    pub(super) fn restore(record: flotillapb::Barriers) -> Barriers {
        let barriers = record.barriers.into_iter().map(|barrier| {
            let flotillapb::barriers::Barrier { name, timestamp, until_ms } = barrier;
            (name, Barrier { timestamp, until_ms })
        });
        Barriers(barriers.collect())
    }

    pub(super) fn record(&self) -> flotillapb::Barriers {
        let barriers = self.0.iter().map(|(name, barrier)| flotillapb::barriers::Barrier {
            name: name.clone(),
            timestamp: barrier.timestamp,
            until_ms: barrier.until_ms,
        });
        flotillapb::Barriers { barriers: barriers.collect() }
    }

    fn unexpired(&self, now_ms: u64) -> Barriers {
        let mut unexpired = self.clone();
        unexpired.0.retain(|_, barrier| barrier.until_ms > now_ms);
        unexpired
    }

    /// The lowest timestamp at which a barrier holds the safe point, and its name. `aged` is the
    /// timestamp one life time ago.
    fn first(&self, aged: u64, now_ms: u64) -> Option<(&str, u64)> {
        let oldest_reader = aged.saturating_sub(READER_HOLD_MS_MAX << LOGICAL_BITS);
        let holding =
            self.0.iter().filter(|(name, barrier)| barrier.until_ms > now_ms && *name != COLLECTOR);
        let held = holding.map(|(name, barrier)| {
            let is_bounded = name.starts_with(READER_PREFIX) || name.starts_with(FOLLOWER_PREFIX);
            let timestamp =
                if is_bounded { barrier.timestamp.max(oldest_reader) } else { barrier.timestamp };
            (name.as_str(), timestamp)
        });
        held.min_by_key(|(_, timestamp)| *timestamp)
    }

    /// The safe point does not pass this timestamp before a barrier expires.
    fn lowest(&self, aged: u64, now_ms: u64) -> u64 {
        self.first(aged, now_ms).map_or(u64::MAX, |(_, timestamp)| timestamp)
    }

    /// The automatic safe point does not pass this timestamp while a collector is awaited. Earlier
    /// releases stored barriers of its name that never expire; those are ignored.
    fn collector_target(&self, now_ms: u64) -> u64 {
        let awaited = |barrier: &&Barrier| barrier.until_ms > now_ms && barrier.until_ms < u64::MAX;
        self.0.get(COLLECTOR).filter(awaited).map_or(u64::MAX, |barrier| barrier.timestamp)
    }

    pub(super) fn set(&mut self, name: &str, timestamp: u64, until_ms: u64) {
        self.0.insert(name.to_owned(), Barrier { timestamp, until_ms });
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// The names of the barriers that hold nothing back, and only mark the cluster.
    pub(super) fn marks(&self) -> impl Iterator<Item = &str> {
        let marks = self.0.iter().filter(|(_, barrier)| barrier.timestamp == MARK_TIMESTAMP);
        marks.map(|(name, _)| name.as_str())
    }

    /// Refuses a new barrier of this name if there are too many.
    pub(super) fn check_room(&self, name: &str, now_ms: u64) -> Result<(), Error> {
        let Barriers(holding) = self.unexpired(now_ms);
        if holding.contains_key(name) {
            return Ok(());
        }
        if holding.len() >= BARRIERS_MAX {
            return refused(format!("there are {BARRIERS_MAX} barriers already"));
        }
        let readers = holding.keys().filter(|other| other.starts_with(READER_PREFIX)).count();
        if name.starts_with(READER_PREFIX) && readers >= READER_BARRIERS_MAX {
            return refused(format!("there are {READER_BARRIERS_MAX} barriers of readers already"));
        }
        Ok(())
    }
}

impl Scheduler {
    /// Snapshots below this timestamp are refused.
    pub fn safe_point(&self) -> u64 {
        self.safe_point
    }

    /// How far the safe point may advance now: by the life time, the barriers and a collector.
    /// The result is never below the safe point.
    pub fn safe_point_limit(&self, now_ms: u64) -> u64 {
        self.limit(&self.barriers, self.safe_point, now_ms)
    }

    /// How far the safe point is behind the one that `gc_life_ms` allows; 0 before the first one.
    pub(crate) fn gc_lag_ms(&self, now_ms: u64) -> u64 {
        let due = self.aged(now_ms).min(self.timestamps.newest());
        if self.safe_point == 0 { 0 } else { due.saturating_sub(self.safe_point) >> LOGICAL_BITS }
    }

    fn limit(&self, barriers: &Barriers, safe_point: u64, now_ms: u64) -> u64 {
        if self.is_gc_paused(now_ms) {
            return safe_point;
        }
        let aged = self.aged(now_ms);
        let lowest = barriers.lowest(aged, now_ms).min(barriers.collector_target(now_ms));
        // The limit stays at or below the newest timestamp: while no client asks for timestamps,
        // the clock runs ahead of them.
        aged.min(lowest).min(self.timestamps.newest()).max(safe_point)
    }

    /// The timestamp one life time ago.
    fn aged(&self, now_ms: u64) -> u64 {
        self.timestamps.time_ms(now_ms).saturating_sub(self.settings.gc_life_ms) << LOGICAL_BITS
    }

    /// Runs [`Self::update_safe_point`] for a collector, whose next call is then awaited. Clients
    /// ask for 0 to learn the safe point; they collect nothing.
    pub fn collect_up_to(&mut self, wanted: u64, now_ms: u64) -> Result<(Change, u64), Error> {
        let (mut change, reached) = self.update_safe_point(wanted, now_ms)?;
        if wanted > 0 {
            let age_ms = self.timestamps.time_ms(now_ms).saturating_sub(wanted >> LOGICAL_BITS);
            let wait_ms = (2 * age_ms).clamp(COLLECTOR_WAIT_MS_MIN, COLLECTOR_WAIT_MS_MAX);
            let mut barriers = self.barriers.unexpired(now_ms);
            let until_ms = self.latest_time_ms(now_ms) + wait_ms;
            let target = Barrier { timestamp: wanted, until_ms };
            barriers.0.insert(COLLECTOR.to_owned(), target);
            change.put(Record::Barriers(barriers.record()));
        }
        Ok((change, reached))
    }

    /// Advances the safe point as far as barriers allow, never back; returns its value after the
    /// change. A client may go beyond the life time: it is responsible for its own readers.
    pub fn update_safe_point(&mut self, wanted: u64, now_ms: u64) -> Result<(Change, u64), Error> {
        let newest = self.timestamps.newest();
        if wanted > newest {
            let reason =
                format!("{wanted} lies in the future: no timestamp above {newest} was handed out");
            return Err(Error::invalid("safe_point", reason));
        }
        let lowest = self.barriers.lowest(self.aged(now_ms), now_ms);
        let reached = wanted.min(lowest).max(self.safe_point);
        let mut change = Change::default();
        if reached > self.safe_point {
            change.put(Record::SafePoint(reached));
        }
        Ok((change, reached))
    }

    /// Sets or renews the barrier `name` (even to an earlier timestamp that the safe point has not
    /// passed); removes it if the time to live is zero or less. Returns whether the barrier holds:
    /// false if the safe point has already passed it.
    pub fn set_barrier(
        &mut self,
        name: &[u8],
        timestamp: u64,
        ttl_seconds: i64,
        now_ms: u64,
    ) -> Result<(Change, bool), Error> {
        if name.is_empty() || name.len() > BARRIER_NAME_BYTES_MAX {
            let reason = format!("{} bytes, not 1 to {BARRIER_NAME_BYTES_MAX}", name.len());
            return Err(Error::invalid("service_id", reason));
        }
        let name =
            str::from_utf8(name).map_err(|_| Error::invalid("service_id", "is not UTF-8"))?;
        let mut barriers = self.barriers.unexpired(now_ms);
        if ttl_seconds <= 0 {
            barriers.remove(name);
            return Ok((self.change_barriers(barriers, Some(name), now_ms)?, true));
        }
        let granted = timestamp >= self.safe_point;
        if granted {
            barriers.check_room(name, now_ms)?;
            let mut seconds = ttl_seconds.cast_unsigned();
            if name.starts_with(READER_PREFIX) {
                seconds = seconds.min(RENEWED_TTL_SECONDS);
            }
            let until_ms = self.latest_time_ms(now_ms).saturating_add(seconds.saturating_mul(1000));
            barriers.set(name, timestamp, until_ms);
        }
        Ok((self.change_barriers(barriers, None, now_ms)?, granted))
    }

    /// The barriers that have not expired.
    pub fn barriers(&self, now_ms: u64) -> flotillapb::Barriers {
        self.barriers.unexpired(now_ms).record()
    }

    /// Changes the garbage collection state as requested; returns the state after the change.
    pub fn gc(&mut self, request: &GcRequest, now_ms: u64) -> Result<(Change, GcResponse), Error> {
        let change = match &request.change {
            None => Change::default(),
            Some(GcChange::SafePoint(wanted)) => self.update_safe_point(*wanted, now_ms)?.0,
            Some(GcChange::Progress(progress)) => {
                // A collector may have called since the round began.
                let wanted = progress.resolved.min(self.barriers.collector_target(now_ms));
                let (mut change, reached) = self.update_safe_point(wanted, now_ms)?;
                let resolved = progress.resolved.min(reached).max(self.gc_progress.resolved);
                let at_ms = self.timestamps.time_ms(now_ms);
                let progress = GcProgress { resolved, at_ms, ..*progress };
                change.put(Record::GcProgress(progress));
                change
            }
            Some(GcChange::Barrier(request)) => {
                let ttl_seconds = i64::try_from(request.ttl_seconds).unwrap_or(i64::MAX);
                let name = request.name.as_bytes();
                let (change, granted) =
                    self.set_barrier(name, request.timestamp, ttl_seconds, now_ms)?;
                if !granted {
                    return Err(self.too_late(&request.name));
                }
                change
            }
        };
        let response = self.response_after(&change, now_ms);
        Ok((change, response))
    }

    fn too_late(&self, barrier: &str) -> Error {
        Error::BelowSafePoint { barrier: barrier.to_owned(), safe_point: self.safe_point }
    }

    /// The state after `change` is applied.
    fn response_after(&self, change: &Change, now_ms: u64) -> GcResponse {
        let mut safe_point = self.safe_point;
        let mut progress = self.gc_progress;
        let mut barriers = self.barriers.unexpired(now_ms);
        for record in &change.puts {
            match record {
                Record::SafePoint(moved) => safe_point = *moved,
                Record::GcProgress(made) => progress = *made,
                Record::Barriers(set) => barriers = Barriers::restore(set.clone()),
                _ => {}
            }
        }
        let leader = self.regions.by_key(b"").and_then(|first| first.leader);
        let limit = self.limit(&barriers, safe_point, now_ms);
        GcResponse {
            header: None,
            safe_point,
            limit,
            has_later_timestamp: limit < self.timestamps.newest(),
            life_ms: self.settings.gc_life_ms,
            progress: Some(progress),
            barriers: Some(barriers.record()),
            store_in_charge: leader.map_or(0, |leader| leader.store_id),
            followed_prefixes: self.followed_prefixes(now_ms),
            wanted: self.stores.iter().any(|store| self.may_have_garbage(store.id())),
        }
    }

    /// Whether a store may have old versions to collect. A store that leads no region has none.
    fn may_have_garbage(&self, store: StoreId) -> bool {
        self.regions.load(store).is_some_and(|load| !load.led.is_empty())
    }
}

#[cfg(test)]
mod tests;
