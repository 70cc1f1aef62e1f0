//! A simulated cluster that runs the transaction commands of the real stores. Regions split, merge
//! and change leaders between any two messages, and the scheduler learns of it late. Responses get
//! lost, requests arrive late or twice.
//!
//! One engine contains the data of all regions, since they do not overlap. One concurrency manager
//! stands for those of all stores; it knows more about readers than each real one does. The test
//! controls the clock.

pub(crate) mod driver;
pub(crate) mod history;

use std::time::Duration;

use bytes::Bytes;
use client::core::backoff::Jitter;
use client::core::txn::{Answer, Command};
use client::core::{Attempt, LookupRange, Payload, Reply, Request, RouteKey, StoreRequest};
use engine::mem::MemEngine;
use engine::{Cf, Engine, KeyRange};
use proto::errorpb;
use proto::metapb::{Peer, Region, RegionEpoch};
use txn::TimeStamp;
use txn::command::{Next, Outcome};
use txn::concurrency::ConcurrencyManager;
use txn::deadlock::{self, Detector};
use txn::wire::{ParsedRequest, Rpc};

const STORES: u64 = 3;

/// txn::Error injection. Rates are per thousand messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Faults {
    /// Rate of splits, merges and leader transfers.
    pub(crate) reshape: u64,
    /// Rate of lost, delayed or repeated messages.
    pub(crate) loss: u64,
    /// Rate of client crashes.
    pub(crate) crash: u64,
    /// Time to live of locks in milliseconds.
    pub(crate) ttl_ms: u64,
}

#[derive(Clone, Debug)]
struct RegionState {
    region: Region,
    leader: u64,
}

/// The cluster.
pub(crate) struct Cluster {
    pub(crate) engine: MemEngine,
    pub(crate) rng: Jitter,
    /// The current time in milliseconds.
    pub(crate) clock_ms: u64,
    /// Number of splits, merges and leader transfers.
    pub(crate) changes: [u32; 3],
    concurrency: ConcurrencyManager,
    pub(crate) detector: Detector,
    regions: Vec<RegionState>,
    reported: Vec<(Region, Peer)>,
    delayed: Vec<StoreRequest>,
    pub(crate) faults: Faults,
    boundaries: Vec<Bytes>,
    next_id: u64,
    last_ts: u64,
}

impl Cluster {
    /// A cluster with one region, which may be split at any of `boundaries` (encoded keys).
    pub(crate) fn new(seed: u64, faults: Faults, boundaries: Vec<Bytes>) -> Cluster {
        let peers =
            (1..=STORES).map(|store| Peer { id: store + 10, store_id: store, ..Peer::default() });
        let region = Region {
            id: 2,
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers: peers.collect(),
            ..Region::default()
        };
        let mut cluster = Cluster {
            engine: MemEngine::new(),
            rng: Jitter::new(seed),
            clock_ms: 1_000_000,
            changes: [0; 3],
            concurrency: ConcurrencyManager::default(),
            detector: Detector::default(),
            regions: vec![RegionState { region, leader: 11 }],
            reported: Vec::new(),
            delayed: Vec::new(),
            faults,
            boundaries,
            next_id: 100,
            last_ts: 0,
        };
        cluster.report();
        cluster
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.rng.next_u64() % n.max(1)
    }

    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }

    /// Stops all error injection.
    pub(crate) fn stop_faults(&mut self) {
        self.faults = Faults { reshape: 0, loss: 0, crash: 0, ..self.faults };
        self.delayed.clear();
        self.report();
    }

    /// Whether a client crashes now.
    pub(crate) fn crashes(&mut self) -> bool {
        let crash = self.faults.crash;
        self.chance(crash)
    }

    /// The next timestamp.
    pub(crate) fn timestamp(&mut self) -> u64 {
        self.last_ts = (self.clock_ms << 18).max(self.last_ts + 1);
        self.last_ts
    }

    fn report(&mut self) {
        let leader =
            |state: &RegionState| *peer(&state.region, state.leader).expect("a leader is a peer");
        self.reported =
            self.regions.iter().map(|state| (state.region.clone(), leader(state))).collect();
    }

    fn maybe_report(&mut self) {
        if self.chance(500) {
            self.report();
        }
    }

    /// The scheduler's response to a lookup of one region.
    pub(crate) fn locate(&mut self, route_key: &RouteKey) -> Option<(Region, Option<Peer>)> {
        self.maybe_report();
        let holds = |region: &Region| match route_key {
            RouteKey::At(key) => contains(region, key),
            RouteKey::Before(end) => {
                let reaches =
                    region.end_key.is_empty() || (!end.is_empty() && *end <= region.end_key);
                (end.is_empty() || region.start_key < *end) && reaches
            }
        };
        let (region, leader) = self.reported.iter().find(|(region, _)| holds(region))?.clone();
        Some((region, Some(leader)))
    }

    /// The scheduler's response to a lookup of a range.
    pub(crate) fn scan_regions(&mut self, wanted: &LookupRange) -> Vec<(Region, Option<Peer>)> {
        self.maybe_report();
        let all = self.reported.iter().filter(|(region, _)| {
            (region.end_key.is_empty() || region.end_key > wanted.from)
                && (wanted.to.is_empty() || region.start_key < wanted.to)
        });
        all.take(3).map(|(region, leader)| (region.clone(), Some(*leader))).collect()
    }

    /// Applies random changes between two messages.
    fn step(&mut self) {
        if self.chance(self.faults.reshape) {
            match self.below(6) {
                0..=2 => self.split(),
                3 => self.merge(),
                _ => self.transfer_leader(),
            }
        }
        if !self.delayed.is_empty() && self.chance(200) {
            let at = self.below(self.delayed.len() as u64) as usize;
            let send = self.delayed.swap_remove(at);
            self.execute(&send);
        }
    }

    fn split(&mut self) {
        let at = self.below(self.regions.len() as u64) as usize;
        let boundary = self.below(self.boundaries.len() as u64) as usize;
        let boundary = self.boundaries[boundary].clone();
        if boundary == self.regions[at].region.start_key
            || !contains(&self.regions[at].region, &boundary)
        {
            return;
        }
        self.split_region(at, boundary);
    }

    fn split_region(&mut self, at: usize, boundary: Bytes) {
        self.next_id += 10;
        let state = &mut self.regions[at];
        state.region.region_epoch.as_mut().expect("always there").version += 1;
        let mut part = state.clone();
        state.region.end_key = boundary.clone();
        part.region.start_key = boundary;
        part.region.id = self.next_id;
        for (n, peer) in (1..).zip(part.region.peers.iter_mut()) {
            peer.id = self.next_id + n;
        }
        part.leader = part.region.peers[0].id;
        self.regions.insert(at + 1, part);
        self.changes[0] += 1;
    }

    fn merge(&mut self) {
        if self.regions.len() < 2 {
            return;
        }
        let at = self.below(self.regions.len() as u64 - 1) as usize;
        let gone = self.regions.remove(at + 1);
        let version = |region: &Region| region.region_epoch.expect("always there").version;
        let state = &mut self.regions[at];
        let newer = version(&state.region).max(version(&gone.region) + 1) + 1;
        state.region.region_epoch.as_mut().expect("always there").version = newer;
        state.region.end_key = gone.region.end_key;
        self.changes[1] += 1;
    }

    fn transfer_leader(&mut self) {
        let at = self.below(self.regions.len() as u64) as usize;
        let to = self.below(STORES) as usize;
        self.regions[at].leader = self.regions[at].region.peers[to].id;
        self.changes[2] += 1;
    }

    /// Delivers a message, or injects an error.
    pub(crate) fn deliver(&mut self, send: &StoreRequest) -> Attempt {
        self.step();
        let lost = |sent| Attempt::Lost { sent, reason: "connection reset".to_owned() };
        if !self.chance(self.faults.loss) {
            return self.execute(send);
        }
        match self.below(5) {
            0 => lost(false),
            1 => lost(true),
            2 => {
                self.execute(send);
                lost(true)
            }
            3 => {
                // Delivered now and once more later.
                self.delayed.push(send.clone());
                self.execute(send)
            }
            _ => {
                self.delayed.push(send.clone());
                lost(true)
            }
        }
    }

    /// A cluster without faults and with two regions, split at the encoded key `boundary`.
    pub(crate) fn with_two_regions(boundary: Bytes) -> Cluster {
        let quiet = Faults { reshape: 0, loss: 0, crash: 0, ttl_ms: 0 };
        let mut cluster = Cluster::new(1, quiet, Vec::new());
        cluster.split_region(0, boundary);
        cluster.report();
        cluster
    }

    /// The encoded keys that are locked.
    pub(crate) fn locked_keys(&self) -> Vec<Bytes> {
        let everything = self.engine.snapshot();
        let mut cursor = everything.iter(Cf::Lock, KeyRange::all());
        let (mut keys, mut on) =
            (Vec::new(), cursor.seek_to_first().expect("memory does not fail"));
        while on {
            keys.push(Bytes::copy_from_slice(cursor.key()));
            on = cursor.next().expect("memory does not fail");
        }
        keys
    }

    /// Processes a request to a region that never changes.
    pub(crate) fn process<R: Rpc>(&mut self, region_id: u64, request: R) -> R::Response {
        let at = self.regions.iter().position(|state| state.region.id == region_id);
        let response = self.serve(at.expect("regions do not change"), request);
        response.unwrap_or_else(|error| R::region_error(*error))
    }

    /// Processes a message as a store does.
    fn execute(&mut self, send: &StoreRequest) -> Attempt {
        let at = self.regions.iter().position(|state| state.region.id == send.region.get());
        let Some(at) = at else {
            let region_not_found = Some(errorpb::RegionNotFound { region_id: send.region.get() });
            return region_error(errorpb::Error { region_not_found, ..Default::default() });
        };
        let state = &self.regions[at];
        if state.leader != send.peer.id {
            let leader = peer(&state.region, state.leader).copied();
            let not_leader = Some(errorpb::NotLeader { region_id: send.region.get(), leader });
            return region_error(errorpb::Error { not_leader, ..Default::default() });
        }
        if state.region.region_epoch != Some(send.epoch) {
            let around = at.saturating_sub(1)..(at + 2).min(self.regions.len());
            let current = self.regions[around].iter().map(|state| state.region.clone());
            let current_regions = current.collect();
            let epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
            return region_error(errorpb::Error { epoch_not_match, ..Default::default() });
        }
        let Payload::Request { request, .. } = &send.body else {
            panic!("transactions use no sessions")
        };
        let Request::Txn(command) = &**request else { panic!("this cluster has no raw keys") };
        match self.command(at, Command::clone(command)) {
            Ok(answer) => Attempt::Ok(Reply::Txn(Box::new(answer))),
            Err(error) => Attempt::RegionError(error),
        }
    }

    fn command(&mut self, at: usize, command: Command) -> Result<Answer, Box<errorpb::Error>> {
        Ok(match command {
            Command::Get(r) => Answer::Get(self.serve(at, r)?),
            Command::BatchGet(r) => Answer::BatchGet(self.serve(at, r)?),
            Command::Scan(r) => Answer::Scan(self.serve(at, r)?),
            Command::Prewrite(r) => Answer::Prewrite(self.serve(at, r)?),
            Command::Commit(r) => Answer::Commit(self.serve(at, r)?),
            Command::BatchRollback(r) => Answer::BatchRollback(self.serve(at, r)?),
            Command::PessimisticLock(r) => {
                // The transaction retries, so it does not wait any more.
                self.detector.remove_waiter(r.start_version.into());
                Answer::PessimisticLock(self.serve(at, r)?)
            }
            Command::PessimisticRollback(r) => Answer::PessimisticRollback(self.serve(at, r)?),
            Command::TxnHeartBeat(r) => Answer::TxnHeartBeat(self.serve(at, r)?),
            Command::CheckTxnStatus(r) => Answer::CheckTxnStatus(self.serve(at, r)?),
            Command::CheckSecondaryLocks(r) => Answer::CheckSecondaryLocks(self.serve(at, r)?),
            Command::ResolveLock { request, .. } => Answer::ResolveLock(self.serve(at, request)?),
            Command::Mvcc(r) => Answer::Mvcc(self.serve(at, r)?),
            Command::ScanLock(r) => Answer::ScanLock(self.serve(at, r)?),
            Command::DeleteRange(_) => panic!("this test removes no ranges"),
        })
    }

    /// Runs a command by the rules of the real stores, except that a command does not wait for a
    /// lock; only deadlocks are detected.
    fn serve<R: Rpc>(&mut self, at: usize, request: R) -> Result<R::Response, Box<errorpb::Error>> {
        let region = &self.regions[at].region;
        let upper = (!region.end_key.is_empty()).then(|| region.end_key.clone());
        let range = KeyRange { lower: region.start_key.clone(), upper };
        let view = |engine: &MemEngine| {
            txn::RegionSnapshot::new(engine.snapshot(), range.clone(), TimeStamp::ZERO)
        };
        let error = |error: txn::Error| match error {
            txn::Error::KeyNotInRegion { .. } => {
                let key_not_in_region = Some(errorpb::KeyNotInRegion::default());
                Box::new(errorpb::Error { key_not_in_region, ..Default::default() })
            }
            other => panic!("{other}"),
        };
        let mut command = match request.parse() {
            Err(refusal) => panic!("a store would refuse it: {refusal}"),
            Ok(ParsedRequest::Read(read)) => {
                if let Err(reply) = read.prepare(&self.concurrency) {
                    return Ok(R::respond(reply));
                }
                return read.read(&view(&self.engine)).map(R::respond).map_err(error);
            }
            Ok(ParsedRequest::Command(command)) => command,
        };
        loop {
            let outcome = command.process(&view(&self.engine), &self.concurrency).map_err(error)?;
            let done = match outcome {
                Outcome::Wait(wait) => return Ok(R::respond(self.wait(wait))),
                Outcome::Done(done) => done,
            };
            self.engine.write(&done.modifies.to_batch()).expect("memory does not fail");
            self.engine.sync().expect("memory does not fail");
            for key in &done.memory_locks {
                txn::concurrency::Concurrency::remove_memory_lock(&self.concurrency, key);
            }
            match done.next {
                Next::Reply(reply) => return Ok(R::respond(reply)),
                Next::Continue(next) => command = next.into(),
            }
        }
    }

    /// The answer to a command that met a lock: a deadlock error, or the lock.
    fn wait(&mut self, wait: txn::command::LockWait) -> txn::command::Reply {
        let txn::command::LockWait { key, lock, start_ts, tag, locked_reply, .. } = wait;
        let wait = deadlock::WaitForEdge {
            waiter: start_ts,
            holder: lock.start_ts,
            key: key.to_user(),
            tag,
        };
        let found = self.detector.detect(&wait, Duration::from_millis(self.clock_ms));
        match (locked_reply, found) {
            (txn::command::Reply::PessimisticLock(_), Some(found)) => {
                self.detector.remove_waiter(start_ts);
                let (lock_ts, lock_key) = (wait.holder, wait.key);
                let wait_chain = found.chain;
                let error = txn::KeyError::Deadlock { lock_ts, lock_key, wait_chain };
                txn::command::Reply::PessimisticLock(Err(vec![error]))
            }
            (locked_reply, _) => locked_reply,
        }
    }
}

fn contains(region: &Region, key: &[u8]) -> bool {
    key >= &region.start_key[..] && (region.end_key.is_empty() || key < &region.end_key[..])
}

fn peer(region: &Region, id: u64) -> Option<&Peer> {
    region.peers.iter().find(|peer| peer.id == id)
}

fn region_error(error: errorpb::Error) -> Attempt {
    Attempt::RegionError(Box::new(error))
}
