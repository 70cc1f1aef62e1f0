//! Connects the raw clients with the event queue: the requests of their libraries become messages
//! and timers, and their results go back. The client library decides on routes, sessions,
//! retries and time limits.

use super::Cluster;
use super::call_state::{Awaited, CallOptions, Notice, OpenCall, Waiter};
use super::call_wire::{attempt_result, request_kind};
use super::connections::CHECK_INTERVAL;
use crate::call::{Call, Outcome};
use crate::config::ReadMode;
use crate::event::{Event, StoreEvent};
use crate::failure::Failure;
use crate::layout::store_index;
use crate::library::{IoEvent, IoRequest, NO_SCHEDULER, RequestId};
use crate::request::{ClientReply, ClientRequest, RequestKind};
use crate::scheduler::{Requester, SchedulerCall, SchedulerRequest};
use crate::time::Nanos;
use client::core::cache::RegionCache;
use client::core::{Core, RouteKey, Settings, StoreRequest, WriteMode};
use client::scheduler::REQUEST_TIMEOUT;
use client::transport::RegionAndLeader;
use proto::boundary::View;
use raftstore::command::WriteResult;
use raftstore::msg::RequestHeader;

impl Cluster {
    /// Starts a call, which ends with a [`Notice::Done`].
    pub fn submit(&mut self, client: u64, call: Call, options: CallOptions) {
        if self.calls.rng.chance(self.calls.misrouted_per_mille) {
            self.presume_random_leader(client, call.key());
        }
        self.begin_call(client, call, options);
    }

    pub(super) fn begin_call(&mut self, client: u64, call: Call, options: CallOptions) {
        let invoked = self.recorder.moment();
        let number = self.calls.next_number();
        let now = self.queue.now();
        self.trace.event(now, 0x200, number);
        self.trace.line(now, |line| line.push_str(&format!("c{client} {invoked} calls {call:?}")));
        let mut settings = Settings::default();
        if options.plain {
            settings.write_mode = WriteMode::Plain;
        }
        let deadline = match options.deadline {
            Some(deadline) => self.calls.clock.read(deadline),
            None => self.calls.clock.read(now) + settings.budget,
        };
        let caller = self.calls.client(client);
        let job = caller.process.start(|library| call.clone().run(library, settings, deadline));
        caller.open.insert(job, OpenCall { call, invoked });
        self.calls.open_count += 1;
        self.run_client(client);
    }

    /// Number of unfinished calls.
    pub fn open_calls(&self) -> usize {
        self.calls.open_count
    }

    fn presume_random_leader(&mut self, client: u64, key: &[u8]) {
        let draw = self.calls.rng.below(u32::MAX.into()) as usize;
        self.calls.client(client).process.client.with_core(|core| {
            if let Some(route) = core.regions.locate(key) {
                route.leader = Some(route.region.peers[draw % route.region.peers.len()]);
            }
        });
    }

    /// Runs the calls of a client until they end or wait, and carries out their new requests.
    fn run_client(&mut self, client: u64) {
        let now = self.calls.clock.read(self.now());
        for (job, outcome) in self.calls.client(client).process.run(now) {
            let open = self.calls.client(client).open.remove(&job).expect("each job is a call");
            self.finish(client, open, outcome);
        }
        let caller = self.calls.client(client);
        let requests = caller.process.take_requests();
        if caller.single_attempt && !caller.process.port.is_awaited(RequestId::FIRST) {
            return self.cancel_calls(client, &Outcome::Failed);
        }
        for (id, request) in requests {
            self.send_raw_request(client, id, request);
        }
    }

    fn cancel_calls(&mut self, client: u64, outcome: &Outcome) {
        let caller = self.calls.client(client);
        caller.process.cancel_jobs();
        for open in std::mem::take(&mut caller.open).into_values() {
            self.finish(client, open, outcome.clone());
        }
    }

    fn send_raw_request(&mut self, client: u64, id: Option<RequestId>, request: IoRequest) {
        let attempt = self.calls.next_number();
        let node = self.scheduler_leader();
        let (awaited, timeout) = match request {
            IoRequest::Send(send) => {
                self.send_to_store(attempt, &send, request_kind(send.body.clone(), self.cf));
                (Awaited::Attempt(self.connect(store_index(send.peer.store_id))), CHECK_INTERVAL)
            }
            IoRequest::Locate(RouteKey::At(key)) => {
                let view = self.draw_view(client);
                self.call_scheduler(attempt, node, SchedulerCall::FindRegion(key.clone(), view));
                (Awaited::Region(key), REQUEST_TIMEOUT)
            }
            IoRequest::ClientIds(count) => {
                self.call_scheduler(attempt, node, SchedulerCall::Ids(count.into()));
                (Awaited::ClientIds(count.into()), REQUEST_TIMEOUT)
            }
            IoRequest::Sleep(until) => {
                (Awaited::Time, until.since(self.calls.clock.read(self.now())))
            }
            IoRequest::Locate(RouteKey::Before(_))
            | IoRequest::Timestamp
            | IoRequest::History(_)
            | IoRequest::ChangedRanges(..)
            | IoRequest::AskForChanges(..) => panic!("no raw call needs {request:?}"),
        };
        self.calls.waiting.insert(attempt, Waiter { client, request: id, awaited });
        self.queue.after(self.calls.clock.virtual_span(timeout), Event::AttemptTimeout { attempt });
    }

    fn draw_view(&mut self, client: u64) -> View {
        // A batch needs all its regions in the cache at once, where regions of different views
        // would displace each other again and again.
        let has_batch = self.calls.client(client).open.values().any(|open| {
            matches!(
                open.call,
                Call::PutMany { .. } | Call::DeleteMany { .. } | Call::DeleteRange { .. }
            )
        });
        let is_rounded = !has_batch && gets_both_views(client) && self.calls.rng.chance(500);
        if is_rounded { View::Rounded } else { View::Exact }
    }

    /// Clients turn to the node that was named as the leader, or else to the next one.
    pub(crate) fn try_next_scheduler(&mut self, hint: Option<usize>) {
        let nodes = self.scheduler_nodes();
        let next = (self.calls.scheduler_leader + 1) % nodes.len().max(1);
        self.calls.scheduler_leader = hint.map_or(next, |hint| hint - nodes.start);
    }

    /// The scheduler node that clients send to.
    pub(super) fn scheduler_leader(&self) -> usize {
        let nodes = self.scheduler_nodes();
        nodes.start + self.calls.scheduler_leader % nodes.len().max(1)
    }

    /// Sends a client's request to a scheduler node.
    pub(super) fn call_scheduler(&mut self, attempt: u64, node: usize, call: SchedulerCall) {
        if let SchedulerCall::Timestamps(_) = call {
            self.forward_to_scheduler(attempt);
        }
        let delay = self.client_delay();
        let request = Box::new(SchedulerRequest { from: Requester::Client(attempt), call });
        let event = StoreEvent::SchedulerRequest(request);
        self.queue.after(delay, Event::Store { store: node, incarnation: None, event });
    }

    pub(super) fn send_to_store(&mut self, attempt: u64, send: &StoreRequest, what: RequestKind) {
        let lease = match self.calls.read_mode {
            ReadMode::Lease | ReadMode::ReadIndex => true,
            ReadMode::Mixed => self.calls.rng.chance(500),
        };
        let mut header = RequestHeader::new(send.region, send.epoch);
        header.store = Some(send.peer.store_id.into());
        if let RequestKind::Scan(start, end) = &what {
            header = header.with_raw_ranges([(start, end)]);
        } else if let RequestKind::RawChanges(request) = &what {
            header = header.with_raw_ranges([(&request.start, &request.end)]);
        }
        if self.calls.rng.chance(500) {
            header.peer = Some(send.peer.id.into());
        }
        let store = store_index(send.peer.store_id);
        self.trace.line(self.queue.now(), |line| {
            line.push_str(&format!("attempt {attempt} → s{}  r{}", store + 1, send.region.get()));
        });
        let delay = self.client_delay();
        let position = self.forward(attempt, store, &mut header);
        let event =
            StoreEvent::ClientRequest(ClientRequest { attempt, header, lease, position, what });
        self.queue.after(delay, Event::Store { store, incarnation: None, event });
    }

    /// Delay of a message between a client and a server: short, with a rare long tail.
    pub(super) fn client_delay(&mut self) -> Nanos {
        let config = self.network.config();
        let mut delay = self.calls.rng.span(Nanos::micros(30), Nanos::micros(300));
        if self.calls.rng.chance(config.tail_per_mille) {
            delay += self.calls.rng.span(Nanos::ZERO, config.tail_max);
        }
        delay
    }

    pub(super) fn reply_to(&mut self, attempt: u64, answer: ClientReply) {
        let delay = self.client_delay();
        self.queue.after(delay, Event::ClientReply { attempt, answer });
    }

    pub(super) fn on_client_reply(
        &mut self,
        attempt: u64,
        answer: ClientReply,
    ) -> Result<(), Failure> {
        if let Some((scripted_request, slot)) = &mut self.scripted_request
            && *scripted_request == attempt
        {
            *slot = Some(answer);
            return Ok(());
        }
        if self.pending_peers.contains_key(&attempt) {
            self.on_ids(attempt, &answer);
            return Ok(());
        }
        if self.calls.timestamps.contains_key(&attempt) {
            return self.on_timestamps(attempt, &answer);
        }
        if self.on_txn_reply(attempt, &answer)? {
            return Ok(());
        }
        self.resume_call(attempt, Some(answer));
        Ok(())
    }

    pub(super) fn on_attempt_timeout(&mut self, attempt: u64) -> Result<(), Failure> {
        if self.on_txn_timeout(attempt)? || self.keeps_waiting(attempt) {
            return Ok(());
        }
        self.calls.timestamps.remove(&attempt);
        self.pending_peers.remove(&attempt);
        self.resume_call(attempt, None);
        Ok(())
    }

    /// Gives the client that waits for `attempt` its reply, or `None` at the end of its time.
    fn resume_call(&mut self, attempt: u64, reply: Option<ClientReply>) {
        let Some(waiter) = self.calls.waiting.remove(&attempt) else { return };
        if !self.calls.is_awaited(&waiter) {
            // This only removes the abandoned request from the port.
            return self.calls.client(waiter.client).process.deliver(waiter.request, IoEvent::Time);
        }
        let now = self.now();
        self.trace.event(now, 0x201, attempt);
        self.trace.line(now, |line| {
            let Waiter { client, awaited, .. } = &waiter;
            line.push_str(&format!("c{client} {awaited:?} {attempt} ends with {reply:?}"));
        });
        match self.raw_event(&waiter, reply) {
            Ok(event) => {
                self.calls.client(waiter.client).process.deliver(waiter.request, event);
                self.run_client(waiter.client);
            }
            Err(refusal) => self.cancel_calls(waiter.client, &Outcome::Refused(refusal)),
        }
    }

    fn raw_event(
        &mut self,
        waiter: &Waiter,
        reply: Option<ClientReply>,
    ) -> Result<IoEvent, WriteResult> {
        Ok(match (&waiter.awaited, reply) {
            (Awaited::Time, _) => IoEvent::Time,
            (Awaited::Attempt(_), reply) => IoEvent::Attempt(attempt_result(reply)?),
            (Awaited::Region(key), Some(ClientReply::Located(found))) => {
                let found = found.map(|found| *found);
                if gets_both_views(waiter.client) {
                    let library = &self.calls.client(waiter.client).process.client;
                    library.with_core(|core| forget_other_view(core, key, &found));
                }
                IoEvent::Region(Ok(found))
            }
            (Awaited::Region(_), reply) => IoEvent::Region(Err(self.on_scheduler_failure(reply))),
            (Awaited::ClientIds(count), Some(ClientReply::Ids(first))) => {
                IoEvent::ClientIds(Ok((first..first + count).collect()))
            }
            (Awaited::ClientIds(_), reply) => {
                IoEvent::ClientIds(Err(self.on_scheduler_failure(reply)))
            }
        })
    }

    /// Chooses the node for the next request. Returns the reason that the library is given.
    fn on_scheduler_failure(&mut self, reply: Option<ClientReply>) -> String {
        match reply {
            Some(ClientReply::NotLeading(hint)) => self.try_next_scheduler(hint),
            _ => self.try_next_scheduler(None),
        }
        NO_SCHEDULER.to_owned()
    }

    fn finish(&mut self, client: u64, open: OpenCall, outcome: Outcome) {
        let OpenCall { call, invoked } = open;
        self.calls.open_count -= 1;
        if self.calls.record {
            self.recorder.finish(client, invoked, &call, &outcome, &self.layout.keys);
        }
        let now = self.queue.now();
        self.trace.event(now, 0x203, invoked.0);
        self.trace.line(now, |line| {
            line.push_str(&format!(
                "c{client} {invoked} {} → {outcome:?}  ({call:?})",
                call.name()
            ));
        });
        self.notices.push_back(Notice::Done { client, call, outcome });
    }
}

/// Half of the clients stand for TiKV's raw clients, which the scheduler often mistakes for ones
/// that decode boundaries.
fn gets_both_views(client: u64) -> bool {
    client % 2 == 1
}

/// A cached region of the other view may overlap the one that was found, and have the higher
/// version. Like client-go, the client then uses the scheduler's answer all the same.
fn forget_other_view(core: &mut Core, key: &[u8], found: &Option<RegionAndLeader>) {
    let Some((region, _)) = found else { return };
    core.update_regions(found.clone());
    if core.regions.locate(key).is_none_or(|route| route.region.id != region.id) {
        core.regions = RegionCache::default();
    }
}
