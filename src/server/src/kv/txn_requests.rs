//! Transactional requests: converted to a read or a command, and run.
//!
//! The crate `txn` checks the fields ([`txn::wire`]). It knows no clock, so it is told the
//! scheduler's time here, before anything else happens.

use std::sync::Arc;

use proto::boundary::View;
use proto::kvrpcpb::DiskFullOpt;
use raftstore::{RegionError, RequestHeader};
use txn::command::Reply;
use txn::executor::{CommandResult, Unavailable};
use txn::wire::{
    InvalidRequest, ParsedRequest, Rpc, SchedulerTime, TimestampCheck, check_timestamp,
};
use txn::{KeyError, TimeStamp};

use super::context::{KvRequest, parse_txn_context};
use super::handlers::KvHandlers;
use super::origin::Allowance;
use super::sink::{KvResponse, ResponseSink};
use super::txn_reads::TxnRead;
use crate::backend::ResultMemory;
use crate::limits;

/// A transactional request with the context that names its region.
pub(crate) trait TxnRequest: KvRequest + Rpc + prost::Message + 'static {}

impl<R: KvRequest + Rpc + prost::Message + 'static> TxnRequest for R {}

impl KvHandlers {
    pub(crate) fn handle_txn<R>(&self, request: R, sink: impl ResponseSink<R::Response>)
    where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        let bytes = request.encoded_len();
        let option = request.disk_full_opt();
        let header = match parse_txn_context(request.context().cloned()) {
            Ok(header) => header,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        let work = match request.parse() {
            Ok(work) => work,
            Err(refusal) => return self.refuse::<R>(refusal, sink),
        };
        let timestamp = work.latest_timestamp();
        self.check_timestamp::<R, _>(timestamp, sink, move |handlers, sink| {
            handlers.run_txn::<R>(header, work, bytes, option, sink);
        });
    }

    /// Calls `then` if the scheduler can have allocated the timestamp of this field, and refuses
    /// the request if not.
    fn check_timestamp<R, S>(
        &self,
        latest: (&'static str, TimeStamp),
        sink: S,
        then: impl FnOnce(&KvHandlers, S) + Send + 'static,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
        S: ResponseSink<R::Response>,
    {
        let scheduler_clock = self.txn_runner.scheduler_clock();
        match check_timestamp(latest, scheduler_clock.estimate_for(latest.1)) {
            TimestampCheck::Serve => return then(self, sink),
            TimestampCheck::Refuse(refusal) => return self.refuse::<R>(refusal, sink),
            TimestampCheck::AskScheduler => {}
        }
        let handlers = self.clone();
        let client = sink.client();
        scheduler_clock.fetch(Box::new(move |fetched| {
            let checked =
                fetched.map(|newest| check_timestamp(latest, SchedulerTime::Allocated(newest)));
            match checked {
                Some(TimestampCheck::Serve) => then(&handlers, sink),
                Some(TimestampCheck::Refuse(refusal)) => handlers.refuse::<R>(refusal, sink),
                Some(TimestampCheck::AskScheduler) | None => {
                    sink.send(handlers.unavailable(Unavailable::NoTimestamp, client));
                }
            }
        }));
    }

    fn refuse<R>(&self, refusal: InvalidRequest, sink: impl ResponseSink<R::Response>)
    where
        R: TxnRequest,
    {
        self.counters.requests_refused.increment();
        sink.send(R::invalid_request(refusal));
    }

    fn run_txn<R>(
        &self,
        header: RequestHeader,
        work: ParsedRequest,
        bytes: usize,
        option: DiskFullOpt,
        sink: impl ResponseSink<R::Response>,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        let command = match work {
            ParsedRequest::Read(read) => {
                let read = TxnRead::<R>::new(read, self.counters.clone());
                return self.read_granted(header, read, sink);
            }
            ParsedRequest::Command(command) => command,
        };
        let space = self.space_check(&header, option);
        if let Some(space) = space.as_ref().filter(|space| space.refuses_at_once(&command)) {
            return sink.send(self.region_error(space.refusal()));
        }
        let origin = sink.origin();
        let name = command.name();
        let reader = origin.restricted().filter(|caller| caller.rights().read_only).cloned();
        let reply = ResultMemory::new(self.memory_for(origin), self.batch_bytes_max);
        let may_commit = command.may_commit();
        let awaits_outcome = may_commit && !origin.client.knows_undetermined();
        let allowance = Arc::new(Allowance { reply, reader, space, awaits_outcome });
        let handlers = self.clone();
        let used = allowance.clone();
        let on_result = move |answer: CommandResult<RegionError>| match answer {
            CommandResult::Reply(mut reply) => {
                if let Some(caller) = sink.origin().restricted() {
                    hide_foreign_waits(&mut reply, |key| caller.rights().covers_key(key));
                }
                sink.send_counted(R::respond(reply), used.reply.take());
            }
            CommandResult::StoreError(_)
                if used.reply.wanted_bytes() > handlers.batch_bytes_max =>
            {
                // The caller's next request may arrive at once, and needs this memory.
                drop(used.reply.take());
                let refusal =
                    limits::InvalidRequest::batch_too_large(name, handlers.batch_bytes_max);
                sink.send(handlers.reject(refusal));
            }
            CommandResult::Corrupt(error) => {
                handlers.counters.report_corruption(&error);
                sink.send(R::failed(error));
            }
            CommandResult::WriteFailed(error) if may_commit && error.is_undetermined() => {
                handlers.send_undetermined(error, sink);
            }
            CommandResult::StoreError(error) | CommandResult::WriteFailed(error) => {
                let response = handlers.store_error(error.in_view(View::Rounded), sink.client());
                sink.send(response);
            }
            CommandResult::Unavailable(why) => {
                let response = handlers.unavailable(why, sink.client());
                sink.send(response);
            }
        };
        self.txn_runner.submit((header, Some(allowance)), command, bytes, Box::new(on_result));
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
