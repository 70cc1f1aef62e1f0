//! Checks that no watcher and no snapshot goes silently past a loss of data or of the schedulers.
//!
//! A timestamp arrives with the revision of the record of breaks that the scheduler had when it
//! sent the highest one so far.

use crate::cluster::Cluster;
use crate::invariants::Failure;
use crate::txn::watcher::Watcher;
use bytes::Bytes;
use client::core::breaks::{check_snapshot, check_watch};
use proto::flotillapb::HistoryBreaks;
use std::rc::Rc;

const PROPERTY: &str = "no reader goes silently past a loss";

/// The history of a key may have been rewritten between two timestamps.
#[derive(Debug)]
struct Loss {
    key: Bytes,
    before: u64,
    after: u64,
}

#[derive(Default)]
pub(super) struct Losses {
    /// The highest timestamp that a scheduler has sent.
    sent: u64,
    /// Its record of breaks at that moment.
    pub(super) breaks: HistoryBreaks,
    all: Vec<Loss>,
}

impl Losses {
    pub(super) fn check(&self, watcher: &Watcher) -> Result<(), Failure> {
        match self.all.iter().find(|loss| watcher.spans(&loss.key, loss.before, loss.after)) {
            Some(loss) => Err(Failure::new(PROPERTY, format!("a watcher has passed {loss:?}"))),
            None => Ok(()),
        }
    }
}

impl Cluster {
    /// Notes a timestamp that a scheduler node sends.
    pub(in crate::cluster) fn announce_breaks(&mut self, node: usize, timestamp: u64) {
        let losses = &mut self.txns.losses;
        if timestamp > losses.sent
            && let Some(breaks) = self.processes[node].scheduler_node.breaks()
        {
            losses.sent = timestamp;
            losses.breaks.clone_from(breaks);
        }
    }

    /// The highest timestamp that a scheduler has sent, which may not have arrived yet.
    pub(crate) fn last_sent_timestamp(&self) -> u64 {
        self.txns.losses.sent
    }

    /// Starts two watchers in a run without transactions. Their ranges end at some of `keys`.
    pub(crate) fn begin_idle_watches(&mut self, keys: Vec<Bytes>) {
        Rc::make_mut(&mut self.txns.keys).accounts = keys;
        self.txns.config.watch_pause = self.config.election_timeout();
        self.txns.watchers.resize_with(2, Watcher::default);
        self.begin_watches();
    }

    /// Notes that the schedulers have lost their records since the timestamp `before`, and have
    /// handed out timestamps again.
    pub(crate) fn note_lost_records(&mut self, before: u64) -> Result<(), Failure> {
        let breaks = self.txns.losses.breaks.clone();
        let mut keys = self.txns.keys.accounts.clone().into_iter();
        keys.try_for_each(|key| self.note_loss(key, before, &breaks))
    }

    /// Notes that a key may have lost data since the timestamp `before`. `breaks` must refuse a
    /// snapshot and a cursor at that timestamp, and running watchers must not get beyond now.
    pub(crate) fn note_loss(
        &mut self,
        key: Bytes,
        before: u64,
        breaks: &HistoryBreaks,
    ) -> Result<(), Failure> {
        let end = [&key[..], b"\0"].concat();
        if check_snapshot(breaks, before, &key, &end).is_ok()
            || check_watch(breaks, before, &key, &end).is_ok()
        {
            let what = format!("{key:?} can be read or watched at {before}, with {breaks:?}");
            return Err(Failure::new(PROPERTY, what));
        }
        let losses = &mut self.txns.losses;
        losses.all.push(Loss { key, before, after: losses.sent });
        Ok(())
    }
}
