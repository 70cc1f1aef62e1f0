//! Asks the stores which ranges have changed, and compares all that they attest to with their data.
//!
//! A round takes no time here, and each request or answer may be lost. That nothing is committed
//! later in a period to which a store has attested is checked by the readers, which would miss it.

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange, Snapshot};
use proto::boundary::first_key_from;
use proto::codec::encode;
use proto::coverage::{Coverage, Question};
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::key_set::KeySet;
use proto::kvrpcpb;
use raftstore::PingNumber;
use txn::Key;
use txn::read::memory_locks_for_attesting;
use txn::record::{Write, WriteKind};

use super::Cluster;
use crate::invariants::Failure;
use crate::layout::store_id;

const PROPERTY: &str = "I12 a store attests only to what it knows to be unchanged";
/// A real store checks its locks beside its answers, and not before each.
const LOCK_CHECK_PER_MILLE: u64 = 700;

impl Cluster {
    /// Runs one round. Returns the ranges `[start, end)` that the reader has to read.
    pub fn ask_stores(
        &mut self,
        coverage: &mut Coverage,
        question: Question,
    ) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        let mut stores = Vec::from_iter(0..self.store_count);
        self.process_rng.shuffle(&mut stores);
        let leading = coverage.begin_round(question);
        stores.sort_by_key(|store| !leading.contains(&store_id(*store)));
        let ChangedRangesRequest { start_key, end_key, .. } =
            coverage.request(store_id(0), question);
        let mut skipped = KeySet::of_range(&start_key, &end_key);
        let mut attested = KeySet::default();
        for store in stores {
            if coverage.is_complete() {
                break;
            }
            let request = coverage.request(store_id(store), question);
            if let Some((answer, by_this_store)) = self.ask_store(store, &request)? {
                coverage.on_answer(store_id(store), &answer);
                attested.insert_all(&by_this_store);
            }
        }
        let unattested = coverage.take_unattested();
        skipped.remove_all(&unattested);
        skipped.remove_all(&attested);
        if !skipped.is_empty() {
            return Err(Failure::new(
                PROPERTY,
                format!("a reader skips {skipped:?}, to which no store has attested"),
            ));
        }
        Ok(unattested.ranges().map(|range| (range.start_key, range.end_key)).collect())
    }

    /// The answer of one store and the keys to which it attests, unless it is down or the answer is
    /// lost.
    pub(super) fn ask_store(
        &mut self,
        store: usize,
        request: &ChangedRangesRequest,
    ) -> Result<Option<(ChangedRangesResponse, KeySet)>, Failure> {
        let mut last_ping = None;
        if self.awaits_pings(store) {
            if !self.processes[store].paused {
                last_ping = self.confirm_leases_at_once(store)?;
            }
            self.check_leases(store, last_ping)?;
        }
        let Some(answer) = self.answer_changed_ranges(store, request, last_ping) else {
            return Ok(None);
        };
        let attested = self.attested_keys(store, request, &answer);
        self.check_attested(store, request, &attested, last_ping)?;
        Ok((!self.loses_message()).then_some((answer, attested)))
    }

    fn awaits_pings(&self, store: usize) -> bool {
        let process = &self.processes[store];
        let now = process.clock.read(self.now());
        process.running.iter().any(|running| running.reader.change_index().awaits_pings(None, now))
    }

    /// Answers as `server::kv::changed_ranges` does.
    fn answer_changed_ranges(
        &mut self,
        store: usize,
        request: &ChangedRangesRequest,
        last_ping: Option<PingNumber>,
    ) -> Option<ChangedRangesResponse> {
        let checks_locks = self.process_rng.chance(LOCK_CHECK_PER_MILLE);
        let process = &self.processes[store];
        let running = process.running.as_ref().filter(|_| process.is_up())?;
        let index = running.reader.change_index();
        if checks_locks {
            index.check_locks(&*process.engine).ok()?;
        }
        let keys = encoded_range(&request.start_key, &request.end_key);
        let memory_locks = match request.raw {
            true => Vec::new(),
            false => {
                memory_locks_for_attesting(&*running.txn.concurrency, &keys, request.up_to.into())
            }
        };
        let now = process.clock.read(self.now());
        let mut answer = index.answer(request, &memory_locks, last_ping, || now);
        // These stores hold no writes. A hold may end at any time, so no backup may depend on one.
        if request.hold_for != 0 {
            let snapshots = running.change_notes.snapshots();
            answer.snapshot = snapshots.keep(request.hold_for, index, &*process.engine);
        }
        Some(answer)
    }

    /// What an answer means, without relying on the reader's list.
    fn attested_keys(
        &self,
        store: usize,
        request: &ChangedRangesRequest,
        answer: &ChangedRangesResponse,
    ) -> KeySet {
        let process = &self.processes[store];
        let index = process.running.as_ref().expect("it has answered").reader.change_index();
        let for_whole_list = ChangedRangesRequest { version: 0, ..request.clone() };
        let whole_list =
            index.answer(&for_whole_list, &[], None, || process.clock.read(self.now()));
        let mut keys = KeySet::default();
        for range in &whole_list.gained {
            keys.insert(&range.start_key, &range.end_key);
        }
        for range in &answer.changed {
            keys.remove(&range.start_key, &range.end_key);
        }
        keys
    }

    fn check_attested(
        &self,
        store: usize,
        request: &ChangedRangesRequest,
        attested: &KeySet,
        last_ping: Option<PingNumber>,
    ) -> Result<(), Failure> {
        let fail = |what: String| {
            Err(Failure::new(PROPERTY, format!("store {} attests to {what}", store + 1)))
        };
        let mut without_lease = attested.clone();
        for (region, _) in self.leases_after(store, last_ping) {
            match request.raw {
                true => without_lease.remove(&region.start_key, &region.end_key),
                false
                    if !region.end_key.is_empty() && first_key_from(&region.end_key).is_empty() => {
                }
                false => without_lease
                    .remove(&first_key_from(&region.start_key), &first_key_from(&region.end_key)),
            }
        }
        if !without_lease.is_empty() {
            return fail(format!("{without_lease:?} without a lease"));
        }
        if request.raw {
            return Ok(());
        }
        let snapshot = self.processes[store].engine.snapshot();
        for range in attested.ranges() {
            // An engine that fails stops its store.
            if let Ok(Some(found)) = find_change(&*snapshot, &range, request.after) {
                return fail(format!("{range:?} after {}, but has {found}", request.after));
            }
        }
        Ok(())
    }
}

fn encoded_range(start: &[u8], end: &[u8]) -> KeyRange {
    KeyRange { lower: encode(start), upper: (!end.is_empty()).then(|| encode(end)) }
}

/// Scans a range for a lock, or for a commit above `after`.
fn find_change(
    snapshot: &dyn Snapshot,
    range: &kvrpcpb::KeyRange,
    after: u64,
) -> engine::Result<Option<String>> {
    let keys = encoded_range(&range.start_key, &range.end_key);
    let mut locks = snapshot.iter(Cf::Lock, keys.clone());
    if locks.seek_to_first()? {
        return Ok(Some(format!("a lock on {}", locks.key().escape_ascii())));
    }
    let mut writes = snapshot.iter(Cf::Write, keys);
    let mut is_valid = writes.seek_to_first()?;
    while is_valid {
        let is_commit =
            Write::decode(writes.value()).is_ok_and(|write| write.kind != WriteKind::Rollback);
        if let Ok((key, commit_ts)) = Key::split(&Bytes::copy_from_slice(writes.key()))
            && is_commit
            && commit_ts.get() > after
        {
            return Ok(Some(format!("a commit of {key:?} at {commit_ts}")));
        }
        is_valid = writes.next()?;
    }
    Ok(None)
}
