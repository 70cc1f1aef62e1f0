//! Splits requests by region, and runs the parts in parallel. A part whose region has split in the
//! meantime is split again.
//!
//! A [`FanOut`] does not interpret replies. It yields them to its owner, which may add requests at
//! any time. After a failure it starts no further part, and the running ones still end.
//!
//! A large prewrite locks its primary before it sends the other parts. Otherwise, transactions of
//! the same keys would each lock some parts and abort each other. Their rollbacks take so long that
//! the next attempts meet them, and none ever commits.
//!
//! The parts of a contended prewrite run one at a time, [in the order of their
//! keys](FanOut::keep_key_order).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use super::call::CallOutcome;
use crate::client::Client;
use crate::core::route_key::Missing;
use crate::core::split::{halves, rest_of, split};
use crate::core::txn_command::{Answer, Command};
use crate::core::{Instant, Reply, Request};
use crate::error::{Error, Result};
use crate::transport::RawExtension;

/// Most parts in flight, unless the owner sets another limit.
const PARTS_MAX: usize = 32;
/// A prewrite of more parts locks its primary first, which costs it one more round trip.
const PARTS_BESIDE_PRIMARY_MAX: usize = 16;

/// A part that has ended, or a request whose regions were not found.
#[derive(Debug)]
pub(crate) struct Part {
    /// The request as it was sent.
    pub(crate) request: Request,
    pub(crate) reply: Result<Reply>,
    /// The extension, with what the response has left there.
    pub(crate) extension: Option<RawExtension>,
    pub(crate) time: Duration,
}

impl Part {
    /// The command of a transaction, and its answer.
    pub(crate) fn into_command(self) -> (Command, Result<Answer>) {
        let Request::Txn(command) = self.request else { panic!("the owner has pushed commands") };
        (*command, self.reply.and_then(Reply::into_answer))
    }
}

/// What a running future returns.
enum Ended {
    Call { request: Request, outcome: CallOutcome, extension: Option<RawExtension>, began: Instant },
    LookUp { request: Request, outcome: Result<()>, began: Instant },
}

/// Requests that are being carried out.
pub(crate) struct FanOut {
    client: Client,
    /// Without one, each part has the client's whole budget.
    deadline: Option<Instant>,
    pub(crate) parts_max: usize,
    /// Each part gets a copy.
    pub(crate) extension: Option<RawExtension>,
    /// Whether a read of changes goes to all regions of its range. Otherwise a request over a range
    /// goes only to the first, and the owner continues behind it.
    pub(crate) covers_ranges: bool,
    unsplit: Vec<Request>,
    /// The last one starts first.
    waiting: Vec<Request>,
    /// The parts of a large prewrite that wait for the lock of its primary.
    after_primary: Vec<Request>,
    running: FuturesUnordered<BoxFuture<'static, Ended>>,
    is_in_key_order: bool,
    is_looking_up: bool,
    is_stopped: bool,
    is_lost: bool,
    started: usize,
}

impl FanOut {
    pub(crate) fn new(client: &Client, deadline: impl Into<Option<Instant>>) -> FanOut {
        FanOut {
            client: client.clone(),
            deadline: deadline.into(),
            parts_max: PARTS_MAX,
            extension: None,
            covers_ranges: false,
            unsplit: Vec::new(),
            waiting: Vec::new(),
            after_primary: Vec::new(),
            running: FuturesUnordered::new(),
            is_in_key_order: false,
            is_looking_up: false,
            is_stopped: false,
            is_lost: false,
            started: 0,
        }
    }

    /// Adds a request. The last one is split first.
    pub(crate) fn push(&mut self, request: impl Into<Request>) {
        self.unsplit.push(request.into());
    }

    /// Waits until the next part has ended. Returns `None` if none is running or can start.
    /// Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Option<Part> {
        self.next_with(|_, _| {}).await
    }

    /// Like [`FanOut::next`]. `prepare` gets each command before it is sent, with the time that it
    /// has.
    pub(crate) async fn next_with(
        &mut self,
        prepare: impl Fn(&mut Command, Duration),
    ) -> Option<Part> {
        loop {
            while !self.is_stopped && self.running.len() < self.parts_max {
                let Some(part) = self.next_waiting() else { break };
                self.start(part, &prepare);
            }
            let ended = self.running.next().await?;
            if let Some(part) = self.on_end(ended) {
                self.is_stopped |= part.reply.is_err();
                return Some(part);
            }
        }
    }

    /// The next part that can start. It splits requests, or begins a look-up for them.
    fn next_waiting(&mut self) -> Option<Request> {
        while (self.waiting.is_empty() || self.is_in_key_order) && !self.is_looking_up {
            let Some(whole) = self.unsplit.pop() else { break };
            match self.client.with_core(|core| split(&whole, &mut core.regions)) {
                Ok(parts) => {
                    if let ([part], true) = (&parts[..], self.covers_ranges) {
                        self.unsplit.extend(rest_of(whole, part));
                    }
                    self.add_waiting(parts);
                }
                Err(missing) => self.start_look_up(whole, missing),
            }
        }
        // The request that is being looked up may have the lowest key.
        self.waiting.pop_if(|_| !(self.is_in_key_order && self.is_looking_up))
    }

    fn add_waiting(&mut self, parts: Vec<Request>) {
        if self.is_in_key_order {
            self.waiting.extend(parts);
            self.waiting
                .sort_by_cached_key(|part| Reverse(keys_of(part).into_iter().min().cloned()));
        } else {
            self.waiting = parts;
            self.put_primary_first();
        }
    }

    /// From now on, a part starts only when all with lower keys have ended.
    pub(crate) fn keep_key_order(&mut self) {
        self.is_in_key_order = true;
        self.parts_max = 1;
        let withheld = std::mem::take(&mut self.after_primary);
        self.add_waiting(withheld);
    }

    pub(crate) fn is_in_key_order(&self) -> bool {
        self.is_in_key_order
    }

    /// Without the lock of the primary, other clients take the other locks for abandoned ones.
    fn put_primary_first(&mut self) {
        let locks_primary = |part: &Request| matches!(part, Request::Txn(it) if it.locks_primary());
        let Some(at) = self.waiting.iter().position(locks_primary) else { return };
        let last = self.waiting.len() - 1;
        self.waiting.swap(at, last);
        if self.waiting.len() > PARTS_BESIDE_PRIMARY_MAX {
            self.after_primary.extend(self.waiting.drain(..last));
        }
    }

    fn deadline_from(&self, now: Instant) -> Instant {
        self.deadline.unwrap_or_else(|| now + self.client.settings.budget)
    }

    fn start(&mut self, mut request: Request, prepare: impl Fn(&mut Command, Duration)) {
        let mut client = self.client.clone();
        // The outcome of a lost attempt has to be found out, even if the caller has left.
        client.settings.patience.take_if(|_| self.is_lost);
        let began = client.now();
        let deadline = self.deadline_from(began);
        if let Request::Txn(command) = &mut request {
            prepare(command, deadline.since(began));
        }
        let request = Arc::new(request);
        let mut extension = self.extension.clone();
        self.started += 1;
        self.running.push(Box::pin(async move {
            let outcome = client.call(Arc::clone(&request), extension.as_mut(), deadline).await;
            Ended::Call { request: Arc::unwrap_or_clone(request), outcome, extension, began }
        }));
    }

    fn start_look_up(&mut self, request: Request, missing: Missing) {
        let client = self.client.clone();
        let began = client.now();
        let deadline = self.deadline_from(began);
        self.is_looking_up = true;
        self.running.push(Box::pin(async move {
            Ended::LookUp { request, outcome: client.look_up(&missing, deadline).await, began }
        }));
    }

    /// Returns `None` if the request goes on in other parts.
    fn on_end(&mut self, ended: Ended) -> Option<Part> {
        let (request, reply, extension, began) = match ended {
            Ended::LookUp { request, outcome, began } => {
                self.is_looking_up = false;
                (request, outcome.map(|()| None), None, began)
            }
            Ended::Call { request, outcome, extension, began } => {
                self.is_lost |= outcome.is_lost;
                (request, outcome.reply, extension, began)
            }
        };
        let Some(reply) = reply.transpose() else {
            self.unsplit.push(request);
            return None;
        };
        // A store refuses a batched read whose response would be too large.
        if let Err(Error::Refused(_)) = reply
            && let smaller = halves(&request)
            && !smaller.is_empty()
        {
            self.waiting.extend(smaller);
            return None;
        }
        Some(Part { request, reply, extension, time: self.client.now().since(began) })
    }

    /// Starts no further part.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Stops, and waits until no part is running.
    pub(crate) async fn drain(&mut self) {
        self.stop();
        while self.next().await.is_some() {}
    }

    /// Whether a request may still reach its store.
    pub(crate) fn has_running_parts(&self) -> bool {
        !self.running.is_empty()
    }

    /// Releases the parts that have waited for the lock of the primary.
    pub(crate) fn on_primary_locked(&mut self) {
        self.waiting.append(&mut self.after_primary);
    }

    /// The keys that still wait for the lock of the primary, or for those of lower keys. After an
    /// attempt without a response there are none, because that attempt may have had them all.
    pub(crate) fn withheld_keys(&self) -> BTreeSet<&Bytes> {
        let withheld = if self.is_in_key_order { &self.waiting } else { &self.after_primary };
        withheld.iter().filter(|_| !self.is_lost).flat_map(keys_of).collect()
    }

    /// Whether one part of a prewrite has been started, which has the primary.
    pub(crate) fn has_started_only_primary(&self) -> bool {
        self.started == 1 && self.waiting.is_empty()
    }

    /// Whether an attempt of a command that can decide its transaction ever got no response.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }
}

/// The keys of a transaction's command.
fn keys_of(part: &Request) -> Vec<&Bytes> {
    match part {
        Request::Txn(command) => command.keys(),
        _ => Vec::new(),
    }
}

impl Client {
    /// Sends a raw request over a range to the region in which the range begins.
    pub(crate) async fn first_part(
        &self,
        request: Request,
        extension: Option<RawExtension>,
    ) -> Part {
        let mut fan_out = FanOut::new(self, self.deadline());
        fan_out.extension = extension;
        fan_out.push(request);
        fan_out.next().await.expect("a request has a part")
    }
}
