//! How a region of the simulated cluster serves transactions: with the commands of the real stores.
//!
//! One engine contains the data of all regions, since they do not overlap. One concurrency manager
//! stands for those of all stores; it knows more about readers than each real one does.

use std::time::Duration;

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine, KeyRange};
use proto::errorpb;
use proto::kvrpcpb::Context;
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use txn::TimeStamp;
use txn::command::{Next, Outcome, Repeat};
use txn::concurrency::{Concurrency, ConcurrencyManager};
use txn::deadlock::{self, Detector};
use txn::wire::{ParsedRequest, Rpc};

use super::Cluster;

/// What stores keep in memory about transactions.
#[derive(Default)]
pub(super) struct Locking {
    concurrency: ConcurrencyManager,
    detector: Detector,
    /// The edges that were given to the detector.
    waits: Vec<deadlock::WaitForEdge>,
}

impl Locking {
    fn end_waits(&mut self, waiter: TimeStamp) {
        for wait in self.waits.extract_if(.., |wait| wait.waiter == waiter) {
            self.detector.remove_edge(&wait);
        }
    }
}

impl Cluster {
    /// The encoded keys that are locked.
    pub(crate) fn locked_keys(&self) -> Vec<Bytes> {
        let everything = self.engine.snapshot();
        let mut cursor = everything.iter(Cf::Lock, KeyRange::all());
        let mut keys = Vec::new();
        let mut on = cursor.seek_to_first().expect("memory does not fail");
        while on {
            keys.push(Bytes::copy_from_slice(cursor.key()));
            on = cursor.next().expect("memory does not fail");
        }
        keys
    }

    /// Serves a command in the region that its context names, without checking leader and epoch.
    pub(crate) fn serve_command(&mut self, command: RequestCmd) -> ResponseCmd {
        match command {
            RequestCmd::Get(r) => ResponseCmd::Get(self.respond(r.context.clone(), r)),
            RequestCmd::BatchGet(r) => ResponseCmd::BatchGet(self.respond(r.context.clone(), r)),
            RequestCmd::Scan(r) => ResponseCmd::Scan(self.respond(r.context.clone(), r)),
            RequestCmd::ScanLock(r) => ResponseCmd::ScanLock(self.respond(r.context.clone(), r)),
            RequestCmd::Changes(r) => ResponseCmd::Changes(self.respond(r.context.clone(), r)),
            RequestCmd::Prewrite(r) => ResponseCmd::Prewrite(self.respond(r.context.clone(), r)),
            RequestCmd::Commit(r) => ResponseCmd::Commit(self.respond(r.context.clone(), r)),
            RequestCmd::BatchRollback(r) => {
                ResponseCmd::BatchRollback(self.respond(r.context.clone(), r))
            }
            RequestCmd::PessimisticRollback(r) => {
                ResponseCmd::PessimisticRollback(self.respond(r.context.clone(), r))
            }
            RequestCmd::TxnHeartBeat(r) => {
                ResponseCmd::TxnHeartBeat(self.respond(r.context.clone(), r))
            }
            RequestCmd::CheckTxnStatus(r) => {
                ResponseCmd::CheckTxnStatus(self.respond(r.context.clone(), r))
            }
            RequestCmd::CheckSecondaryLocks(r) => {
                ResponseCmd::CheckSecondaryLocks(self.respond(r.context.clone(), r))
            }
            RequestCmd::ResolveLock(r) => {
                ResponseCmd::ResolveLock(self.respond(r.context.clone(), r))
            }
            RequestCmd::PessimisticLock(r) => {
                // The transaction retries, so it does not wait any more.
                self.locking.end_waits(r.start_version.into());
                ResponseCmd::PessimisticLock(self.respond(r.context.clone(), r))
            }
            other => panic!("{other:?} is not served here"),
        }
    }

    fn respond<R: Rpc>(&mut self, context: Option<Context>, request: R) -> R::Response {
        let region_id = context.expect("a command names its region").region_id;
        let at = self.regions.iter().position(|state| state.region.id == region_id);
        let response = self.serve(at.expect("the region exists"), request);
        response.unwrap_or_else(|error| R::region_error(*error))
    }

    /// Runs a command by the rules of the real stores, except that a command does not wait for a
    /// lock; only deadlocks are detected.
    fn serve<R: Rpc>(&mut self, at: usize, request: R) -> Result<R::Response, Box<errorpb::Error>> {
        let region = &self.regions[at].region;
        let upper = (!region.end_key.is_empty()).then(|| region.end_key.clone());
        let range = KeyRange { lower: region.start_key.clone(), upper };
        let view = |engine: &MemEngine| {
            txn::RegionSnapshot::new(engine.snapshot(), range.clone(), TimeStamp::ZERO)
        };
        let error = |error: txn::Error| match error {
            txn::Error::KeyNotInRegion { .. } => {
                let key_not_in_region = Some(errorpb::KeyNotInRegion::default());
                Box::new(errorpb::Error { key_not_in_region, ..Default::default() })
            }
            other => panic!("{other}"),
        };
        let mut command = match request.parse() {
            Err(refusal) => panic!("a store would refuse it: {refusal}"),
            Ok(ParsedRequest::Read(mut read)) => {
                if let Err(reply) = read.prepare(&self.locking.concurrency) {
                    return Ok(R::respond(reply));
                }
                return read.read(&view(&self.engine)).map(R::respond).map_err(error);
            }
            Ok(ParsedRequest::Command(command)) => command,
        };
        loop {
            let outcome =
                command.process(&view(&self.engine), &self.locking.concurrency).map_err(error)?;
            let done = match outcome {
                Outcome::Wait(wait) => return Ok(R::respond(self.wait(wait))),
                Outcome::Repeat(Repeat::Validating { commit_ts }) => {
                    command = command.validating_at(commit_ts);
                    continue;
                }
                Outcome::Repeat(Repeat::AfterTimestamp) => {
                    let timestamp = self.timestamp().into();
                    self.locking.concurrency.update_max_ts(timestamp);
                    continue;
                }
                Outcome::Done(done) => done,
            };
            self.log_entries += u32::from(!done.modifies.is_empty());
            self.engine.write(&done.modifies.to_batch()).expect("memory does not fail");
            self.engine.sync().expect("memory does not fail");
            for key in &done.memory_locks {
                self.locking.concurrency.remove_memory_lock(key);
            }
            match done.next {
                Next::Reply(reply) => return Ok(R::respond(reply)),
                Next::Continue(next) => command = next.into(),
            }
        }
    }

    /// The answer to a command that met a lock: a deadlock error, or the lock.
    fn wait(&mut self, wait: txn::command::LockWait) -> txn::command::Reply {
        let txn::command::LockWait { key, lock, start_ts, tag, locked_reply, .. } = wait;
        let wait = deadlock::WaitForEdge {
            waiter: start_ts,
            holder: lock.start_ts,
            key: key.to_user(),
            tag,
        };
        self.locking.waits.push(wait.clone());
        let found = self.locking.detector.detect(&wait, Duration::from_millis(self.clock_ms));
        match (locked_reply, found) {
            (txn::command::Reply::PessimisticLock(_), Some(found)) => {
                self.locking.end_waits(start_ts);
                let lock_ts = wait.holder;
                let lock_key = wait.key;
                let wait_chain = found.chain;
                let error = txn::KeyError::Deadlock { lock_ts, lock_key, wait_chain };
                txn::command::Reply::PessimisticLock(Err(vec![error]))
            }
            (locked_reply, _) => locked_reply,
        }
    }
}
