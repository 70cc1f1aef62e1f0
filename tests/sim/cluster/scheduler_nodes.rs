//! Runs the scheduler nodes. The leader decides; its changes are committed in the scheduler's
//! region before the replies are sent.

use super::Cluster;
use crate::coverage::Change;
use crate::event::{Event, StoreEvent};
use crate::invariants::Failure;
use crate::layout::store_index;
use crate::process::StoreReply;
use crate::request::ClientReply;
use crate::scheduler::{
    OutgoingReply, Requester, SCHEDULER_REGION, SchedulerCall, SchedulerReply, SchedulerRequest,
    Step,
};
use crate::time::Nanos;
use proto::version::Version;
use raft::Term;
use raftstore::command::WriteResult;
use raftstore::error::RegionError;
use raftstore::msg::{ReadRequest, StoreMsg, WriteRequest};
use raftstore::{ReadPermit, Reply};
use scheduler::core::Config;
use scheduler::journal;
use scheduler::leadership::Task;

/// The regions in each page of records after the first.
const REGIONS_PER_PAGE: usize = 4;

impl Cluster {
    /// Process numbers of the scheduler nodes.
    pub(super) fn scheduler_nodes(&self) -> std::ops::Range<usize> {
        self.store_count..self.processes.len()
    }

    pub(super) fn is_scheduler_node(&self, place: usize) -> bool {
        place >= self.store_count
    }

    fn scheduler_config(&self, node: usize) -> Config {
        let election_ms = self.config.election_timeout().0 / 1_000_000;
        Config {
            initial_stores: self.config.stores as u32,
            replicas: self.config.replicas as u32,
            store_down_ms: election_ms * 8,
            max_store_down_ms: election_ms * 40,
            version: self.processes[node].version.unwrap_or(Version::CURRENT),
            ..Config::default()
        }
    }

    pub(super) fn start_scheduler_node(&mut self, node: usize) {
        let config = self.scheduler_config(node);
        // Without records, a node creates another cluster.
        let cluster_id = self.store_config.cluster_id + 100;
        let delays = self.clock_delays();
        self.processes[node].scheduler_node.start(config, cluster_id, delays);
        // A node that starts with a wrong clock and hears no store takes timestamps from it.
        self.processes[node].clock_error_until = Nanos::ZERO;
        self.read_scheduler_clock(node);
        self.schedule(node, self.config.tick, StoreEvent::SchedulerTick);
    }

    /// Queues a request at the leader; other nodes redirect the sender.
    pub(super) fn on_scheduler_request(
        &mut self,
        node: usize,
        request: SchedulerRequest,
    ) -> Result<(), Failure> {
        if self.is_foreign(node) && !matches!(request.call, SchedulerCall::Admin(_)) {
            self.deliver_replies(node, redirect(request.from, None));
            return Ok(());
        }
        if self.processes[node].scheduler_node.serving().is_some() {
            self.processes[node].scheduler_node.enqueue(request);
            return self.run_scheduler(node);
        }
        let leader = self.status(node, SCHEDULER_REGION).and_then(|status| {
            let leader = status.raft.leader?;
            let peer = status.region.peers.iter().find(|peer| peer.id == leader.0)?;
            Some(store_index(peer.store_id))
        });
        self.deliver_replies(node, redirect(request.from, leader.filter(|leader| *leader != node)));
        Ok(())
    }

    /// Periodic work of a node: notices changes of leadership and runs timers.
    pub(super) fn scheduler_tick(&mut self, node: usize) -> Result<(), Failure> {
        let election = self.config.election_timeout();
        let pause = self.process_rng.span(Nanos(election.0 / 8), Nanos(election.0 / 2));
        self.schedule(node, pause, StoreEvent::SchedulerTick);
        self.read_scheduler_clock(node);
        self.tell_time_to_nodes(node);
        self.exchange_versions(node);
        let status = self.status(node, SCHEDULER_REGION);
        if let Some(led) = status.as_ref().filter(|status| status.raft.leader.is_some()) {
            self.processes[node].scheduler_node.observe_leader(led.raft.term);
        }
        let leader_status = status.filter(|status| status.raft.role == raft::Role::Leader);
        let task = self.processes[node]
            .scheduler_node
            .observe(leader_status.map(|status| status.raft.term));
        if let Some(task) = task {
            self.counts.scheduler_terms += 1;
            self.record_change(Change::SchedulerFailover);
            self.run_scheduler_task(node, task);
        }
        self.load_missing_regions(node);
        for call in [SchedulerCall::Maintain, SchedulerCall::Tick] {
            let scheduler_node = &mut self.processes[node].scheduler_node;
            if scheduler_node.serving().is_some() {
                scheduler_node.enqueue(SchedulerRequest { from: Requester::Internal, call });
            }
        }
        self.run_scheduler(node)
    }

    fn run_scheduler_task(&mut self, node: usize, task: Task) {
        let reply_sender = self.processes[node].reply_sender();
        match task {
            Task::Load { term } => {
                let reply = Reply::new(move |result| {
                    let _ = reply_sender.send(StoreReply::SchedulerReadPermit(term, result));
                });
                self.handle_msg(
                    node,
                    StoreMsg::Read(ReadRequest { header: journal::header(term), reply }),
                );
            }
            Task::Commit { term, request } => {
                let reply = Reply::new(move |result| {
                    let _ = reply_sender.send(StoreReply::SchedulerCommit(term, result));
                });
                let header = journal::header(term);
                self.handle_msg(node, StoreMsg::Write(WriteRequest { header, request, reply }));
            }
        }
    }

    /// Loads a page of the records once the read is permitted.
    pub(super) fn on_read_permit(
        &mut self,
        node: usize,
        term: Term,
        permit: Result<ReadPermit, RegionError>,
    ) {
        let engine = self.processes[node].engine.clone();
        let missing = self.processes[node].scheduler_node.missing_regions();
        let missing = missing.filter(|(own, _)| *own == term);
        let first_regions = if self.loads_regions_late { 1 } else { usize::MAX };
        let read = || match missing {
            None => journal::load_first_page(engine.as_ref(), first_regions),
            Some((_, from)) => journal::load_next_page(engine.as_ref(), from, REGIONS_PER_PAGE),
        };
        let page = permit.and_then(|permit| permit.read(|_| read()));
        let now_ms = self.read_scheduler_clock(node);
        let scheduler_node = &mut self.processes[node].scheduler_node;
        let Ok(page) = page else { return scheduler_node.not_loaded(term) };
        let page = page.expect("the scheduler's region holds its records");
        if let Some(asked) = missing {
            scheduler_node.regions_loaded(asked, page, now_ms);
            self.load_missing_regions(node);
            self.schedule(node, Nanos::micros(1), StoreEvent::RunScheduler);
        } else if let Some(task) = scheduler_node.loaded(term, page, now_ms) {
            self.run_scheduler_task(node, task);
        }
    }

    fn load_missing_regions(&mut self, node: usize) {
        if let Some((term, _)) = self.processes[node].scheduler_node.missing_regions() {
            self.run_scheduler_task(node, Task::Load { term });
        }
    }

    /// Handles the outcome of a committed change.
    pub(super) fn on_commit_result(
        &mut self,
        node: usize,
        term: Term,
        result: &Result<WriteResult, RegionError>,
    ) {
        let now_ms = self.read_scheduler_clock(node);
        let replies = self.processes[node].scheduler_node.committed(term, result, now_ms);
        self.deliver_replies(node, replies);
        // Further requests are processed in an event of their own.
        self.schedule(node, Nanos::micros(1), StoreEvent::RunScheduler);
    }

    /// Processes queued requests until one of them needs a commit.
    pub(super) fn run_scheduler(&mut self, node: usize) -> Result<(), Failure> {
        let now_ms = self.read_scheduler_clock(node);
        loop {
            match self.processes[node].scheduler_node.next_step(now_ms) {
                Step::Idle => return Ok(()),
                Step::Reply(term, replies) => {
                    // Timestamps, barriers and breaks require a lease or a majority. Other replies
                    // may be outdated, or depend on a committed change.
                    let replies = replies.into_iter().filter_map(|reply| match reply {
                        OutgoingReply::ToClient(
                            attempt,
                            answer @ (ClientReply::Timestamps(..)
                            | ClientReply::Gc(_)
                            | ClientReply::History(_)),
                        ) if !self.holds_lease(node, term) => {
                            match self.is_confirmed_by_support(node, term, attempt) {
                                true => self.on_confirmed(node, attempt, answer),
                                false => self.confirm(node, term, attempt, answer),
                            }
                            None
                        }
                        reply => Some(reply),
                    });
                    let replies = replies.collect();
                    self.deliver_replies(node, replies);
                }
                Step::Run(task) => {
                    self.run_scheduler_task(node, task);
                    return Ok(());
                }
            }
        }
    }

    /// Sends `answer` once a majority has confirmed the leadership.
    fn confirm(&mut self, node: usize, term: Term, attempt: u64, answer: ClientReply) {
        let reply_sender = self.processes[node].reply_sender();
        let reply = Reply::new(move |permit: Result<ReadPermit, RegionError>| {
            let answer = if permit.is_ok() { answer } else { ClientReply::NotLeading(None) };
            let _ = reply_sender.send(StoreReply::SchedulerConfirmed(attempt, answer));
        });
        self.handle_msg(node, StoreMsg::Read(ReadRequest { header: journal::header(term), reply }));
    }

    /// Sends an answer that has waited for a majority. Like any other timestamp, one in this answer
    /// tells readers of the breaks before it.
    pub(super) fn on_confirmed(&mut self, node: usize, attempt: u64, answer: ClientReply) {
        if let ClientReply::Timestamps(last, _) = answer {
            self.announce_breaks(node, last);
        }
        self.reply_to(attempt, answer);
    }

    fn deliver_replies(&mut self, node: usize, replies: Vec<OutgoingReply>) {
        for reply in replies {
            self.check_reply(node, &reply);
            match reply {
                OutgoingReply::ToStore(store, reply) => {
                    if let SchedulerReply::SplitIds(_, Ok(ids)) = &reply {
                        self.invariants.unique.ids(ids);
                    }
                    if store >= self.store_count {
                        continue;
                    }
                    for at in self.network.deliveries(self.now(), node, store) {
                        let event = StoreEvent::SchedulerReply(Box::new(reply.clone()));
                        self.queue.at(at, Event::Store { store, incarnation: None, event });
                    }
                }
                OutgoingReply::ToClient(attempt, answer) => self.reply_to(attempt, answer),
                OutgoingReply::ToAdmin(reply) => reply.send(),
            }
        }
    }

    /// Whether the node leads in this term and holds a lease.
    fn holds_lease(&self, node: usize, term: Term) -> bool {
        let leader_status = self.status(node, SCHEDULER_REGION);
        leader_status.is_some_and(|status| {
            status.raft.term == term && self.has_lease(node, status.region.id)
        })
    }
}

fn redirect(from: Requester, hint: Option<usize>) -> Vec<OutgoingReply> {
    match from {
        Requester::Store(place) => {
            vec![OutgoingReply::ToStore(place, SchedulerReply::NotLeader(hint))]
        }
        Requester::Client(attempt) => {
            vec![OutgoingReply::ToClient(attempt, ClientReply::NotLeading(hint))]
        }
        Requester::Internal => Vec::new(),
    }
}
