//! Calls of the raw clients: routing, timeouts and retries. [`super::outcome`] decides what follows
//! from a reply.
//!
//! Each client routes by the region cache of the real client library. Errors from stores and
//! queries to the scheduler update it.

use super::Cluster;
use super::call_state::{CallOptions, Notice, OpenCall, Target};
use super::outcome::{Next, after_no_reply, handle_reply};
use crate::call::{Call, Outcome};
use crate::config::ReadMode;
use crate::event::{Event, StoreEvent};
use crate::failure::Failure;
use crate::layout::{store_id, store_index};
use crate::request::{ClientReply, ClientRequest, RequestKind};
use crate::scheduler::{Requester, SchedulerCall, SchedulerRequest};
use crate::time::Nanos;
use bytes::Bytes;
use proto::boundary::View;
use proto::ids::RegionId;
use proto::metapb;
use raftstore::command::{Mutation, Request};
use raftstore::keys::RawCf;
use raftstore::msg::RequestHeader;

impl Cluster {
    /// Starts a call, which ends with a [`Notice::Done`].
    pub fn submit(&mut self, client: u64, call: Call, options: CallOptions) {
        let invoked = self.recorder.moment();
        let number = self.calls.next_number();
        let cursor = call.key().clone();
        let now = self.queue.now();
        self.trace.event(now, 0x200, number);
        self.trace.line(now, |line| line.push_str(&format!("c{client} {invoked} calls {call:?}")));
        let open = OpenCall {
            client,
            call,
            options,
            invoked,
            attempts: 0,
            attempt: None,
            asked: Target::None,
            may_have_applied: false,
            open_session: false,
            cursor,
            pairs: Vec::new(),
        };
        self.calls.open.insert(number, open);
        self.attempt(number);
    }

    /// Sets the time after which an unanswered attempt is abandoned.
    pub fn set_attempt_timeout(&mut self, timeout: Nanos) {
        self.calls.attempt_timeout = timeout;
    }

    /// Number of unfinished calls.
    pub fn open_calls(&self) -> usize {
        self.calls.open.len()
    }

    /// Makes the next attempt of a call: at the cached leader of the key's region, or at the
    /// scheduler if the region is unknown.
    pub(super) fn attempt(&mut self, number: u64) {
        let now = client::core::Instant(self.queue.now().0);
        let calls = &mut self.calls;
        let Some(open) = calls.open.get_mut(&number) else { return };
        open.attempts += 1;
        let cache = calls.caches.entry(open.client).or_default();
        let route = cache.locate(&open.cursor);
        let route = route.and_then(|route| (!route.wants_refresh(now)).then(|| route.clone()));
        match route {
            Some(route) if open.call.fits(&route.region) => {
                self.send_to_store(number, route.region, route.leader);
            }
            Some(_) => {
                // A split has separated the keys of this call.
                let outcome =
                    if open.may_have_applied { Outcome::Unknown } else { Outcome::Failed };
                self.finish(number, outcome);
            }
            None => self.locate(number),
        }
    }

    fn begin_attempt(&mut self, number: u64, asked: Target) -> u64 {
        let attempt = self.calls.next_number();
        if let Some(open) = self.calls.open.get_mut(&number) {
            open.attempt = Some(attempt);
            open.asked = asked;
            self.calls.attempts.insert(attempt, number);
        }
        attempt
    }

    fn locate(&mut self, number: u64) {
        let Some(key) = self.calls.open.get(&number).map(|open| open.cursor.clone()) else {
            return;
        };
        let node = self.scheduler_leader();
        let attempt = self.begin_attempt(number, Target::Scheduler);
        // The scheduler often mistakes a raw client for one that decodes boundaries.
        let view = if attempt.count_ones().is_multiple_of(2) { View::Rounded } else { View::Exact };
        self.call_scheduler(attempt, node, SchedulerCall::FindRegion(key, view));
        self.queue.after(self.calls.attempt_timeout, Event::AttemptTimeout { attempt });
    }

    /// The scheduler node that clients send to.
    pub(super) fn scheduler_leader(&self) -> usize {
        let nodes = self.scheduler_nodes();
        nodes.start + self.calls.scheduler_leader % nodes.len().max(1)
    }

    /// Sends a client's request to a scheduler node.
    pub(super) fn call_scheduler(&mut self, attempt: u64, node: usize, call: SchedulerCall) {
        let delay = self.client_delay();
        let request = Box::new(SchedulerRequest { from: Requester::Client(attempt), call });
        let event = StoreEvent::SchedulerRequest(request);
        self.queue.after(delay, Event::Store { store: node, incarnation: None, event });
    }

    fn send_to_store(&mut self, number: u64, region: metapb::Region, leader: Option<metapb::Peer>) {
        let calls = &mut self.calls;
        let Some(open) = calls.open.get_mut(&number) else { return };
        // Some attempts go to a member that may not lead.
        let leader = leader.filter(|_| !calls.rng.chance(calls.misrouted_per_mille));
        let peer = leader.unwrap_or_else(|| *calls.rng.pick(&region.peers));
        let store = store_index(peer.store_id);
        let lease = match calls.read_mode {
            ReadMode::Lease => true,
            ReadMode::ReadIndex => false,
            ReadMode::Mixed => calls.rng.chance(500),
        };
        let what = request_kind(open, self.cf, &region);
        let is_plain_put = matches!(open.call, Call::Put { session: None, .. });
        let mut header =
            RequestHeader::new(RegionId::from(region.id), region.region_epoch.unwrap_or_default());
        header.store = Some(store_id(store));
        if let Call::Scan { end, .. } = &open.call {
            header = header.with_raw_ranges([(&open.cursor, end)]);
        }
        if calls.rng.chance(500) {
            header.peer = Some(peer.id.into());
        }
        let attempt = self.begin_attempt(number, Target::Store(store, region));
        let delay = self.client_delay();
        let event =
            StoreEvent::ClientRequest(ClientRequest { attempt, header, lease, position: 0, what });
        self.queue.after(delay, Event::Store { store, incarnation: None, event });
        let timeout =
            match is_plain_put && self.calls.short_put_timeouts && self.calls.rng.chance(700) {
                true => Nanos(self.config.election_timeout().0 / 8),
                false => self.calls.attempt_timeout,
            };
        self.queue.after(timeout, Event::AttemptTimeout { attempt });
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
        let Some(number) = self.calls.attempts.remove(&attempt) else { return Ok(()) };
        let Some(open) = self.calls.open.get_mut(&number) else { return Ok(()) };
        open.attempt = None;
        let (now, client) = (self.queue.now(), open.client);
        self.trace.event(now, 0x201, attempt);
        if matches!(
            answer,
            ClientReply::Error(_) | ClientReply::Located(_) | ClientReply::Unreachable
        ) {
            let asked = &open.asked;
            self.trace.line(now, |line| {
                line.push_str(&format!("c{client} attempt of {number}: {answer:?} from {asked:?}"));
            });
        }
        let cache = self.calls.caches.entry(open.client).or_default();
        let next = handle_reply(open, cache, answer);
        self.continue_call(number, next);
        Ok(())
    }

    pub(super) fn on_attempt_timeout(&mut self, attempt: u64) -> Result<(), Failure> {
        if self.on_txn_timeout(attempt)? {
            return Ok(());
        }
        self.calls.timestamps.remove(&attempt);
        self.pending_peers.remove(&attempt);
        let Some(number) = self.calls.attempts.remove(&attempt) else { return Ok(()) };
        let Some(open) = self.calls.open.get_mut(&number) else { return Ok(()) };
        open.attempt = None;
        self.trace.event(self.queue.now(), 0x202, attempt);
        let cache = self.calls.caches.entry(open.client).or_default();
        let next = after_no_reply(open, cache);
        self.continue_call(number, next);
        Ok(())
    }

    fn continue_call(&mut self, number: u64, next: Next) {
        let now = self.queue.now();
        let Some(open) = self.calls.open.get(&number) else { return };
        let soon = match next {
            Next::Finish(outcome) => return self.finish(number, outcome),
            Next::RetryNow => true,
            Next::RetryLater => false,
            Next::OtherScheduler(hint) => {
                let nodes = self.scheduler_nodes();
                let next = (self.calls.scheduler_leader + 1) % nodes.len().max(1);
                self.calls.scheduler_leader = hint.map_or(next, |hint| hint - nodes.start);
                false
            }
        };
        let late = open.options.deadline.is_some_and(|deadline| deadline <= now);
        if late && open.attempts >= open.options.attempts_min {
            let unknown = open.may_have_applied && !open.call.is_read();
            return self.finish(number, if unknown { Outcome::Unknown } else { Outcome::Failed });
        }
        let tick = self.config.tick;
        let delay = match soon {
            true => Nanos::micros(1),
            false => self.calls.rng.span(Nanos(tick.0 / 4), tick.times(2)),
        };
        self.queue.after(delay, Event::Retry { call: number });
    }

    pub(super) fn finish(&mut self, number: u64, outcome: Outcome) {
        let Some(open) = self.calls.open.remove(&number) else { return };
        if let Some(attempt) = open.attempt {
            self.calls.attempts.remove(&attempt);
        }
        let OpenCall { client, call, invoked, .. } = open;
        if self.calls.record {
            self.recorder.finish(client, invoked, &call, &outcome, &self.layout.keys);
        }
        let now = self.queue.now();
        self.trace.event(now, 0x203, number);
        self.trace.line(now, |line| {
            line.push_str(&format!(
                "c{client} {invoked} {} → {outcome:?}  ({call:?})",
                call.name()
            ));
        });
        self.notices.push_back(Notice::Done { client, call, outcome });
    }
}

fn request_kind(open: &OpenCall, raw_cf: RawCf, region: &metapb::Region) -> RequestKind {
    let write_all = |mutations, session| RequestKind::Write(Request::Mutate { mutations, session });
    let write = |mutation, session| write_all(vec![mutation], session);
    if let (true, Some(session)) = (open.open_session, open.call.session()) {
        return RequestKind::Write(Request::OpenSession { client: session.client });
    }
    let stop = |end: Bytes| {
        let cut = !region.end_key.is_empty() && (end.is_empty() || region.end_key < end);
        if cut { region.end_key.clone() } else { end }
    };
    let cf = raw_cf.into();
    match open.call.clone() {
        Call::Put { key, value, session } => write(Mutation::Put { cf, key, value }, session),
        Call::PutMany { pairs } => {
            let puts = pairs.into_iter().map(|(key, value)| Mutation::Put { cf, key, value });
            write_all(puts.collect(), None)
        }
        Call::Delete { key } => write(Mutation::Delete { cf, key }, None),
        Call::DeleteMany { keys } => {
            write_all(keys.into_iter().map(|key| Mutation::Delete { cf, key }).collect(), None)
        }
        Call::DeleteRange { end, .. } => {
            write(Mutation::DeleteRange { cf, start: open.cursor.clone(), end: stop(end) }, None)
        }
        Call::Append { key, value, session } => write(
            Mutation::Append { cf: raw_cf, key, value, now: Default::default() },
            Some(session),
        ),
        Call::Get { key } => RequestKind::Get(key),
        Call::Scan { end, .. } => RequestKind::Scan(open.cursor.clone(), stop(end)),
    }
}
