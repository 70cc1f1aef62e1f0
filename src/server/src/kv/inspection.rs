//! Looks at each response before it is sent: names the holders of its locks, hides the keys in them
//! that the caller may not use, and records its request if that was slow, has waited or has
//! conflicted. The table of requests says which fields of a response to look at.
//!
//! A request has at most one problem. A conflict ranks above a wait, and both above being slow. A
//! response with a lock counts as a wait, because its client waits and then asks again.
//!
//! Tests: `kv/tests/txn/attribution.rs`.

use std::sync::atomic::Ordering;

use admission::Caller;
use proto::flotillapb::{ChangesResponse, WriteResult, write_result};
use proto::kvrpcpb::write_conflict::Reason;
use proto::kvrpcpb::{Assertion, KeyError, KvPair, LockInfo, MvccInfo};
use proto::pdpb::problem_requests::Kind;
use proto::problem_requests::SLOW_US;

use super::foreign_locks::hide_foreign_keys;
use super::origin::Origin;
use super::subject::Subject;
use crate::attribution::{CallerName, Problem, ShortKey};
use crate::counters::Counters;

pub(crate) struct Inspection<'a> {
    counters: &'a Counters,
    origin: &'a Origin,
    subject: &'a Subject,
    /// The first conflict of the response, or else its first lock.
    found: Option<Problem>,
}

impl<'a> Inspection<'a> {
    pub(super) fn new(
        counters: &'a Counters,
        origin: &'a Origin,
        subject: &'a Subject,
    ) -> Inspection<'a> {
        Inspection { counters, origin, subject, found: None }
    }

    pub(super) fn errors<'e>(&mut self, errors: impl IntoIterator<Item = &'e mut KeyError>) {
        for error in errors {
            self.locks(&mut error.locked);
            self.listed_locks(error.primary_mismatch.iter_mut().flat_map(|it| &mut it.lock_info));
            if let Some(conflict) = &error.conflict {
                match conflict.reason() {
                    // The client repeats the request with a later timestamp, and does not fail.
                    Reason::PessimisticRetry => self.note(Kind::Wait, &conflict.key, None),
                    Reason::SelfRolledBack => {}
                    _ => self.note(Kind::Conflict, &conflict.key, None),
                }
            }
            if let Some(deadlock) = &error.deadlock {
                self.note(Kind::Conflict, &deadlock.lock_key, self.holder(deadlock.lock_ts));
            }
            // Without an assertion, the key lacks the version that a commit requires.
            if let Some(failed) = &error.assertion_failed
                && failed.assertion() == Assertion::None
            {
                self.note(Kind::Conflict, &failed.key, None);
            }
        }
    }

    pub(super) fn pairs(&mut self, error: &mut Option<KeyError>, pairs: &mut [KvPair]) {
        self.errors(error);
        self.errors(pairs.iter_mut().filter_map(|pair| pair.error.as_deref_mut()));
    }

    pub(super) fn locks<'l>(&mut self, locks: impl IntoIterator<Item = &'l mut LockInfo>) {
        for lock in locks {
            let holder = self.holder(lock.lock_version);
            lock.holder = holder.as_ref().map(CallerName::to_string).unwrap_or_default();
            self.note(Kind::Wait, &lock.key, holder);
            self.listed_locks([lock]);
        }
    }

    /// Takes locks for which the request does not wait.
    pub(super) fn listed_locks<'l>(&self, locks: impl IntoIterator<Item = &'l mut LockInfo>) {
        if let Some(caller) = self.origin.restricted()
            && self.counters.hides_primaries.load(Ordering::Relaxed)
        {
            locks.into_iter().for_each(|lock| hide_foreign_keys(lock, caller.rights()));
        }
    }

    /// No client resolves a lock from a key's history, so keys that the caller may not read are
    /// left out of it.
    pub(super) fn history(&self, history: Option<&mut MvccInfo>) {
        let Some(lock) = history.and_then(|history| history.lock.as_mut()) else { return };
        if let Some(holder) = self.holder(lock.start_ts) {
            lock.holder = holder.to_string();
        }
        if let Some(rights) = self.origin.restricted().map(Caller::rights) {
            lock.secondaries.retain(|key| rights.covers_key(key));
            if !rights.covers_key(&lock.primary) {
                lock.primary.clear();
            }
        }
    }

    /// Only a transaction that validates its reads conflicts with changes. A watch asks for them.
    pub(super) fn changes(&mut self, page: &mut ChangesResponse) {
        if !self.subject.can_contend {
            return self.listed_locks(&mut page.locks);
        }
        if let Some(change) = page.changes.first() {
            self.note(Kind::Conflict, &change.key, None);
        }
        self.errors(&mut page.error);
        self.locks(&mut page.locks);
    }

    /// A raw compare-and-swap that has found another value is a conflict.
    pub(super) fn swap(&mut self, has_failed: bool) {
        if has_failed {
            self.found =
                Some(Problem { kind: Kind::Conflict, key: self.subject.key, holder: None });
        }
    }

    pub(super) fn swap_result(&mut self, result: Option<&WriteResult>) {
        if let Some(write_result::Result::Swapped(swap)) = result.and_then(|it| it.result.as_ref())
        {
            self.swap(!swap.swapped);
        }
    }

    fn holder(&self, start_ts: u64) -> Option<CallerName> {
        self.counters.lock_holders.of(start_ts.into())
    }

    fn note(&mut self, kind: Kind, key: &[u8], holder: Option<CallerName>) {
        let outranks = |earlier: &Problem| (earlier.kind, kind) == (Kind::Wait, Kind::Conflict);
        if self.found.as_ref().is_none_or(outranks) {
            self.found = Some(Problem { kind, key: ShortKey::new(key), holder });
        }
    }

    fn contention(&mut self) -> Option<Problem> {
        let wait = self.subject.wait.as_deref();
        let Some(mut found) = self.found.take() else { return wait.cloned() };
        // The holder that the request has waited for is forgotten once it has released the lock.
        if let Some(wait) = wait.filter(|wait| wait.key == found.key && found.holder.is_none()) {
            found.holder.clone_from(&wait.holder);
        }
        Some(found)
    }

    /// Records the request if it had a problem.
    pub(super) fn record(mut self, method: &'static str, took_us: u64, now_us: u64) {
        let Inspection { counters, origin, subject, .. } = self;
        let contention = if subject.can_contend { self.contention() } else { None };
        let problem = match contention {
            Some(problem) => problem,
            None if took_us < SLOW_US => return,
            None => Problem { kind: Kind::Slow, key: subject.key, holder: None },
        };
        match problem.kind {
            Kind::Conflict => counters.request_conflicts.increment(),
            Kind::Wait => counters.request_waits.increment(),
            Kind::Slow | Kind::Unknown => counters.slow_requests.increment(),
        }
        let caller = origin.name(subject.relayed_for);
        counters.problem_table.add(problem, caller, method, took_us, now_us);
    }
}
