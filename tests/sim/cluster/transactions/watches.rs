//! Runs the watchers, and compares the stores' cached pages of changes with scans.

use super::Requester;
use crate::cluster::Cluster;
use crate::invariants::Failure;
use crate::library::{IoEvent, RequestId};
use crate::time::Nanos;
use crate::txn::watcher::{WatchContext, Watcher};
use std::time::Duration;
use txn::reply::{Change, ChangePage, Reply};

pub(super) const PROPERTY: &str = "I12 a watch delivers every change once and in order";

impl Cluster {
    pub(super) fn begin_watches(&mut self) {
        self.txns.watching = true;
        for watcher in 0..self.txns.watchers.len() {
            let requester = Requester::Watcher(watcher, self.txns.watchers[watcher].life, None);
            self.await_time(requester, self.txns.config.watch_pause);
        }
    }

    /// Ends the pauses of the watchers, which may be longer than their time to catch up.
    pub(super) fn hurry_watches(&mut self) {
        if self.txns.watching {
            self.txns.config.watch_pause = Nanos::millis(50);
            self.txns.watchers.iter_mut().for_each(Watcher::stop);
            self.begin_watches();
        }
    }

    /// The latest timestamp that the scheduler has handed out.
    pub fn latest_timestamp(&self) -> u64 {
        self.invariants.unique.known()
    }

    /// Whether every watcher has reached `timestamp`, unless it has a lock that nobody can resolve.
    pub fn has_watched_until(&self, timestamp: u64) -> bool {
        let stuck =
            self.txns.keys.faulty.iter().filter(|pair| self.unresolvable_lock(pair).is_some());
        let stuck: Vec<_> = stuck.flatten().cloned().collect();
        let mut cursors = self.txns.watchers.iter().filter_map(|one| one.cursor_without(&stuck));
        cursors.all(|cursor| cursor >= timestamp)
    }

    pub fn end_watches(&mut self) {
        self.txns.watching = false;
        self.txns.history.counts.watched =
            self.txns.watchers.iter().map(|one| one.delivered()).sum();
    }

    pub(super) fn serve_watcher(
        &mut self,
        (watcher, life): (usize, u64),
        event: (Option<RequestId>, IoEvent),
    ) -> Result<(), Failure> {
        if !self.txns.watching || self.txns.watchers[watcher].life != life {
            return Ok(());
        }
        let rest = self.idle_until.saturating_sub(self.now());
        if rest > Nanos::ZERO && event.0.is_none() {
            self.await_time(Requester::Watcher(watcher, life, None), rest);
            return Ok(());
        }
        self.trace.line(self.queue.now(), |line| {
            line.push_str(&format!("watcher {watcher} receives {event:?}"));
        });
        let now = self.client_now();
        let latest_ts = self.latest_timestamp();
        let surroundings = self.surroundings(Duration::from_nanos(self.txns.config.watch_pause.0));
        let txns = &mut self.txns;
        let mut context = WatchContext {
            now,
            rng: &mut txns.rng,
            keys: &txns.keys.accounts,
            latest_ts,
            safe_point: txns.safe_point,
            pause: txns.config.watch_pause,
            surroundings,
        };
        let io_requests = txns.watchers[watcher].on_event(event, txns.working, &mut context);
        txns.losses.check(&txns.watchers[watcher])?;
        let life = txns.watchers[watcher].life;
        for (request, io_request) in io_requests.map_err(|what| Failure::new(PROPERTY, what))? {
            self.send_io_request(Requester::Watcher(watcher, life, request), io_request);
        }
        self.check_stores()
    }
}

/// The two replies have the same changes as far as both reach.
pub(super) fn compare_pages(cached: &Reply, scanned: &Reply) -> Result<(), Failure> {
    let (Reply::Changes(Ok(cached)), Reply::Changes(Ok(scanned))) = (cached, scanned) else {
        return Ok(());
    };
    let is_within = |change: &Change, page: &ChangePage| {
        change.commit_ts <= page.resolved
            && page.next_key.as_ref().is_none_or(|end| change.key < end)
    };
    let [ours, theirs] = [cached, scanned].map(|page| {
        let mut changes = page.changes.clone();
        changes.retain(|change| is_within(change, cached) && is_within(change, scanned));
        changes.sort();
        changes
    });
    match ours == theirs {
        true => Ok(()),
        false => Err(Failure::new(PROPERTY, format!("the cache has {ours:?}, a scan {theirs:?}"))),
    }
}
