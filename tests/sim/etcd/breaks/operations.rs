//! The operations that break the history of a gateway's data, and those that only seem to.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd::core::{Error, Result, raise_revision};
use futures::future::select;
use proto::flotillapb::HistoryBreak;
use proto::flotillapb::history_break::Cause;

use super::clients::LASTING_KEYS;
use super::{BASE_INTERVAL, Drill};
use crate::etcd::blobs::part_that_frees;
use crate::etcd::clients::key;
use crate::etcd::store::{Connection, Distances, PREFIX, Versions};
use crate::executor::lock;

/// A gateway trusts its record of breaks for a second by its own clock. Data change this long after
/// a break opens.
const NOTICE: Duration = Duration::from_millis(1_100);
/// Regions often end at one of these keys, which separate head, rows, log and leases.
const BOUNDARIES: [&str; 8] = ["", "b", "k/", "l/", "m", "t/", "tr", "z"];

fn range(start: &'static str, end: &'static str) -> Range<Bytes> {
    start.into()..end.into()
}

impl Drill {
    /// The data as a replica that falls behind now, or a backup, has them.
    pub(super) fn copy(&self) -> Versions {
        lock(&self.world.cluster.state).versions.clone()
    }

    fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        lock(&self.world.cluster.state).rng.pick(items)
    }

    /// `copies` are from moments at which all gateways have served.
    pub(super) async fn operate(&self, copies: &[Versions]) {
        let world = &self.world;
        let has_whole_log = copies.len() == 1 && !world.history().compacts_by_age;
        if has_whole_log && world.chance(300) {
            // The log gives all that these rows have had.
            let change = || self.put_back(&range("k/", "l/"), &copies[0]);
            return self.recover(Cause::Recovery, None, change).await;
        }
        if has_whole_log && world.chance(300) {
            return self.lose_end_of_log().await;
        }
        match world.between(0, 9) {
            0 => self.recover(Cause::SchedulersRecovered, None, || {}).await,
            1 => self.restore_other_keys().await,
            2..=3 => {
                // The command may be killed, and then the gateways complete its work.
                let killed = Box::pin(world.sleep_ms(1, 400));
                select(Box::pin(self.raise()), killed).await;
            }
            4..=5 => self.delete_and_restore(self.pick(copies)).await,
            _ => self.lose_data(copies).await,
        }
    }

    /// Takes only the log back. Keys may lose their last puts with it, but none may vanish, or
    /// get a value that was replaced or deleted before.
    async fn lose_end_of_log(&self) {
        let world = &self.world;
        let before = self.await_service().await;
        let copy = self.copy();
        world.sleep_ms(500, 1_500).await;
        let change = || {
            self.ledger.borrow_mut().note_loss();
            self.put_back(&range("l/", "m"), &copy);
        };
        self.recover(Cause::Recovery, None, change).await;
        let after = self.await_service().await;
        for old in before.kvs.iter().filter(|kv| kv.key < key(LASTING_KEYS)) {
            let found = after.kvs.iter().find(|kv| kv.key == old.key);
            let has_survived = found.is_some_and(|kv| kv.mod_revision >= old.mod_revision);
            world.require(has_survived, || format!("{old:?} is {found:?} after a repair"));
        }
        for kv in after.kvs.iter().filter(|kv| kv.mod_revision <= before.revision) {
            world.require(before.kvs.contains(kv), || format!("a repair has revived {kv:?}"));
        }
        self.commit_late(before.revision);
    }

    /// A commit that was under way arrives in the log that a repair has replaced.
    fn commit_late(&self, first_revision: i64) {
        let copy = self.copy();
        let rows = copy.range(range("k/", "l/")).filter_map(|(_, all)| all.last()?.1.clone());
        let key = format!("l/{first_revision:016x}/{:016x}/f0000", u32::MAX);
        self.write_row(key.into(), Some(part_that_frees(rows)));
    }

    /// Runs `etcd raise-revision`.
    pub(super) async fn raise(&self) -> Result<i64> {
        self.raise_by(self.world.chance(500).then_some(1_000)).await
    }

    pub(super) async fn raise_by(&self, by: Option<i64>) -> Result<i64> {
        let world = &self.world;
        let store = Connection::new(&world.cluster, Distances::equal(Duration::from_micros(300)));
        Box::pin(raise_revision(store, world.limits, world.unique(), by)).await
    }

    /// Destroys a range, or takes some ranges back to different moments or to nothing.
    pub(super) async fn lose_data(&self, copies: &[Versions]) {
        let world = &self.world;
        let cause =
            *self.pick(&[Cause::Recovery, Cause::DirectoryCopiedBack, Cause::DestroyedRange]);
        let destroyed = (cause == Cause::DestroyedRange).then(|| self.any_range());
        let change = || {
            self.ledger.borrow_mut().note_loss();
            let nothing = Versions::new();
            if let Some(keys) = &destroyed {
                return self.put_back(keys, &nothing);
            }
            for _ in 0..world.between(1, 3) {
                let left = if world.chance(300) { &nothing } else { self.pick(copies) };
                self.put_back(&self.any_range(), left);
            }
        };
        self.recover(cause, destroyed.clone(), change).await;
    }

    /// Destroys all data within a break that is too short for any gateway to see it open.
    pub(super) fn destroy_all_at_once(&self) {
        self.open(Cause::DestroyedRange, "operation", None);
        self.ledger.borrow_mut().note_loss();
        self.put_back(&range("", "z"), &Versions::new());
        self.close();
    }

    fn any_range(&self) -> Range<Bytes> {
        if self.world.chance(200) {
            return range("", "z");
        }
        let mut bounds = Vec::from(BOUNDARIES.map(Bytes::from));
        if self.world.chance(400) {
            bounds.extend(lock(&self.world.cluster.state).versions.keys().cloned());
            bounds.sort();
        }
        let end = self.world.between(1, bounds.len() as u64 - 1) as usize;
        self.pick(&bounds[..end]).clone()..bounds[end].clone()
    }

    fn put_back(&self, keys: &Range<Bytes>, copy: &Versions) {
        let versions = &mut lock(&self.world.cluster.state).versions;
        versions.retain(|key, _| !keys.contains(key));
        versions.extend(copy.range(keys.clone()).map(|(key, all)| (key.clone(), all.clone())));
    }

    /// Makes a change within a break. Gateways see the break, wait for answers, or do not run.
    async fn recover(&self, cause: Cause, keys: Option<Range<Bytes>>, change: impl FnOnce()) {
        let world = &self.world;
        world.await_running_clocks().await;
        let are_stopped = world.chance(200);
        if are_stopped {
            self.stop_gateways();
        } else if world.chance(500) {
            let time = NOTICE + Duration::from_millis(world.between(1, 600));
            lock(&world.cluster.state).outage_until = world.now() + time;
        }
        let begin = self.open(cause, "operation", keys);
        world.sleep(NOTICE).await;
        self.ledger.borrow_mut().known.open_break = Some(begin);
        change();
        world.sleep_ms(0, 300).await;
        self.close();
        if are_stopped {
            self.start_gateways();
        }
    }

    /// Such a restore names all keys, and must not disturb the gateways.
    async fn restore_other_keys(&self) {
        let world = &self.world;
        world.sleep(BASE_INTERVAL).await;
        let before = self.await_service().await.revision;
        // Without a log, a gateway cannot tell that the restore is not of its data.
        if before == 1 {
            return;
        }
        self.open(Cause::Restore, "restore/other", None);
        for _ in 0..5 {
            world.sleep_ms(1, 300).await;
            let outcome = self.list(world.any_gateway()).await;
            let is_refused = matches!(outcome, Err(Error::Break(_)));
            world.require(!is_refused, || format!("a restore of other keys causes {outcome:?}"));
        }
        self.close();
    }

    /// Follows the manual, but the deletion may be interrupted.
    async fn delete_and_restore(&self, backup: &Versions) {
        let world = &self.world;
        self.stop_gateways();
        self.await_late_commits().await;
        self.ledger.borrow_mut().note_loss();
        self.open(Cause::GatewayEdit, "edit/1", Some(range("", "z")));
        let is_interrupted = world.chance(250);
        let end = if is_interrupted { self.any_range().end } else { "z".into() };
        for key in self.copy().into_keys().filter(|key| *key < end) {
            self.write_row(key, None);
        }
        self.close();
        if is_interrupted {
            self.start_gateways();
        } else {
            self.restore(backup).await;
        }
    }

    pub(super) async fn restore_into_new_cluster(&self) {
        self.stop_gateways();
        let backup = self.copy();
        self.await_late_commits().await;
        {
            let mut state = lock(&self.world.cluster.state);
            state.versions.clear();
            state.breaks = Arc::default();
            state.cluster_id += 1;
        }
        self.restore(&backup).await;
    }

    /// A killed gateway counts as running for this long.
    async fn await_late_commits(&self) {
        self.world.sleep(Duration::from_secs(6)).await;
    }

    /// Writes a backup in the order of its keys. The gateways are started too early.
    async fn restore(&self, backup: &Versions) {
        let begin = self.open(Cause::Restore, "restore/own", None);
        self.ledger.borrow_mut().known.open_break = Some(begin);
        self.start_gateways();
        for (key, versions) in backup {
            if let Some((_, Some(value))) = versions.last() {
                self.write_row(key.clone(), Some(value.clone()));
                self.world.sleep_ms(0, 10).await;
            }
        }
        self.close();
    }

    pub(super) fn write_row(&self, key: Bytes, value: Option<Bytes>) {
        let state = &mut *lock(&self.world.cluster.state);
        let commit_ts = self.world.cluster.timestamp(state);
        state.versions.entry(key).or_default().push((commit_ts, value));
    }

    /// Opens a break over some keys of the prefix, or over the whole cluster. Returns its `begin`.
    fn open(&self, cause: Cause, name: &str, keys: Option<Range<Bytes>>) -> u64 {
        let state = &mut *lock(&self.world.cluster.state);
        let begin = self.world.cluster.timestamp(state);
        let mut opened = HistoryBreak {
            cause: cause.into(),
            name: name.to_owned(),
            begin,
            ..Default::default()
        };
        if let Some(keys) = keys {
            opened.start_key = [PREFIX.as_bytes(), &keys.start].concat().into();
            opened.end_key = [PREFIX.as_bytes(), &keys.end].concat().into();
        }
        let record = Arc::make_mut(&mut state.breaks);
        record.revision = begin;
        record.breaks.push(opened);
        self.world.counts.borrow_mut().breaks += 1;
        begin
    }

    fn close(&self) {
        let state = &mut *lock(&self.world.cluster.state);
        let end = self.world.cluster.timestamp(state);
        let record = Arc::make_mut(&mut state.breaks);
        record.revision = end;
        record.breaks.last_mut().expect("a break is open").end = end;
        self.ledger.borrow_mut().known.open_break = None;
    }
}
