//! The writer's end of a channel: executes the calls of a forwarding gateway, and pushes records to
//! it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::{AbortHandle, BoxFuture, abortable, poll_immediate};
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use security::{Rights, Role};
use tokio::sync::mpsc;

use crate::api::link::call_response::Outcome;
use crate::api::link::to_writer::Kind;
use crate::api::link::{Call, CallResponse, FromWriter, Hello, Standing, ToWriter, call};
use crate::core::error::{Error, Result, require};
use crate::core::gateway::Gateway;
use crate::core::identity::Identity;
use crate::core::link::{PUSH_WEIGHT_MAX, wire};
use crate::core::state::meter::{CallMemory, ResultMemory};
use crate::core::state::record::Head;
use crate::core::write::queue::IfReplaced;

/// A writer that has not reached the log for this long tells its forwarding gateways to try by
/// themselves.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// This many requests are taken before the responses have their turn.
const REQUESTS_AT_ONCE: usize = 1024;

impl Gateway {
    /// Asks the forwarding gateways to go on without this gateway, and waits until they have their
    /// responses.
    pub async fn release_followers(&self) {
        self.tail.links.is_leaving.store(true, Relaxed);
        self.tail.links.incoming.wait_until(|channels| *channels == 0).await;
    }

    /// The request with which another gateway is asked to become the writer.
    pub async fn handover(&self) -> Result<Hello> {
        Ok(self.tail.hello_to(self.sync().await?.writer, false))
    }

    /// Fails unless the request is the [`Gateway::handover`] of another gateway.
    pub async fn check_handover(&self, rights: &Rights, request: &Hello) -> Result {
        self.require_rights_of_gateway(rights)?;
        require(*request == self.handover().await?, Error::NotWriter)
    }

    fn require_rights_of_gateway(&self, rights: &Rights) -> Result {
        let may_write_all = !rights.read_only && rights.covers_key(&self.tail.store.prefix());
        require(may_write_all, Error::PermissionDenied)
    }

    fn standing(&self) -> Standing {
        if self.tail.links.is_leaving.load(Relaxed) {
            Standing::Leaving
        } else if self.tail.position().is_err() || self.silence() > SILENCE_MAX {
            Standing::Impaired
        } else {
            Standing::Serving
        }
    }

    async fn execute_call(&self, call: Call) -> Result<Outcome> {
        let rights = Rights { prefix: call.key_prefix, ..Rights::of(Role::Client) };
        let caller = &Identity { rights, login: call.login.unwrap_or_default() };
        let memory: CallMemory = call.result_bytes.map(|bytes| Arc::new(Reserved(bytes)) as _);
        // A forwarding gateway of a later version executes by itself what this one does not know.
        Ok(match call.kind.ok_or(Error::NotWriter)? {
            call::Kind::TimeToLive(request) => {
                Outcome::TimeToLive(Box::pin(self.time_to_live_here(request, caller)).await?)
            }
            call::Kind::Leases(_) => Outcome::Leases(Box::pin(self.leases_here(caller)).await?),
            kind => {
                let request = Arc::new(wire::request_of(kind, &self.tail.limits)?);
                wire::written(self.write_here(request, caller, &memory, IfReplaced::Return).await?)
            }
        })
    }
}

/// The bytes that a forwarding gateway has reserved for a result.
struct Reserved(u64);

impl ResultMemory for Reserved {
    fn try_cover(&self, bytes: usize) -> bool {
        bytes as u64 <= self.0
    }

    fn wait_for(&self, _: usize) -> BoxFuture<'_, ()> {
        unreachable!("only the gateway of the client waits for memory")
    }
}

/// Serves a channel until its requests end. The forwarding gateway has checked the rights of its
/// clients, so its own `rights` must allow it to write all data of the prefix.
pub async fn serve_channel(
    gateway: &Gateway,
    rights: &Rights,
    requests: impl Stream<Item = ToWriter>,
    responses: &mpsc::Sender<FromWriter>,
) -> Result {
    gateway.require_rights_of_gateway(rights)?;
    let mut requests = pin!(requests.ready_chunks(REQUESTS_AT_ONCE));
    let mut new_view = gateway.tail.view.next_change();
    let mut channel = ServedChannel::new(gateway);
    loop {
        tokio::select! {
            biased;
            arrived = requests.next() => match arrived {
                Some(arrived) => arrived.into_iter().try_for_each(|one| channel.on_request(one))?,
                None => return Ok(()),
            },
            Some(response) = channel.calls.next() => channel.on_response(response),
            () = new_view, if channel.pushed.is_some() => {}
        }
        while let Some(response) = poll_immediate(channel.calls.next()).await.flatten() {
            channel.on_response(response);
        }
        new_view = gateway.tail.view.next_change();
        channel.add_records();
        let message = std::mem::take(&mut channel.unsent);
        if message != FromWriter::default() {
            responses.send(message).await.map_err(|_| Error::Stopped)?;
        }
    }
}

struct ServedChannel<'a> {
    gateway: &'a Gateway,
    is_greeted: bool,
    calls: FuturesUnordered<BoxFuture<'a, CallResponse>>,
    cancellations: BTreeMap<u64, AbortHandle>,
    /// The last head of which the forwarding gateway was told, if it wants records.
    pushed: Option<Head>,
    unsent: FromWriter,
}

impl<'a> ServedChannel<'a> {
    fn new(gateway: &'a Gateway) -> ServedChannel<'a> {
        gateway.tail.links.incoming.modify(|channels| *channels += 1);
        ServedChannel {
            gateway,
            is_greeted: false,
            calls: FuturesUnordered::new(),
            cancellations: BTreeMap::new(),
            pushed: None,
            unsent: FromWriter::default(),
        }
    }

    fn on_request(&mut self, request: ToWriter) -> Result {
        let gateway = self.gateway;
        let tail = &gateway.tail;
        match request.kind {
            Some(Kind::Hello(hello)) => {
                let is_meant = hello == tail.hello_to(tail.writer, hello.wants_records);
                require(is_meant, Error::Limit("another gateway has this address".to_owned()))?;
                self.is_greeted = true;
                self.pushed = hello.wants_records.then(|| tail.head());
                self.unsent.has_gap = hello.wants_records;
                self.add_standing();
            }
            _ if !self.is_greeted => {
                return Err(Error::Limit("a channel must begin with a hello".to_owned()));
            }
            Some(Kind::Ping(_)) => self.add_standing(),
            Some(Kind::Call(call)) => {
                let id = call.id;
                let (executing, cancellation) = abortable(gateway.execute_call(call));
                self.cancellations.insert(id, cancellation);
                self.calls.push(Box::pin(async move {
                    let result = executing.await.unwrap_or(Err(Error::Timeout));
                    CallResponse { id, outcome: Some(result.unwrap_or_else(wire::failure)) }
                }));
            }
            Some(Kind::Cancel(id)) => {
                if let Some(cancellation) = self.cancellations.remove(&id) {
                    cancellation.abort();
                }
            }
            None => {}
        }
        Ok(())
    }

    fn on_response(&mut self, response: CallResponse) {
        self.cancellations.remove(&response.id);
        self.unsent.responses.push(response);
    }

    fn add_standing(&mut self) {
        self.unsent.is_appointed = self.gateway.is_appointed();
        self.unsent.set_standing(self.gateway.standing());
    }

    fn add_records(&mut self) {
        let tail = &self.gateway.tail;
        let Some(mut previous) = self.pushed.filter(|pushed| *pushed != tail.head()) else {
            return;
        };
        let view = tail.view();
        self.pushed = Some(view.head);
        if !view.knows(&previous)
            || view.head.log_weight.abs_diff(previous.log_weight) > PUSH_WEIGHT_MAX
        {
            self.unsent.has_gap = true;
            return;
        }
        let start = previous;
        for record in view.records_after(&start) {
            // The first record of a successor tells the forwarding gateway where to go.
            if record.head.writer == tail.writer || previous.writer == tail.writer {
                self.unsent.records.push(wire::pushed(&previous, record));
            }
            previous = record.head;
        }
    }
}

impl Drop for ServedChannel<'_> {
    fn drop(&mut self) {
        self.gateway.tail.links.incoming.modify(|channels| *channels -= 1);
    }
}
