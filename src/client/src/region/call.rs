//! Runs one request to one region: it carries out the steps of a [`Call`], which decides about
//! routes, sessions and retries.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use proto::flotillapb::RawCf;

use crate::client::Client;
use crate::core::txn_command::{Answer, Command};
use crate::core::{Attempt, Call, Instant, Reply, Request, SchedulerRequest, Step, StoreRequest};
use crate::error::Result;
use crate::transport::{RawExtension, Response};

/// Most client ids that are allocated at once.
const CLIENT_IDS_MAX: u32 = 16;

/// How a call has ended.
pub(crate) struct CallOutcome {
    /// `None` if the request spans several regions now, and has to be split again.
    pub(crate) reply: Result<Option<Reply>>,
    /// See [`Call::is_lost`].
    pub(crate) is_lost: bool,
}

/// A running call. If it is dropped before its end, its session is retired.
struct Running<'a> {
    client: &'a Client,
    call: Call,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.client.with_core(|core| self.call.abandon(core));
    }
}

impl Client {
    /// What the raw calls of this client add to their requests.
    pub(crate) fn raw_extension(&self) -> Option<RawExtension> {
        (self.shared.raw_cf != RawCf::Default).then(|| RawExtension::new(self.shared.raw_cf))
    }

    /// Runs a request with a single key, which never spans regions.
    pub(crate) async fn call_for_key(
        &self,
        request: Request,
        mut extension: Option<RawExtension>,
        deadline: Instant,
    ) -> Result<Reply> {
        let outcome = self.call(Arc::new(request), extension.as_mut(), deadline).await;
        Ok(outcome.reply?.expect("a single key never spans regions"))
    }

    /// Runs a command of a transaction that has a single key.
    pub(crate) async fn command_for_key(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Answer> {
        self.call_for_key(command.into(), None, deadline).await?.into_answer()
    }

    /// Repeats a request until the leader of its region has answered, or the deadline has come.
    pub(crate) async fn call(
        &self,
        request: Arc<Request>,
        mut extension: Option<&mut RawExtension>,
        deadline: Instant,
    ) -> CallOutcome {
        let call = Call::new(request, &self.settings, self.now()).with_deadline(deadline);
        let mut running = Running { client: self, call };
        let call = &mut running.call;
        let reply = loop {
            match self.with_core(|core| call.poll(core, self.now())) {
                Step::Done(reply) => break reply.map(Some),
                Step::Regroup => break Ok(None),
                Step::Wait(until) => self.transport().sleep_until(until).await,
                Step::Ask(SchedulerRequest::Region(route_key)) => {
                    let answer = self.transport().region(&route_key).await;
                    self.with_core(|core| call.on_region(core, self.now(), answer));
                }
                Step::Ask(SchedulerRequest::ClientIds) => {
                    let answer = self.client_ids().await;
                    self.with_core(|core| call.on_client_ids(core, self.now(), answer));
                }
                Step::Send(send) => {
                    let attempt = self.attempt(&send, extension.as_deref_mut(), deadline).await;
                    if !matches!(attempt, Attempt::Ok(_)) {
                        // The next attempt may reach a region that was recovered.
                        self.doubt_revision();
                    }
                    self.with_core(|core| call.on_attempt(core, self.now(), attempt));
                }
            }
        };
        CallOutcome { reply, is_lost: call.is_lost() }
    }

    /// Sends one message, and waits until it is answered, another peer leads, its connection
    /// breaks, or the deadline has come.
    async fn attempt(
        &self,
        request: &StoreRequest,
        extension: Option<&mut RawExtension>,
        deadline: Instant,
    ) -> Attempt {
        match self.transport().send(request, extension).await {
            Response::InTime(attempt) => attempt,
            Response::Late(sent, sent_at) => {
                Box::pin(self.await_late(request, sent, sent_at, deadline)).await
            }
        }
    }

    /// Allocates client ids for new sessions. The number doubles each time, so that a busy client
    /// has a reserve for the time that the scheduler is down.
    async fn client_ids(&self) -> std::result::Result<Vec<u64>, String> {
        let count = &self.shared.client_id_count;
        let wanted = count.load(Ordering::Relaxed);
        let ids = self.transport().allocate_ids(wanted).await;
        count.store((wanted * 2).min(CLIENT_IDS_MAX), Ordering::Relaxed);
        // A scheduler that was restored from a backup hands its ids out again. A region would take
        // the writes for retries of the earlier session, and not execute them.
        Ok(ids?.into_iter().map(|id| id.wrapping_add(self.transport().random() >> 1)).collect())
    }
}
