//! The nemesis (as in Jepsen) draws the faults of a run.
//!
//! A drawn fault is a list of [`Fault`] actions with their times, including those that end it; the
//! cluster applies them. All remaining faults end with the fault phase.

use super::rng::Rng;
use super::time::Nanos;
use std::collections::BTreeMap;

/// Kinds of faults, in addition to those of the network and disk configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A store, preferably a leader, is partitioned from all others.
    Isolate,
    /// The stores are partitioned into two random groups.
    Partition,
    /// A store can only send, or only receive.
    OneWay,
    /// A random set of directed links is cut.
    RandomLinks,
    /// Random links delay all messages until the fault ends.
    Clog,
    /// A store crashes and may lose unsynced writes.
    Crash,
    /// A leader crashes.
    CrashLeader,
    /// Most or all stores crash at the same time.
    CrashMany,
    /// A process is paused. Its clock stands still, unless reads rely on it.
    Pause,
    /// A leader is paused.
    PauseLeader,
    /// A process is killed without losing any writes.
    Kill,
    /// All syncs of a store are very slow.
    SlowDisk,
    FailSync,
    FailWrite,
    /// An operation on a snapshot file fails.
    FailFile,
    /// A store is told to transfer its leaderships away, then stops.
    GracefulStop,
    /// Leadership of a region is transferred.
    Transfer,
    /// The followers lose contact with the leader one after another, so that the first one
    /// campaigns while the last has just received a heartbeat. Some of them also crash and restart
    /// at once.
    StaggeredLeaderLoss,
    /// The leader's messages are lost, and it receives old responses late.
    DelayedResponses,
    /// The leader is partitioned just after it was asked to transfer leadership.
    TransferIsolate,
    /// The leader is partitioned with unreplicated proposals. After its successor has been elected,
    /// the successor crashes and the old leader returns.
    DeposedLeaderReturns,
    /// A leader with a slow disk is partitioned, and returns deposed before its writes are durable.
    SlowLeader,
    /// A store applies very slowly. In half of the cases it is also partitioned, and returns before
    /// it has caught up.
    SlowApply,
    /// The scheduler's leader crashes.
    CrashScheduler,
    /// The scheduler's leader is paused.
    PauseScheduler,
    /// The scheduler's leader is partitioned from the other nodes, the stores, or both.
    IsolateScheduler,
    /// The wall clock of the scheduler's leader jumps. In some cases the node then crashes and
    /// restarts with the correct time.
    ClockJump,
    /// The connections of a running leader are closed. They are back at once, or stay cut.
    CloseConnections,
}

impl FaultKind {
    pub const ALL: [FaultKind; 28] = [
        FaultKind::Isolate,
        FaultKind::Partition,
        FaultKind::OneWay,
        FaultKind::RandomLinks,
        FaultKind::Clog,
        FaultKind::Crash,
        FaultKind::CrashLeader,
        FaultKind::CrashMany,
        FaultKind::Pause,
        FaultKind::PauseLeader,
        FaultKind::Kill,
        FaultKind::SlowDisk,
        FaultKind::FailSync,
        FaultKind::FailWrite,
        FaultKind::FailFile,
        FaultKind::GracefulStop,
        FaultKind::Transfer,
        FaultKind::StaggeredLeaderLoss,
        FaultKind::DelayedResponses,
        FaultKind::TransferIsolate,
        FaultKind::DeposedLeaderReturns,
        FaultKind::SlowLeader,
        FaultKind::SlowApply,
        FaultKind::CrashScheduler,
        FaultKind::PauseScheduler,
        FaultKind::IsolateScheduler,
        FaultKind::ClockJump,
        FaultKind::CloseConnections,
    ];
}

/// Which unsynced write batches survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    None,
    /// A random number of the oldest batches survive.
    Prefix,
    /// All batches survive, because only the process was killed.
    All,
    /// All batches but the newest survive.
    AllButLast,
}

/// A single action on the cluster. Processes are identified by their numbers, links by sender and
/// receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Cut(Vec<(usize, usize)>),
    /// Removes one cut from each link.
    Restore(Vec<(usize, usize)>),
    /// Delays all messages of the links for this time.
    Clog(Vec<(usize, usize)>, Nanos),
    /// Tells all other processes that their connection to this one was closed.
    Close(usize),
    Crash(usize, Keep),
    Restart(usize),
    Pause(usize),
    Resume(usize),
    /// Makes syncs slow, or normal again.
    SlowDisk(usize, bool),
    /// Makes applying slow, or normal again.
    SlowApply(usize, bool),
    /// Lets the next sync fail.
    FailSync(usize),
    /// Lets the next write fail.
    FailWrite(usize),
    /// Lets the next operation on a snapshot file fail.
    FailFile(usize),
    /// Tells the store to transfer its leaderships away.
    Drain(usize),
    /// Asks the leader of the region to transfer leadership to this store.
    Transfer(u64, usize),
    /// Crashes the store that leads the region at that time, and restarts it after a delay.
    CrashLeader(u64, Nanos),
    /// Moves the wall clock of a process by this many milliseconds.
    Jump(usize, i64),
    /// Sets the wall clock of a process far ahead for a few election timeouts.
    ClockError(usize),
}

impl Fault {
    /// Whether the action begins a fault instead of ending one.
    pub fn is_harmful(&self) -> bool {
        match self {
            Fault::Cut(_)
            | Fault::Clog(..)
            | Fault::Close(_)
            | Fault::Crash(..)
            | Fault::Pause(_)
            | Fault::SlowDisk(_, true)
            | Fault::SlowApply(_, true)
            | Fault::FailSync(_)
            | Fault::FailWrite(_)
            | Fault::FailFile(_)
            | Fault::Drain(_)
            | Fault::Jump(..)
            | Fault::ClockError(_)
            | Fault::CrashLeader(..) => true,
            Fault::Restore(_)
            | Fault::Restart(_)
            | Fault::Resume(_)
            | Fault::SlowDisk(_, false)
            | Fault::SlowApply(_, false)
            | Fault::Transfer(..) => false,
        }
    }
}

/// The state of the cluster that faults depend on.
#[derive(Clone, Debug)]
pub struct View {
    pub stores: usize,
    /// The live regions, each with the store that leads it, if known.
    pub leaders: Vec<(u64, Option<usize>)>,
    /// Election timeout.
    pub election: Nanos,
    /// Process numbers of the scheduler nodes.
    pub nodes: std::ops::Range<usize>,
    /// The leading scheduler node.
    pub node_leader: Option<usize>,
}

impl View {
    /// A region led by `store`, or any region if there is none.
    fn led_by(&self, store: usize) -> u64 {
        let led = self.leaders.iter().find(|(_, leader)| *leader == Some(store));
        led.or(self.leaders.first()).map_or(0, |(region, _)| *region)
    }
}

/// Number of faults by kind.
pub type FaultCounts = BTreeMap<FaultKind, u64>;

/// Draws the faults of a run.
#[derive(Debug)]
pub struct Nemesis {
    kinds: Vec<FaultKind>,
    interval: Nanos,
    rng: Rng,
    pub counts: FaultCounts,
}

impl Nemesis {
    /// `interval` is the mean time between two faults.
    pub fn new(kinds: Vec<FaultKind>, interval: Nanos, rng: Rng) -> Nemesis {
        Nemesis { kinds, interval, rng, counts: FaultCounts::new() }
    }

    /// Ends the faults.
    pub fn stop(&mut self) {
        self.kinds.clear();
    }

    pub fn is_active(&self) -> bool {
        !self.kinds.is_empty()
    }

    /// Whether syncs may fail.
    pub fn may_fail_syncs(&self) -> bool {
        self.kinds.contains(&FaultKind::FailSync)
    }

    /// Time until the next fault; `None` if there are none.
    pub fn pause(&mut self) -> Option<Nanos> {
        (!self.kinds.is_empty()).then(|| self.rng.around(self.interval))
    }

    /// Draws the next fault: its kind, and its actions with their delays from now.
    pub fn next_fault(&mut self, view: &View) -> Option<(FaultKind, Vec<(Nanos, Fault)>)> {
        if self.kinds.is_empty() {
            return None;
        }
        let kind = *self.rng.pick(&self.kinds);
        *self.counts.entry(kind).or_default() += 1;
        Some((kind, self.plan(kind, view)))
    }

    fn plan(&mut self, kind: FaultKind, view: &View) -> Vec<(Nanos, Fault)> {
        let span = self.draw_span(view);
        let store = self.rng.below(view.stores as u64) as usize;
        let leader = self.a_leader(view);
        match kind {
            FaultKind::Isolate => self.isolate(view, leader, span),
            FaultKind::Partition => self.split(view, span),
            FaultKind::OneWay => self.one_way(view, leader, span),
            FaultKind::RandomLinks => self.random_links(view, span),
            FaultKind::Clog => self.clog(view, span),
            FaultKind::Crash => self.crash(store, span),
            FaultKind::CrashLeader => self.crash(leader, span),
            FaultKind::CrashMany => self.crash_many(view, span),
            FaultKind::Pause => pause(store, span),
            FaultKind::PauseLeader => pause(leader, span),
            FaultKind::Kill => vec![
                (Nanos::ZERO, Fault::Crash(store, Keep::All)),
                (Nanos(span.0 / 4), Fault::Restart(store)),
            ],
            FaultKind::SlowDisk => vec![
                (Nanos::ZERO, Fault::SlowDisk(store, true)),
                (span, Fault::SlowDisk(store, false)),
            ],
            FaultKind::FailSync => vec![(Nanos::ZERO, Fault::FailSync(store))],
            FaultKind::FailWrite => vec![(Nanos::ZERO, Fault::FailWrite(store))],
            FaultKind::FailFile => vec![(Nanos::ZERO, Fault::FailFile(store))],
            FaultKind::GracefulStop => vec![
                (Nanos::ZERO, Fault::Drain(leader)),
                (span, Fault::Crash(leader, Keep::All)),
                (span.times(2), Fault::Restart(leader)),
            ],
            FaultKind::Transfer => {
                let region = self.rng.pick(&view.leaders).0;
                vec![(Nanos::ZERO, Fault::Transfer(region, store))]
            }
            FaultKind::StaggeredLeaderLoss => self.staggered_leader_loss(view, leader),
            FaultKind::DelayedResponses => self.delayed_responses(view, leader),
            FaultKind::TransferIsolate => self.transfer_isolate(view, leader, store),
            FaultKind::DeposedLeaderReturns => self.deposed_leader_returns(view, leader),
            FaultKind::SlowLeader => self.slow_leader(view, leader),
            FaultKind::SlowApply => self.slow_apply(view, store),
            FaultKind::CrashScheduler => {
                let node = self.a_node(view);
                self.crash(node, span)
            }
            FaultKind::PauseScheduler => pause(self.a_node(view), span),
            FaultKind::IsolateScheduler => self.isolate_node(view, span),
            FaultKind::ClockJump => self.clock_jump(view, span),
            FaultKind::CloseConnections => {
                let mut plan = if self.rng.chance(700) {
                    self.isolate(view, leader, span)
                } else {
                    Vec::new()
                };
                plan.push((self.elections(view, 0, 1), Fault::Close(leader)));
                plan
            }
        }
    }

    /// Draws a duration: shorter than an election timeout, about as long, or several times as long.
    fn draw_span(&mut self, view: &View) -> Nanos {
        let election = view.election;
        match self.rng.below(4) {
            0 => self.rng.span(Nanos::millis(1), Nanos(election.0 / 2)),
            1 | 2 => self.rng.span(Nanos(election.0 / 2), election.times(3)),
            _ => self.rng.span(election, election.times(10)),
        }
    }

    /// Picks a store, usually one that leads a region.
    fn a_leader(&mut self, view: &View) -> usize {
        let leaders: Vec<usize> = view.leaders.iter().filter_map(|(_, store)| *store).collect();
        if leaders.is_empty() || self.rng.chance(150) {
            return self.rng.below(view.stores as u64) as usize;
        }
        *self.rng.pick(&leaders)
    }

    fn isolate(&mut self, view: &View, store: usize, span: Nanos) -> Vec<(Nanos, Fault)> {
        let others = (0..view.stores).filter(|other| *other != store);
        cut(others.flat_map(|other| [(store, other), (other, store)]).collect(), span)
    }

    /// Picks a scheduler node, usually the leader.
    fn a_node(&mut self, view: &View) -> usize {
        let any = view.nodes.start + self.rng.below(view.nodes.len().max(1) as u64) as usize;
        view.node_leader.filter(|_| !self.rng.chance(150)).unwrap_or(any)
    }

    fn isolate_node(&mut self, view: &View, span: Nanos) -> Vec<(Nanos, Fault)> {
        let node = self.a_node(view);
        let others = match self.rng.below(3) {
            0 => view.nodes.clone(),
            1 => 0..view.nodes.start,
            _ => 0..view.nodes.end,
        };
        let others = others.filter(|other| *other != node);
        cut(others.flat_map(|other| [(node, other), (other, node)]).collect(), span)
    }

    fn split(&mut self, view: &View, span: Nanos) -> Vec<(Nanos, Fault)> {
        let colours: Vec<bool> = (0..view.stores).map(|_| self.rng.chance(500)).collect();
        cut(links(view).filter(|(from, to)| colours[*from] != colours[*to]).collect(), span)
    }

    fn one_way(&mut self, view: &View, store: usize, span: Nanos) -> Vec<(Nanos, Fault)> {
        let outward = self.rng.chance(500);
        let here =
            |(from, to): &(usize, usize)| if outward { *from == store } else { *to == store };
        cut(links(view).filter(here).collect(), span)
    }

    fn random_links(&mut self, view: &View, span: Nanos) -> Vec<(Nanos, Fault)> {
        cut(links(view).filter(|_| self.rng.chance(400)).collect(), span)
    }

    fn clog(&mut self, view: &View, span: Nanos) -> Vec<(Nanos, Fault)> {
        let clogged = links(view).filter(|_| self.rng.chance(400)).collect();
        vec![(Nanos::ZERO, Fault::Clog(clogged, span))]
    }

    fn keep(&mut self) -> Keep {
        if self.rng.chance(500) { Keep::None } else { Keep::Prefix }
    }

    fn crash(&mut self, store: usize, span: Nanos) -> Vec<(Nanos, Fault)> {
        vec![
            (Nanos::ZERO, Fault::Crash(store, self.keep())),
            (Nanos(span.0 / 2), Fault::Restart(store)),
        ]
    }

    fn crash_many(&mut self, view: &View, span: Nanos) -> Vec<(Nanos, Fault)> {
        let mut stores: Vec<usize> = (0..view.stores).collect();
        self.rng.shuffle(&mut stores);
        if self.rng.chance(500) {
            stores.truncate(view.stores / 2 + 1);
        }
        let mut plan = Vec::new();
        for store in stores {
            plan.push((Nanos::ZERO, Fault::Crash(store, self.keep())));
            // Stores restart one by one, so that each may be alone for a time.
            plan.push((self.rng.span(Nanos::ZERO, span), Fault::Restart(store)));
        }
        plan
    }
}

impl Nemesis {
    /// Draws a duration between two limits, in tenths of the election timeout.
    fn elections(&mut self, view: &View, from_tenths: u64, to_tenths: u64) -> Nanos {
        let tenth = Nanos(view.election.0 / 10);
        self.rng.span(tenth.times(from_tenths), tenth.times(to_tenths))
    }

    fn staggered_leader_loss(&mut self, view: &View, leader: usize) -> Vec<(Nanos, Fault)> {
        let mut others: Vec<usize> = (0..view.stores).filter(|other| *other != leader).collect();
        self.rng.shuffle(&mut others);
        let restart = self.rng.chance(500);
        let alone = self.elections(view, 7, 20);
        let end = alone + self.elections(view, 15, 40);
        let mut plan = Vec::new();
        for (at, other) in others.into_iter().enumerate() {
            let begin = if at == 0 { Nanos::ZERO } else { alone };
            let both = vec![(leader, other), (other, leader)];
            plan.push((begin, Fault::Cut(both.clone())));
            plan.push((end, Fault::Restore(both)));
            if restart && at > 0 {
                let back = alone + self.elections(view, 0, 2);
                plan.push((alone, Fault::Crash(other, Keep::Prefix)));
                plan.push((back, Fault::Restart(other)));
            }
        }
        plan
    }

    fn delayed_responses(&mut self, view: &View, leader: usize) -> Vec<(Nanos, Fault)> {
        let others: Vec<usize> = (0..view.stores).filter(|other| *other != leader).collect();
        let inward: Vec<_> = others.iter().map(|other| (*other, leader)).collect();
        let outward: Vec<_> = others.iter().map(|other| (leader, *other)).collect();
        let heartbeat = self.elections(view, 1, 5);
        let late = heartbeat + self.elections(view, 5, 15);
        let end = late + self.elections(view, 5, 20);
        vec![
            (Nanos::ZERO, Fault::Clog(inward, late)),
            (heartbeat, Fault::Cut(outward.clone())),
            (end, Fault::Restore(outward)),
        ]
    }

    fn transfer_isolate(&mut self, view: &View, leader: usize, to: usize) -> Vec<(Nanos, Fault)> {
        let region = view.led_by(leader);
        let others = (0..view.stores).filter(|other| *other != leader);
        let links: Vec<_> = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        let begin = self.rng.span(Nanos::micros(50), Nanos::millis(5));
        let end = begin + self.elections(view, 10, 30);
        vec![
            (Nanos::ZERO, Fault::Transfer(region, to)),
            (begin, Fault::Cut(links.clone())),
            (end, Fault::Restore(links)),
        ]
    }

    fn slow_leader(&mut self, view: &View, leader: usize) -> Vec<(Nanos, Fault)> {
        let others = (0..view.stores).filter(|other| *other != leader);
        let links: Vec<_> = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        let begin = self.elections(view, 0, 3);
        let back = begin + self.elections(view, 10, 25);
        let end = back + self.elections(view, 10, 30);
        vec![
            (Nanos::ZERO, Fault::SlowDisk(leader, true)),
            (begin, Fault::Cut(links.clone())),
            (back, Fault::Restore(links)),
            (end, Fault::SlowDisk(leader, false)),
        ]
    }

    fn slow_apply(&mut self, view: &View, store: usize) -> Vec<(Nanos, Fault)> {
        let begin = self.elections(view, 0, 5);
        let back = begin + self.elections(view, 5, 25);
        let end = back + self.elections(view, 5, 40);
        let mut plan = vec![
            (Nanos::ZERO, Fault::SlowApply(store, true)),
            (end, Fault::SlowApply(store, false)),
        ];
        if self.rng.chance(500) {
            let others = (0..view.stores).filter(|other| *other != store);
            let links: Vec<_> = others.flat_map(|other| [(store, other), (other, store)]).collect();
            plan.push((begin, Fault::Cut(links.clone())));
            plan.push((back, Fault::Restore(links)));
        }
        plan
    }

    fn clock_jump(&mut self, view: &View, span: Nanos) -> Vec<(Nanos, Fault)> {
        let node = self.a_node(view);
        let size = *self.rng.pick(&[50, 5_000, 3_600_000]);
        match self.rng.below(5) {
            0 => vec![(Nanos::ZERO, Fault::Jump(node, -size))],
            1 | 2 => vec![(Nanos::ZERO, Fault::Jump(node, size))],
            3 => vec![(Nanos::ZERO, Fault::ClockError(node))],
            _ => {
                // The crash comes so soon that the effects of the jump may not be persisted yet.
                let crash = self.elections(view, 0, 4);
                let keep = self.keep();
                vec![
                    (Nanos::ZERO, Fault::Jump(node, size)),
                    (crash, Fault::Crash(node, keep)),
                    (crash, Fault::Jump(node, -size)),
                    (crash + Nanos(span.0 / 2), Fault::Restart(node)),
                ]
            }
        }
    }

    fn deposed_leader_returns(&mut self, view: &View, leader: usize) -> Vec<(Nanos, Fault)> {
        let region = view.led_by(leader);
        let others = (0..view.stores).filter(|other| *other != leader);
        let links: Vec<_> = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        let settled = self.elections(view, 15, 35);
        let down = self.elections(view, 10, 40);
        vec![
            (Nanos::ZERO, Fault::Cut(links.clone())),
            (settled, Fault::CrashLeader(region, down)),
            (settled, Fault::Restore(links)),
        ]
    }
}

fn links(view: &View) -> impl Iterator<Item = (usize, usize)> + use<> {
    let stores = view.stores;
    let pairs = (0..stores).flat_map(move |from| (0..stores).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

fn cut(links: Vec<(usize, usize)>, span: Nanos) -> Vec<(Nanos, Fault)> {
    vec![(Nanos::ZERO, Fault::Cut(links.clone())), (span, Fault::Restore(links))]
}

fn pause(store: usize, span: Nanos) -> Vec<(Nanos, Fault)> {
    vec![(Nanos::ZERO, Fault::Pause(store)), (span, Fault::Resume(store))]
}
