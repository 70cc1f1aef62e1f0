//! Transactional requests: converted to a read or a command, and run.
//!
//! The crate `txn` checks the fields ([`txn::wire`]). It knows no clock, so it is told the
//! scheduler's time here, before anything else happens.

use std::sync::Arc;

use proto::boundary::View;
use proto::kvrpcpb::{Context, DiskFullOpt};
use raftstore::{RegionError, RequestHeader};
use txn::command::{Command, Reply};
use txn::executor::{CommandResult, Unavailable};
use txn::read::VisibleKeys;
use txn::wire::{
    InvalidRequest, ParsedRequest, Rpc, SchedulerTime, TimestampCheck, check_timestamp,
};
use txn::{KeyError, TimeStamp};

use super::context::{KvRequest, parse_txn_context};
use super::handlers::KvHandlers;
use super::origin::{Allowance, Origin};
use super::sink::{KvResponse, ResponseSink};
use super::txn::Target;
use super::txn_reads::TxnRead;
use crate::attribution::CallerName;
use crate::backend::ResultMemory;
use crate::limits;

/// A relay or a node's gateway sends only timestamps that the scheduler has reached, and they often
/// arrive sooner than those which the store fetches. They may be this far ahead of its estimate.
/// Otherwise each would cause a fetch, and under load the fetches would delay the estimate further.
const ESTIMATE_LAG_MS_MAX: u64 = 1_000;

/// A transactional request with the context that names its region.
pub(crate) trait TxnRequest: KvRequest + Rpc + prost::Message + 'static {}

impl<R: KvRequest + Rpc + prost::Message + 'static> TxnRequest for R {}

/// What is kept of a request besides its read or command.
struct RequestInfo {
    header: RequestHeader,
    encoded_bytes: usize,
    disk_full_opt: DiskFullOpt,
    not_fill_cache: bool,
    value_bytes_max: u32,
}

/// What is needed to answer a command once it has ended.
struct PendingCommand {
    name: &'static str,
    may_commit: bool,
    allowance: Arc<Allowance>,
}

impl KvHandlers {
    /// Serves a transactional request that only reads.
    pub(crate) fn txn_read<R>(&self, request: R, sink: ResponseSink<R::Response>)
    where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        self.txn_read_visible(request, None, sink);
    }

    /// Like [`KvHandlers::txn_read`]. A read of a range skips the keys that are not `visible`.
    pub(super) fn txn_read_visible<R>(
        &self,
        request: R,
        visible: Option<VisibleKeys>,
        sink: ResponseSink<R::Response>,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        self.handle_txn(request, sink, |handlers, info, work, sink| {
            let ParsedRequest::Read(read) = work else { unreachable!("this request is a command") };
            let read = TxnRead::new(read, handlers.counters.clone(), &*handlers.backend);
            let read = read.not_filling_cache(info.not_fill_cache).seeing_only(visible);
            let read = read.with_values_up_to(info.value_bytes_max);
            handlers.read_granted(info.header, read.for_request::<R>(), sink);
        });
    }

    /// Serves a transactional request that needs latches.
    pub(crate) fn command<R>(&self, request: R, sink: ResponseSink<R::Response>)
    where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        self.handle_txn(request, sink, |handlers, info, work, sink| {
            let ParsedRequest::Command(command) = work else {
                unreachable!("this request is a read")
            };
            handlers.submit_command::<R>(info, command, sink);
        });
    }

    /// Checks a request, and passes its work to `run`.
    fn handle_txn<R>(
        &self,
        request: R,
        sink: ResponseSink<R::Response>,
        run: impl FnOnce(&KvHandlers, RequestInfo, ParsedRequest, ResponseSink<R::Response>)
        + Send
        + 'static,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        let info = match self.request_info(request.context(), request.encoded_len()) {
            Ok(info) => info,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        let work = match request.parse() {
            Ok(work) => work,
            Err(refusal) => return self.refuse(R::invalid_request(refusal), sink),
        };
        let timestamp = work.latest_timestamp();
        self.check_timestamp(timestamp, sink, R::invalid_request, move |handlers, sink| {
            run(handlers, info, work, sink);
        });
    }

    fn request_info(
        &self,
        context: Option<&Context>,
        encoded_bytes: usize,
    ) -> Result<RequestInfo, limits::InvalidRequest> {
        self.check_cluster(context)?;
        Ok(RequestInfo {
            header: parse_txn_context(context.cloned())?,
            encoded_bytes,
            disk_full_opt: context.map(Context::disk_full_opt).unwrap_or_default(),
            not_fill_cache: context.is_some_and(|context| context.not_fill_cache),
            value_bytes_max: context.map_or(0, |context| context.value_bytes_max),
        })
    }

    /// Calls `then` if the scheduler can have allocated the request's latest timestamp, and refuses
    /// the request if not. `latest` is the name of that field and its value.
    pub(super) fn check_timestamp<R: KvResponse>(
        &self,
        latest: (&'static str, TimeStamp),
        sink: ResponseSink<R>,
        respond: fn(InvalidRequest) -> R,
        then: impl FnOnce(&KvHandlers, ResponseSink<R>) + Send + 'static,
    ) {
        let (_, timestamp) = latest;
        let scheduler_clock = self.txn_runner.scheduler_clock();
        let mut estimate = scheduler_clock.estimate_for(timestamp);
        if let SchedulerTime::EstimatedMs(now_ms) = &mut estimate
            && sink.origin().is_relay_or_gateway()
        {
            *now_ms += ESTIMATE_LAG_MS_MAX;
        }
        match check_timestamp(latest, estimate) {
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

    fn refuse<R: KvResponse>(&self, refusal: R, sink: ResponseSink<R>) {
        self.counters.requests_refused.increment();
        sink.send(refusal);
    }

    /// Passes a command to the executor.
    fn submit_command<R>(
        &self,
        info: RequestInfo,
        command: Command,
        sink: ResponseSink<R::Response>,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        let allowance = match self.allowance(&info, &command, sink.origin(), sink.caller()) {
            Ok(allowance) => allowance,
            Err(refusal) => return sink.send(self.region_error(refusal)),
        };
        let target = Target { header: info.header, allowance: Some(allowance.clone()) };
        let pending =
            PendingCommand { name: command.name(), may_commit: command.may_commit(), allowance };

        let handlers = self.clone();
        let on_result = move |result| handlers.answer_command::<R>(&pending, result, sink);
        self.txn_runner.submit(target, command, info.encoded_bytes, Box::new(on_result));
    }

    /// The memory and disk space that a command may use. Fails if a full disk rules it out.
    fn allowance(
        &self,
        info: &RequestInfo,
        command: &Command,
        origin: &Origin,
        caller: CallerName,
    ) -> Result<Arc<Allowance>, RegionError> {
        let space = self.space_check(&info.header, info.disk_full_opt);
        if let Some(space) = &space
            && space.refuses_at_once(command)
        {
            return Err(space.refusal());
        }
        Ok(Arc::new(Allowance {
            read_only_caller: origin.read_only().cloned(),
            result_memory: ResultMemory::new(self.memory_for(origin), self.batch_bytes_max),
            space,
            awaits_outcome: command.may_commit() && !origin.client.knows_undetermined(),
            caller,
            wait: Default::default(),
        }))
    }

    /// Sends the response to a command. Runs on the thread on which the command has ended.
    fn answer_command<R>(
        &self,
        command: &PendingCommand,
        result: CommandResult<RegionError>,
        mut sink: ResponseSink<R::Response>,
    ) where
        R: TxnRequest,
        R::Response: KvResponse,
    {
        sink.set_wait(command.allowance.wait.lock().take());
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
