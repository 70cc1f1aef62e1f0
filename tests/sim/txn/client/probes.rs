//! Requests that are no part of an ordinary transaction ([`Probe`]), and operations that are no
//! transactions.

use super::steps::Next;
use super::{Client, ClientContext, Stage, ttl_ms};
use crate::checkers::replay::End;
use crate::txn::operation::{Change, TxnOp};
use crate::txn::probe::{Probe, ProbedChange};
use crate::txn::work::Work;
use client::Result;
use client::txn::execution::Outcome;
use client::txn::{Answer, Command};
use proto::kvrpcpb::DeleteRangeRequest;
use std::collections::VecDeque;

impl Client {
    /// The first value that the current transaction writes, if it is an ordinary one.
    pub(super) fn probed_change(&self, context: &ClientContext<'_>) -> Option<ProbedChange> {
        let current = self.current.as_ref().filter(|current| current.op.is_ordinary())?;
        let (key, value) = current.changes.iter().flatten().find_map(|(key, change)| {
            let Change::Put(value) = change else { return None };
            Some((key.clone(), value.clone()))
        })?;
        Some(ProbedChange {
            start_ts: current.record.start_ts,
            primary: current.primary.clone().unwrap_or_else(|| key.clone()),
            locked: current.record.locked.contains_key(&key),
            key,
            value,
            for_update_ts: current.for_update_ts,
            lock_ttl_ms: ttl_ms(context.now.since(current.began), context.config),
            commit_ts: 0,
        })
    }

    /// The next probe before the commit, if there is one.
    pub(super) fn next_probe(&mut self, context: &mut ClientContext<'_>) -> Option<Work> {
        let change = self.probed_change(context)?;
        let current = self.current.as_mut().expect("a transaction is under way");
        if current.probes.is_none() {
            current.probes = Some(match context.rng.chance(context.config.probe_per_mille) {
                true => Probe::draw(context.rng, &change, &current.seen, self.committed.is_some()),
                false => VecDeque::new(),
            });
        }
        let probe = current.probes.as_mut().and_then(VecDeque::pop_front)?;
        if probe == Probe::Prewrite {
            current.primary.get_or_insert_with(|| change.primary.clone());
        }
        context.history.counts.probes += 1;
        let change = if probe.is_of_committed() { self.committed.clone()? } else { change };
        self.stage = Stage::Probe(probe, change.clone());
        Some(self.execution(vec![probe.command(&change)], 0, context.now))
    }

    pub(super) fn probed(
        &mut self,
        (probe, change): (Probe, ProbedChange),
        result: &Result<Vec<(Command, Answer)>>,
        context: &mut ClientContext<'_>,
    ) -> Next {
        // A probe expects the versions that its client has seen.
        let is_destroyed = context.history.destroyed.iter().any(|keys| keys.contains(&change.key));
        if is_destroyed || !probe.judge(&change, result)? {
            self.current().probes = Some(VecDeque::new());
        }
        Ok(self.go_on(context))
    }

    /// Continues after a range was destroyed up to the end of a region, or locks were left.
    pub(super) fn maintained(
        &mut self,
        outcome: Outcome,
        context: &mut ClientContext<'_>,
        background: &mut Vec<Work>,
    ) -> Next {
        let answers = match outcome.result {
            Ok(answers) => answers,
            Err(error) => return self.fail(error, context, background).map(|()| None),
        };
        if let TxnOp::Destroy(range) = &self.current().op.clone() {
            let [(Command::DeleteRange(done), _)] = &answers[..] else {
                return Err(format!("{answers:?} is no answer to a range deletion"));
            };
            let start_key = done.end_key.clone();
            let end_key = range[1].clone();
            if start_key <= end_key {
                let rest = DeleteRangeRequest { start_key, ..TxnOp::destroyed_range(range) };
                self.stage = Stage::Maintain;
                return Ok(Some(self.execution(vec![Command::DeleteRange(rest)], 0, context.now)));
            }
            context.history.counts.destroyed += 1;
        }
        self.finish(End::Failed, context);
        Ok(None)
    }
}
