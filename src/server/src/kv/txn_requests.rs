//! Transactional requests: converted to a read or a command, and run.
//!
//! The crate `txn` checks the fields ([`txn::wire`]). It knows no clock, so it is told the
//! scheduler's time here, before anything else happens.

use std::sync::Arc;

use proto::boundary::View;
use proto::kvrpcpb::DiskFullOpt;
use raftstore::{RegionError, RequestHeader};
use txn::command::{Command, Reply};
use txn::executor::{CommandResult, Unavailable};
use txn::wire::{
    InvalidRequest, ParsedRequest, Rpc, SchedulerTime, TimestampCheck, check_timestamp,
};
use txn::{KeyError, TimeStamp};

use super::context::{KvRequest, parse_txn_context};
use super::handlers::KvHandlers;
use super::origin::Allowance;
use super::sink::{KvResponse, ResponseSink};
use super::txn::Target;
use super::txn_reads::TxnRead;
use crate::backend::ResultMemory;
use crate::limits;

/// A transactional request with the context that names its region.
pub(crate) trait TxnRequest: KvRequest + Rpc + prost::Message + 'static {}

impl<R: KvRequest + Rpc + prost::Message + 'static> TxnRequest for R {}

/// What is kept of a request besides its read or command.
struct RequestInfo {
    header: RequestHeader,
    encoded_bytes: usize,
    disk_full_opt: DiskFullOpt,
    not_fill_cache: bool,
}

/// What is needed to answer a command once it has ended.
struct PendingCommand {
    name: &'static str,
    may_commit: bool,
    allowance: Arc<Allowance>,
}

impl KvHandlers {
    /// Serves a transactional command or read.
    pub(crate) fn command<R>(&self, request: R, sink: impl ResponseSink<R::Response>)
    where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        match self.check_cluster(request.context()) {
            Ok(()) => self.handle_txn(request, sink),
            Err(invalid) => sink.send(self.reject(invalid)),
        }
    }

    /// Like [`KvHandlers::command`], for a request whose cluster id has been checked.
    pub(crate) fn handle_txn<R>(&self, request: R, sink: impl ResponseSink<R::Response>)
    where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        let encoded_bytes = request.encoded_len();
        let disk_full_opt = request.disk_full_opt();
        let not_fill_cache = request.context().is_some_and(|context| context.not_fill_cache);
        let header = match parse_txn_context(request.context().cloned()) {
            Ok(header) => header,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        let work = match request.parse() {
            Ok(work) => work,
            Err(refusal) => return self.refuse(R::invalid_request(refusal), sink),
        };
        let info = RequestInfo { header, encoded_bytes, disk_full_opt, not_fill_cache };
        let timestamp = work.latest_timestamp();
        self.check_timestamp(timestamp, sink, R::invalid_request, move |handlers, sink| {
            handlers.run_txn::<R>(info, work, sink);
        });
    }

    /// Calls `then` if the scheduler can have allocated the request's latest timestamp, and refuses
    /// the request if not. `latest` is the name of that field and its value.
    pub(super) fn check_timestamp<R: KvResponse, S: ResponseSink<R>>(
        &self,
        latest: (&'static str, TimeStamp),
        sink: S,
        respond: fn(InvalidRequest) -> R,
        then: impl FnOnce(&KvHandlers, S) + Send + 'static,
    ) {
        let (_, timestamp) = latest;
        let scheduler_clock = self.txn_runner.scheduler_clock();
        match check_timestamp(latest, scheduler_clock.estimate_for(timestamp)) {
            TimestampCheck::Serve => return then(self, sink),
            TimestampCheck::Refuse(refusal) => return self.refuse(respond(refusal), sink),
            TimestampCheck::AskScheduler => {}
        }
        let handlers = self.clone();
        let client = sink.client();
        scheduler_clock.fetch(Box::new(move |fetched| {
            let Some(newest) = fetched else {
                return sink.send(handlers.unavailable(Unavailable::NoTimestamp, client));
            };
            match check_timestamp(latest, SchedulerTime::Allocated(newest)) {
                TimestampCheck::Serve => then(&handlers, sink),
                TimestampCheck::Refuse(refusal) => handlers.refuse(respond(refusal), sink),
                TimestampCheck::AskScheduler => {
                    sink.send(handlers.unavailable(Unavailable::NoTimestamp, client));
                }
            }
        }));
    }

    fn refuse<R: KvResponse>(&self, refusal: R, sink: impl ResponseSink<R>) {
        self.counters.requests_refused.increment();
        sink.send(refusal);
    }

    fn run_txn<R>(
        &self,
        info: RequestInfo,
        work: ParsedRequest,
        sink: impl ResponseSink<R::Response>,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        match work {
            ParsedRequest::Read(read) => {
                let read = TxnRead::<R>::new(read, self.counters.clone(), &*self.backend);
                self.read_granted(info.header, read.not_filling_cache(info.not_fill_cache), sink);
            }
            ParsedRequest::Command(command) => self.submit_command::<R>(info, command, sink),
        }
    }

    /// Passes a command to the executor, with the memory and disk space that it may use.
    fn submit_command<R>(
        &self,
        info: RequestInfo,
        command: Command,
        sink: impl ResponseSink<R::Response>,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        let space = self.space_check(&info.header, info.disk_full_opt);
        if let Some(space) = &space
            && space.refuses_at_once(&command)
        {
            return sink.send(self.region_error(space.refusal()));
        }

        let origin = sink.origin();
        let may_commit = command.may_commit();
        let allowance = Arc::new(Allowance {
            read_only_caller: origin.read_only().cloned(),
            result_memory: ResultMemory::new(self.memory_for(origin), self.batch_bytes_max),
            space,
            awaits_outcome: may_commit && !origin.client.knows_undetermined(),
        });
        let target = Target { header: info.header, allowance: Some(allowance.clone()) };
        let pending = PendingCommand { name: command.name(), may_commit, allowance };

        let handlers = self.clone();
        let on_result = move |result| handlers.answer_command::<R>(&pending, result, sink);
        self.txn_runner.submit(target, command, info.encoded_bytes, Box::new(on_result));
    }

    /// Sends the response to a command. Runs on the thread on which the command has ended.
    fn answer_command<R>(
        &self,
        command: &PendingCommand,
        result: CommandResult<RegionError>,
        sink: impl ResponseSink<R::Response>,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        let memory = &command.allowance.result_memory;
        let client = sink.client();
        match result {
            CommandResult::Reply(mut reply) => {
                if let Some(caller) = sink.origin().restricted() {
                    hide_foreign_waits(&mut reply, |key| caller.rights().covers_key(key));
                }
                sink.send_counted(R::respond(reply), memory.take());
            }
            // No retry would get the memory for this result, so the error is final.
            CommandResult::StoreError(_) if memory.wanted_bytes() > self.batch_bytes_max => {
                // The caller's next request may arrive at once, and needs this memory.
                drop(memory.take());
                let refusal =
                    limits::InvalidRequest::batch_too_large(command.name, self.batch_bytes_max);
                sink.send(self.reject(refusal));
            }
            CommandResult::Corrupt(error) => {
                self.counters.report_corruption(&error);
                sink.send(R::failed(error));
            }
            // The next leader may still apply the write, and so commit the transaction.
            CommandResult::WriteFailed(error) if command.may_commit && error.is_undetermined() => {
                self.send_undetermined(error, sink);
            }
            CommandResult::StoreError(error) | CommandResult::WriteFailed(error) => {
                sink.send(self.store_error(error.in_view(View::Rounded), client));
            }
            CommandResult::Unavailable(why) => sink.send(self.unavailable(why, client)),
        }
    }
}

/// The cycle of a deadlock may pass through keys that a restricted client must not learn. The tags
/// of those waits are hidden too.
fn hide_foreign_waits(reply: &mut Reply, may_read: impl Fn(&[u8]) -> bool) {
    if let Reply::PessimisticLock(Err(errors)) = reply
        && let Some(KeyError::Deadlock { wait_chain, .. }) = errors.first_mut()
    {
        for wait in wait_chain.iter_mut().filter(|wait| !may_read(&wait.key)) {
            wait.key.clear();
            wait.tag.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use txn::deadlock::WaitForEdge;

    use super::*;

    #[test]
    fn a_restricted_client_learns_neither_the_key_nor_the_tag_of_a_foreign_wait() {
        let wait = |waiter: u64, holder: u64, key: &'static str| WaitForEdge {
            waiter: waiter.into(),
            holder: holder.into(),
            key: key.into(),
            tag: key.into(),
        };
        let deadlock = |first_key| {
            let wait_chain = vec![wait(1, 2, first_key), wait(2, 1, "own")];
            let error =
                KeyError::Deadlock { lock_ts: 1.into(), lock_key: "own".into(), wait_chain };
            Reply::PessimisticLock(Err(vec![error]))
        };
        let mut reply = deadlock("foreign");
        hide_foreign_waits(&mut reply, |key| key == b"own");
        assert_eq!(reply, deadlock(""));
    }
}
