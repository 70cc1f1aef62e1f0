//! A simulated scheduler node: the real [`Leadership`] with a queue of requests. At most one change
//! is being committed. As in the server, look-ups are answered meanwhile, and any other request
//! waits for at most one of the queued reports of each store.

use super::{AdminReply, Requester, SchedulerCall, SchedulerReply, SchedulerRequest};
use crate::request::ClientReply;
use proto::flotillapb::{CheckpointReport, GcRequest, HistoryBreaks, HistoryRequest};
use proto::ids::RegionId;
use proto::metapb;
use proto::pdpb;
use raft::Term;
use raftstore::RegionError;
use raftstore::command::WriteResult;
use raftstore::msg::{NewRegion, SplitRequest};
use scheduler::clock::{Delays, Reading};
use scheduler::core::{Change, Config, RegionInfo, Scheduler, TimestampError};
use scheduler::journal::Page;
use scheduler::leadership::{Decision, Leadership, Refusal, Task};
use std::collections::VecDeque;

/// A request that would wait behind this many others is dropped, and its sender retries.
const QUEUE_MAX: usize = 1024;

/// A reply that is sent when the change it depends on is committed.
#[derive(Clone, Debug)]
pub enum OutgoingReply {
    ToStore(usize, SchedulerReply),
    /// A reply to a client's attempt.
    ToClient(u64, ClientReply),
    ToAdmin(AdminReply),
}

/// The scheduler part of one process.
#[derive(Debug, Default)]
pub struct SchedulerNode {
    /// The leadership is `None` in processes that are not scheduler nodes.
    leadership: Option<Leadership>,
    queue: VecDeque<SchedulerRequest>,
    /// Replies to send when the current change is committed.
    waiting: Vec<OutgoingReply>,
}

/// The result of processing the next request.
pub enum Step {
    /// No request is waiting, or a change is being committed.
    Idle,
    /// Send these replies, provided the node still leads in this term.
    Reply(Term, Vec<OutgoingReply>),
    /// Execute this task first.
    Run(Task),
}

impl SchedulerNode {
    /// Starts the process.
    pub fn start(&mut self, config: Config, fresh_cluster_id: u64, delays: Delays) {
        let mut leadership = Leadership::new(config, fresh_cluster_id);
        leadership.set_clock_delays(delays);
        *self = SchedulerNode { leadership: Some(leadership), ..SchedulerNode::default() };
    }

    /// Takes a reading of the clocks; returns the time for the next step.
    pub fn read_clock(&mut self, reading: Reading) -> u64 {
        self.leadership.as_mut().map_or(reading.wall_ms, |own| own.read_clock(reading).0)
    }

    /// The time at a reading, without taking it.
    pub fn time_ms(&self, reading: Reading) -> u64 {
        self.leadership.as_ref().map_or(reading.wall_ms, |own| own.time_ms(reading))
    }

    /// The time that a leader tells the other nodes.
    pub fn cluster_time_ms(&self) -> Option<u64> {
        self.leadership.as_ref()?.cluster_time_ms()
    }

    pub fn observe_cluster_time(&mut self, time_ms: u64) {
        if let Some(leadership) = &mut self.leadership {
            leadership.observe_cluster_time(time_ms);
        }
    }

    /// Drops all requests and replies, when the node loses the leadership.
    fn clear(&mut self) {
        self.queue.clear();
        self.waiting.clear();
    }

    /// Reports the term in which the node leads its region, if it does.
    pub fn observe(&mut self, leading: Option<Term>) -> Option<Task> {
        let serving = self.serving();
        let task = self.leadership.as_mut()?.observe(leading);
        if serving.is_some() && self.serving() != serving {
            self.clear();
        }
        task
    }

    pub fn observe_leader(&mut self, term: Term) {
        if let Some(leadership) = &mut self.leadership {
            leadership.observe_leader(term);
        }
    }

    /// The term in which the node serves as leader.
    pub fn serving(&self) -> Option<Term> {
        self.leadership.as_ref()?.serving()
    }

    /// The node's scheduler and its term, if it serves.
    pub fn core(&self) -> Option<(Term, &Scheduler)> {
        Some((self.serving()?, self.leadership.as_ref()?.core()?))
    }

    /// The breaks in history, if the node serves timestamps.
    pub fn breaks(&self) -> Option<&HistoryBreaks> {
        self.leadership.as_ref()?.breaks()
    }

    /// Applies a region heartbeat without persisting it, to test the checks that read the
    /// scheduler's state.
    #[cfg(test)]
    pub fn apply_heartbeat(&mut self, report: RegionInfo, now_ms: u64) {
        let leadership = self.leadership.as_mut().expect("it lives");
        let told = leadership.with_core(|core| core.region_heartbeat(report, now_ms).map(drop));
        told.expect("it serves").1.expect("a report that can be believed");
    }

    /// Takes the first page of the records, read with a read permit of `term`.
    pub fn loaded(&mut self, term: Term, page: Page, now_ms: u64) -> Option<Task> {
        let loaded = self.leadership.as_mut()?.loaded(term, page, now_ms);
        loaded.expect("the records are a scheduler's own")
    }

    /// The term and the first region of the next page, while the node serves only timestamps.
    pub fn missing_regions(&self) -> Option<(Term, RegionId)> {
        self.leadership.as_ref()?.missing_regions()
    }

    pub fn regions_loaded(&mut self, asked: (Term, RegionId), page: Page, now_ms: u64) {
        if let Some(leadership) = &mut self.leadership {
            leadership.regions_loaded(asked, page, now_ms);
        }
    }

    /// The read permit was refused.
    pub fn not_loaded(&mut self, term: Term) {
        if let Some(leadership) = &mut self.leadership {
            leadership.not_loaded(term);
        }
    }

    /// Adds a request to the queue.
    pub fn enqueue(&mut self, request: SchedulerRequest) {
        let index = if request.call.is_report() { self.queue.len() } else { self.backlog_start() };
        if index < QUEUE_MAX {
            self.queue.insert(index, request);
        }
    }

    /// The position of the first report that waits for another one of its store. The server reads
    /// a store's next report from its stream only when the last one is done.
    fn backlog_start(&self) -> usize {
        let mut senders = Vec::new();
        for (index, request) in self.queue.iter().enumerate() {
            if request.call.is_report() {
                if senders.contains(&request.from) {
                    return index;
                }
                senders.push(request.from);
            }
        }
        self.queue.len()
    }

    /// Takes the outcome of a commit; returns the replies that may be sent now.
    pub fn committed(
        &mut self,
        term: Term,
        outcome: &Result<WriteResult, RegionError>,
        now_ms: u64,
    ) -> Vec<OutgoingReply> {
        let Some(leadership) = &mut self.leadership else { return Vec::new() };
        if leadership.committed(term, outcome, now_ms) {
            return std::mem::take(&mut self.waiting);
        }
        if leadership.serving().is_none() {
            self.clear();
        }
        Vec::new()
    }

    /// Processes the next request.
    pub fn next_step(&mut self, now_ms: u64) -> Step {
        if self.missing_regions().is_some() {
            return self.next_timestamps(now_ms).unwrap_or(Step::Idle);
        }
        let Some(leadership) = &mut self.leadership else { return Step::Idle };
        let Some(request) = self.queue.front().cloned() else { return Step::Idle };
        let is_repeated =
            matches!(request.call, SchedulerCall::Timestamps(_) | SchedulerCall::Checkpoint(_));
        let time = leadership.time_for_stores();
        let decision = match request.call.is_early() {
            true => leadership.decide_early(|core| Ok(decide(core, request, now_ms, time))),
            false => leadership.decide(|core| Ok(decide(core, request, now_ms, time))),
        };
        match decision {
            // The request times out.
            Err(Refusal::AwaitsStores) => {
                self.queue.pop_front();
                leadership.serving().map_or(Step::Idle, |term| Step::Reply(term, Vec::new()))
            }
            Err(Refusal::Busy) => self.next_lookup(now_ms).unwrap_or(Step::Idle),
            Err(Refusal::NotServing(_) | Refusal::Core(_)) => Step::Idle,
            Ok(Decision { term, task, answer }) => {
                // A request for timestamps that finds the window used up stays in the queue until
                // there is a new one; a checkpoint, until it is merged.
                if !(is_repeated && task.is_some()) {
                    self.queue.pop_front();
                }
                match task {
                    None => Step::Reply(term, answer),
                    Some(task) => {
                        self.waiting = answer;
                        Step::Run(task)
                    }
                }
            }
        }
    }

    /// Serves the first look-up from the committed records, while a change is being committed.
    fn next_lookup(&mut self, now_ms: u64) -> Option<Step> {
        let leadership = self.leadership.as_mut()?;
        let index = self.queue.iter().position(|request| request.call.is_lookup())?;
        let request = self.queue.remove(index)?;
        let time = leadership.time_for_stores();
        let (term, (_, replies)) =
            leadership.with_core(|core| decide(core, request, now_ms, time)).ok()?;
        Some(Step::Reply(term, replies))
    }

    /// Serves the first request for timestamps. The others wait until all regions are loaded.
    fn next_timestamps(&mut self, now_ms: u64) -> Option<Step> {
        let leadership = self.leadership.as_mut()?;
        let (index, count) = self.queue.iter().enumerate().find_map(|(index, request)| {
            let SchedulerCall::Timestamps(count) = request.call else { return None };
            Some((index, count))
        })?;
        match leadership.timestamp(count, now_ms).ok()? {
            (term, Ok(last)) => {
                let from = self.queue.remove(index)?.from;
                Some(Step::Reply(term, to_client(from, ClientReply::Timestamps(last.get(), count))))
            }
            (_, Err(TimestampError::WindowUsedUp)) => {
                leadership.extend_timestamps(now_ms).ok()?.task.map(Step::Run)
            }
            (_, Err(_)) => None,
        }
    }
}

fn instruction(response: pdpb::RegionHeartbeatResponse) -> OutgoingReply {
    let store = response.target_peer.map_or(0, |peer| peer.store_id);
    OutgoingReply::ToStore(
        crate::layout::store_index(store),
        SchedulerReply::Instruction(Box::new(response)),
    )
}

fn decide(
    core: &mut Scheduler,
    request: SchedulerRequest,
    now_ms: u64,
    time: pdpb::ClusterTime,
) -> (Change, Vec<OutgoingReply>) {
    let nothing = || (Change::default(), Vec::new());
    let SchedulerRequest { from, call } = request;
    match call {
        SchedulerCall::RegionHeartbeat(report) => {
            let info = RegionInfo::from(report.heartbeat.unwrap_or_default());
            match core.region_heartbeat(info.with_work(report.work), now_ms) {
                Ok((change, told)) => (change, told.into_iter().map(instruction).collect()),
                Err(_) => nothing(),
            }
        }
        SchedulerCall::StoreHeartbeat(stats, sent) => {
            match (core.store_heartbeat(*stats, now_ms), from) {
                (Ok(_), Requester::Store(place)) => {
                    let reply = SchedulerReply::Time(time, sent);
                    (Change::default(), vec![OutgoingReply::ToStore(place, reply)])
                }
                _ => nothing(),
            }
        }
        SchedulerCall::PutStore(store) => match (core.put_store(store, now_ms), from) {
            (Ok(change), Requester::Store(place)) => {
                (change, vec![OutgoingReply::ToStore(place, SchedulerReply::Registered)])
            }
            (Ok(change), _) => (change, Vec::new()),
            (Err(_), _) => nothing(),
        },
        SchedulerCall::Checkpoint(report) => exchange_checkpoint(core, *report, now_ms),
        SchedulerCall::Admin(call) => {
            let (change, reply) = call.decide(core, now_ms);
            (change, vec![OutgoingReply::ToAdmin(reply)])
        }
        SchedulerCall::AskSplit(request) => ask_split(core, from, request),
        SchedulerCall::ReportSplit(regions) => {
            (core.report_split(regions).unwrap_or_default(), Vec::new())
        }
        SchedulerCall::RegionOwner(asked, key) => {
            let holder = core.region_by_key(&key).map(|info| info.meta.clone());
            let (Some(holder), Requester::Store(place)) = (holder, from) else { return nothing() };
            (
                Change::default(),
                vec![OutgoingReply::ToStore(place, SchedulerReply::RegionOwner(asked, holder))],
            )
        }
        SchedulerCall::FindRegion(key, view) => {
            let found = core.lookup(view).by_key(&key);
            let found = found.map(|info| (info.meta, info.leader));
            (Change::default(), to_client(from, ClientReply::Located(found.map(Box::new))))
        }
        SchedulerCall::FindPreviousRegion(end, view) => {
            let found = core.lookup(view).scan(b"", &end, usize::MAX).pop();
            let found = found.map(|info| (info.meta, info.leader));
            (Change::default(), to_client(from, ClientReply::Located(found.map(Box::new))))
        }
        SchedulerCall::Ids(count) => {
            let (change, ids) = core.alloc_ids(count);
            (change, to_client(from, ClientReply::Ids(ids.start)))
        }
        SchedulerCall::Timestamps(count) => timestamps(core, from, count, now_ms),
        SchedulerCall::Gc(request) => gc(core, from, &request, now_ms),
        SchedulerCall::History(request) => history(core, from, &request, now_ms),
        SchedulerCall::AddOperator(request) => without_reply(core.add_operator(*request, now_ms)),
        SchedulerCall::ChangeStore(request) => without_reply(core.change_store(request, now_ms)),
        SchedulerCall::Tick => {
            let (change, told) = core.tick(now_ms);
            (change, told.into_iter().map(instruction).collect())
        }
        SchedulerCall::Maintain => (core.maintain(now_ms).unwrap_or_default(), Vec::new()),
    }
}

fn without_reply<R, E>(decided: Result<(Change, R), E>) -> (Change, Vec<OutgoingReply>) {
    (decided.map_or_else(|_| Change::default(), |(change, _)| change), Vec::new())
}

fn exchange_checkpoint(
    core: &mut Scheduler,
    report: CheckpointReport,
    now_ms: u64,
) -> (Change, Vec<OutgoingReply>) {
    let store = crate::layout::store_index(report.store_id);
    let (change, _) = core.merge_checkpoint(report, now_ms).expect("a valid report");
    let reply = change.is_empty().then(|| SchedulerReply::Checkpoint(Box::new(core.checkpoint())));
    (change, reply.map(|reply| OutgoingReply::ToStore(store, reply)).into_iter().collect())
}

fn to_client(from: Requester, answer: ClientReply) -> Vec<OutgoingReply> {
    match from {
        Requester::Client(attempt) => vec![OutgoingReply::ToClient(attempt, answer)],
        Requester::Store(_) | Requester::Internal => Vec::new(),
    }
}

fn timestamps(
    core: &mut Scheduler,
    from: Requester,
    count: u32,
    now_ms: u64,
) -> (Change, Vec<OutgoingReply>) {
    match core.timestamp(count, now_ms) {
        Ok(last) => {
            (Change::default(), to_client(from, ClientReply::Timestamps(last.get(), count)))
        }
        Err(TimestampError::WindowUsedUp) => {
            (core.extend_timestamps(now_ms).unwrap_or_default(), Vec::new())
        }
        Err(
            TimestampError::Invalid(_) | TimestampError::AwaitsStores | TimestampError::AwaitsClock,
        ) => (Change::default(), Vec::new()),
    }
}

fn gc(
    core: &mut Scheduler,
    from: Requester,
    request: &GcRequest,
    now_ms: u64,
) -> (Change, Vec<OutgoingReply>) {
    let (change, answer) = match core.gc(request, now_ms) {
        Ok((change, state)) => (change, Ok(state)),
        Err(refusal) => (Change::default(), Err(admin::Error::from_refusal(refusal))),
    };
    if let (Requester::Store(store), Ok(state)) = (from, &answer) {
        let reply = SchedulerReply::FollowedPrefixes(state.followed_prefixes.clone());
        return (change, vec![OutgoingReply::ToStore(store, reply)]);
    }
    (change, to_client(from, ClientReply::Gc(Box::new(answer))))
}

fn history(
    core: &mut Scheduler,
    from: Requester,
    request: &HistoryRequest,
    now_ms: u64,
) -> (Change, Vec<OutgoingReply>) {
    let (change, answer) = match core.history(request, now_ms) {
        Ok((change, records)) => (change, Ok(records)),
        Err(refusal) => (Change::default(), Err(admin::Error::from_refusal(refusal))),
    };
    (change, to_client(from, ClientReply::History(Box::new(answer))))
}

fn ask_split(
    core: &mut Scheduler,
    from: Requester,
    request: SplitRequest,
) -> (Change, Vec<OutgoingReply>) {
    let region: &metapb::Region = &request.region;
    let Requester::Store(place) = from else { return (Change::default(), Vec::new()) };
    let (change, ids) = match core.ask_split(region, request.keys.len() as u32) {
        Ok((change, splits)) => {
            let new = |split: pdpb::SplitId| NewRegion {
                region: split.new_region_id.into(),
                peers: split.new_peer_ids.into_iter().map(Into::into).collect(),
            };
            (change, Ok(splits.into_iter().map(new).collect()))
        }
        Err(error) => (Change::default(), Err(error.to_string())),
    };
    (change, vec![OutgoingReply::ToStore(place, SchedulerReply::SplitIds(request, ids))])
}
