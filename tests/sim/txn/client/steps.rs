//! The steps of a transaction before its commit: reads, locks and pauses.

use super::{Client, ClientContext, Current, Stage, ttl_ms};
use crate::checkers::replay::{End, Read};
use crate::rng::Rng;
use crate::time::Nanos;
use crate::txn::keys::Seen;
use crate::txn::operation::{self, TxnOp};
use crate::txn::work::Work;
use bytes::Bytes;
use client::core::Pair;
use client::txn::acquire::{self, Acquire, LockRequest};
use client::txn::cursor::Cursor;
use client::txn::execution::Outcome;
use client::txn::heart_beat::HeartBeat;
use client::txn::{Answer, Command};
use proto::keys::prefix_end;
use std::collections::VecDeque;
use std::time::Duration;

/// The next state machine; `None` at the end of the transaction.
pub(super) type Next = Result<Option<Work>, String>;

impl Client {
    pub(super) fn current(&mut self) -> &mut Current {
        self.current.as_mut().expect("a transaction is under way")
    }

    pub(super) fn begun(&mut self, start_ts: u64, context: &mut ClientContext<'_>) -> Option<Work> {
        let current = self.current();
        current.record.start_ts = start_ts;
        let needs = current.op.needs();
        if current.op == TxnOp::Survey {
            let cursor = Cursor::new("a".into(), "z".into(), start_ts);
            return Some(self.next_page(cursor.reverse(context.rng.chance(500)), context));
        }
        if let Some(commands) = current.op.maintenance(start_ts) {
            self.stage = Stage::Maintain;
            return Some(self.execution(commands, 0, context.now));
        }
        // The other pessimistic transactions read without locks, and lock only what they write.
        if needs.is_empty() || (current.pessimistic && context.rng.chance(600)) {
            current.to_lock = portions(needs, true, context.rng);
            return self.go_on(context);
        }
        if current.record.is_serializable && context.rng.chance(400) {
            // Keys of one kind come and go under such a prefix, as the entries of the index do.
            let prefix = context.rng.pick(&Vec::from_iter(context.keys.all())).slice(..2);
            let cursor = Cursor::new(prefix.clone(), prefix_end(&prefix), start_ts);
            current.unvalidated.add_range(&prefix, &prefix_end(&prefix));
            current.scanned = Some(prefix);
            return Some(self.next_page(cursor.reverse(context.rng.chance(500)), context));
        }
        Some(self.read_needed_keys(context))
    }

    fn read_needed_keys(&mut self, context: &mut ClientContext<'_>) -> Work {
        let current = self.current();
        let needs = current.op.needs();
        if current.record.is_serializable {
            needs.iter().for_each(|key| current.unvalidated.add_key(key));
        }
        let start_ts = current.record.start_ts;
        let commands = match context.rng.chance(500) {
            true => vec![Command::batch_get(needs, start_ts)],
            false => needs.into_iter().map(|key| Command::get(key, start_ts)).collect(),
        };
        self.stage = Stage::Read;
        self.execution(commands, start_ts, context.now)
    }

    fn next_page(&mut self, cursor: Cursor, context: &mut ClientContext<'_>) -> Work {
        let page = cursor.page(context.rng.between(1, 40)).expect("it is not over");
        let start_ts = self.current().record.start_ts;
        self.stage = Stage::Scan(cursor);
        self.execution(vec![page], start_ts, context.now)
    }

    pub(super) fn read(
        &mut self,
        outcome: Outcome,
        context: &mut ClientContext<'_>,
        background: &mut Vec<Work>,
    ) -> Next {
        let answers = match outcome.result {
            Ok(answers) => answers,
            Err(error) => return self.fail(error, context, background).map(|()| None),
        };
        let mut seen = Seen::new();
        for (command, answer) in answers {
            match (command, answer) {
                (Command::Get(asked), Answer::Get(answer)) if !answer.not_found => {
                    seen.insert(asked.key, answer.value);
                }
                (Command::Get(_), Answer::Get(_)) => {}
                (_, Answer::BatchGet(answer)) => {
                    seen.extend(answer.pairs.into_iter().map(|pair| (pair.key, pair.value)));
                }
                (command, answer) => return Err(format!("{answer:?} is no answer to {command:?}")),
            }
        }
        let current = self.current();
        let start_ts = current.record.start_ts;
        current.saw(current.op.needs(), &seen, start_ts, false);
        Ok(self.go_on(context))
    }

    pub(super) fn on_page_read(
        &mut self,
        mut cursor: Cursor,
        outcome: Outcome,
        context: &mut ClientContext<'_>,
        background: &mut Vec<Work>,
    ) -> Next {
        let mut answers = match outcome.result {
            Ok(answers) => answers,
            Err(error) => return self.fail(error, context, background).map(|()| None),
        };
        let Some((Command::Scan(page), Answer::Scan(answer))) = answers.pop() else {
            return Err("no answer to a scan".to_owned());
        };
        let pairs: Vec<Pair> =
            answer.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
        cursor.on_page(&page, &pairs);
        let current = self.current();
        for (key, value) in pairs {
            if current.seen.insert(key.clone(), value).is_some() {
                return Err(format!("a walk met {key:?} twice"));
            }
        }
        if !cursor.is_finished() {
            return Ok(Some(self.next_page(cursor, context)));
        }
        let seen = std::mem::take(&mut current.seen);
        let start_ts = current.record.start_ts;
        let known = context.keys.all().into_iter().chain(context.keys.table());
        if let Some(prefix) = current.scanned.clone() {
            // The absent keys count as read too, so the checker takes a phantom for write skew.
            let needs = current.op.needs();
            let read = known.filter(|key| key.starts_with(&prefix) && !needs.contains(key));
            current.saw(read.collect(), &seen, start_ts, false);
            return Ok(Some(self.read_needed_keys(context)));
        }
        let judged = operation::check_snapshot(&seen, context.keys);
        let skews = judged.map_err(|what| format!("at {start_ts} {what}: {seen:?}"))?;
        context.history.counts.surveys += 1;
        context.history.counts.skews += skews;
        current.saw(known.collect(), &seen, start_ts, false);
        self.finish(End::Committed(start_ts), context);
        Ok(None)
    }

    /// Locks the next batch of keys; then computes the writes and locks their keys; then perhaps
    /// pauses; then commits.
    pub(super) fn go_on(&mut self, context: &mut ClientContext<'_>) -> Option<Work> {
        let current = self.current.as_mut().expect("a transaction is under way");
        if current.changes.is_none() && current.to_lock.is_empty() {
            let start_ts = current.record.start_ts;
            let changes = current.op.changes(&current.seen, context.keys, start_ts);
            if current.pessimistic {
                let held = |key: &Bytes| current.record.locked.contains_key(key);
                let others = changes.iter().map(|(key, _)| key.clone()).filter(|key| !held(key));
                current.to_lock = portions(others.collect(), false, context.rng);
            }
            current.changes = Some(changes);
        }
        if let Some((keys, values)) = current.to_lock.pop_front() {
            let age = context.now.since(current.began);
            let body = LockRequest {
                start_ts: current.record.start_ts,
                primary: current.primary.get_or_insert_with(|| keys[0].clone()).clone(),
                keys: keys.clone(),
                read: keys
                    .iter()
                    .filter(|key| current.unvalidated.contains(key))
                    .cloned()
                    .collect(),
                values,
                lock_ttl_ms: ttl_ms(age, context.config),
                first: current.record.locked.is_empty(),
            };
            self.stage = Stage::Lock(keys, values);
            let acquire = Acquire::new(body, &self.settings, self.deadline(context.now));
            return Some(Work::Acquire(Box::new(acquire)));
        }
        if current.primary.is_none() && current.changes.as_ref().is_some_and(Vec::is_empty) {
            let start_ts = current.record.start_ts;
            self.finish(End::Committed(start_ts), context);
            return None;
        }
        if let Some(probe) = self.next_probe(context) {
            return Some(probe);
        }
        if context.rng.chance(context.config.pause_per_mille) {
            // Some pauses are longer than the lock TTL.
            let long = context.rng.chance(200);
            let longest =
                if long { context.config.lock_ttl.times(2) } else { context.config.think_time };
            let span = context.rng.span(Nanos::ZERO, longest);
            self.stage = Stage::Sleep;
            return Some(Work::Sleep(context.now + Duration::from_nanos(span.0)));
        }
        Some(self.commit(context))
    }

    pub(super) fn locked(
        &mut self,
        (keys, values): (Vec<Bytes>, bool),
        ended: acquire::AcquireOutcome,
        context: &mut ClientContext<'_>,
        background: &mut Vec<Work>,
    ) -> Next {
        background
            .extend(ended.release.map(|release| self.execution(vec![release], 0, context.now)));
        let acquired = match ended.result {
            Ok(acquired) => acquired,
            Err(error) => return self.fail(error, context, background).map(|()| None),
        };
        let current = self.current();
        let at = acquired.for_update_ts;
        current.for_update_ts = current.for_update_ts.max(at);
        current.record.locked.extend(keys.iter().map(|key| (key.clone(), at)));
        keys.iter().for_each(|key| current.unvalidated.remove_lone_key(key));
        if values {
            current.saw(keys, &acquired.values, at, true);
        }
        if context.rng.chance(context.config.pause_per_mille) {
            let start_ts = current.record.start_ts;
            let primary = current.primary.clone();
            let age = context.now.since(current.began);
            let ttl = ttl_ms(age, context.config);
            let deadline = self.deadline(context.now);
            let primary = primary.expect("there is a lock");
            let beat = HeartBeat::new(primary, start_ts, ttl, &self.settings, deadline);
            background.push(Work::Beat(Box::new(beat)));
        }
        Ok(self.go_on(context))
    }
}

impl Current {
    /// Records that `keys` were read at `at`; those in `found` have a value.
    fn saw(&mut self, keys: Vec<Bytes>, found: &Seen, at: u64, locked: bool) {
        for key in keys {
            let value = found.get(&key).cloned();
            if let Some(value) = &value {
                self.seen.insert(key.clone(), value.clone());
            }
            self.record.reads.push(Read { key, at, value, locked });
        }
    }
}

/// Batches of keys to lock: all at once or one by one, in random order.
fn portions(mut keys: Vec<Bytes>, values: bool, rng: &mut Rng) -> VecDeque<(Vec<Bytes>, bool)> {
    if keys.is_empty() {
        return VecDeque::new();
    }
    rng.shuffle(&mut keys);
    match rng.chance(500) {
        true => VecDeque::from([(keys, values)]),
        false => keys.into_iter().map(|key| (vec![key], values)).collect(),
    }
}
