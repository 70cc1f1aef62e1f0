//! A simulated cluster. Regions split, merge, move and change leaders between any two messages, and
//! the scheduler learns of it late. Responses get lost, requests arrive late or twice, and stores
//! send outdated region descriptions.
//!
//! This file has the regions and the faults. [`raw`] serves raw keys by the rules of the real
//! stores, [`txn`] runs their transaction commands, and [`network`] lets clients reach them.

pub(crate) mod network;
pub(crate) mod raw;
mod txn;

use std::collections::BTreeMap;

use bytes::Bytes;
use client::core::backoff::Jitter;
use client::core::{Attempt, LookupRange, Payload, Request, RouteKey, StoreRequest, wire};
use engine::mem::MemEngine;
use proto::errorpb;
use proto::metapb::{Peer, Region, RegionEpoch};

use self::raw::Session;
use self::txn::Locking;

/// Number of stores.
const STORES: u64 = 5;
/// What the clock shows at first.
const START_MS: u64 = 1_000_000;

/// Fault injection. Rates are per thousand messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Faults {
    /// Rate of splits, merges, moves and leader transfers.
    pub(crate) reshape: u64,
    /// Rate of lost, delayed or repeated messages.
    pub(crate) loss: u64,
    /// Rate of region errors: busy, no leader, merging.
    pub(crate) refusal: u64,
    /// Most sessions that a region remembers; beyond that the least recently used one is dropped.
    pub(crate) sessions_max: usize,
}

impl Faults {
    pub(crate) const NONE: Faults = Faults { reshape: 0, loss: 0, refusal: 0, sessions_max: 1_000 };
}

#[derive(Clone, Debug)]
struct RegionState {
    region: Region,
    leader: u64,
    sessions: BTreeMap<u64, Session>,
}

/// The cluster and what the scheduler knows about it.
pub(crate) struct Cluster {
    /// The raw data of all regions.
    pub(crate) data: BTreeMap<Bytes, Bytes>,
    /// The transactional data of all regions.
    pub(crate) engine: MemEngine,
    pub(crate) clock_ms: u64,
    pub(crate) faults: Faults,
    /// Number of commands that have written transactional data. Each is one entry of a log.
    pub(crate) log_entries: u32,
    /// Number of requests to stores, and for timestamps.
    pub(crate) requests: u32,
    /// Number of splits, merges, moves and leader transfers.
    pub(crate) changes: [u32; 4],
    rng: Jitter,
    locking: Locking,
    last_ts: u64,
    regions: Vec<RegionState>,
    reported: Vec<(Region, Peer)>,
    old_regions: Vec<Region>,
    delayed: Vec<StoreRequest>,
    next_id: u64,
    boundaries: Vec<Bytes>,
}

impl Cluster {
    /// A cluster with one region, which may be split at any of `boundaries`.
    pub(crate) fn new(seed: u64, faults: Faults, boundaries: Vec<Bytes>) -> Cluster {
        let peers =
            (1..=3).map(|store| Peer { id: store + 10, store_id: store, ..Peer::default() });
        let region = Region {
            id: 2,
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers: peers.collect(),
            ..Region::default()
        };
        let first = RegionState { region, leader: 11, sessions: BTreeMap::new() };
        let mut cluster = Cluster {
            data: BTreeMap::new(),
            rng: Jitter::new(seed),
            engine: MemEngine::new(),
            clock_ms: START_MS,
            log_entries: 0,
            requests: 0,
            changes: [0; 4],
            locking: Locking::default(),
            last_ts: 0,
            regions: vec![first],
            reported: Vec::new(),
            old_regions: Vec::new(),
            delayed: Vec::new(),
            faults,
            next_id: 100,
            boundaries,
        };
        cluster.report();
        cluster
    }

    /// A cluster without faults and with two regions, split at `boundary`.
    pub(crate) fn with_two_regions(boundary: Bytes) -> Cluster {
        let mut cluster = Cluster::new(1, Faults::NONE, vec![boundary]);
        cluster.split();
        cluster.report();
        cluster
    }

    pub(crate) fn stop_faults(&mut self) {
        self.faults = Faults::NONE;
        self.delayed.clear();
        self.report();
    }

    pub(crate) fn timestamp(&mut self) -> u64 {
        self.requests += 1;
        self.last_ts = (self.clock_ms << 18).max(self.last_ts + 1);
        self.last_ts
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.rng.next_u64() % n.max(1)
    }

    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }

    fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Reports all regions to the scheduler at once, so that it never has a gap between regions.
    fn report(&mut self) {
        let leader =
            |state: &RegionState| *peer(&state.region, state.leader).expect("a leader is a peer");
        self.reported =
            self.regions.iter().map(|state| (state.region.clone(), leader(state))).collect();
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
        let leader = (!self.chance(200)).then_some(leader);
        Some((region, leader))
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

    fn maybe_report(&mut self) {
        if self.chance(500) {
            self.report();
        }
    }

    /// Applies random changes between two messages.
    fn step(&mut self) {
        if self.chance(self.faults.reshape) {
            match self.below(8) {
                0..=2 => self.split(),
                3 | 4 => self.merge(),
                5 => self.move_peer(),
                _ => self.transfer_leader(),
            }
        }
        if !self.delayed.is_empty() && self.chance(300) {
            let at = self.below(self.delayed.len() as u64) as usize;
            let send = self.delayed.swap_remove(at);
            self.execute(&send);
        }
    }

    fn archive(&mut self, at: usize) {
        self.old_regions.push(self.regions[at].region.clone());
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
        self.archive(at);
        let region_id = self.id();
        let peer_ids: Vec<u64> = (0..3).map(|_| self.id()).collect();
        let state = &mut self.regions[at];
        state.region.region_epoch.as_mut().expect("always there").version += 1;
        let mut part = state.clone();
        state.region.end_key = boundary.clone();
        part.region.start_key = boundary;
        part.region.id = region_id;
        for (peer, id) in part.region.peers.iter_mut().zip(peer_ids) {
            peer.id = id;
        }
        part.leader = part.region.peers[0].id;
        self.regions.insert(at + 1, part);
        self.changes[0] += 1;
    }

    fn merge(&mut self) {
        if self.regions.len() < 2 {
            return;
        }
        let left = self.below(self.regions.len() as u64 - 1) as usize;
        let target_is_left = self.chance(500);
        let (target, source) = if target_is_left { (left, left + 1) } else { (left + 1, left) };
        self.archive(target);
        self.archive(source);
        let gone = self.regions[source].clone();
        let state = &mut self.regions[target];
        let version = |region: &Region| region.region_epoch.expect("always there").version;
        // Preparing the merge has increased the version of the source as well.
        let newer = version(&state.region).max(version(&gone.region) + 1) + 1;
        state.region.region_epoch.as_mut().expect("always there").version = newer;
        if target_is_left {
            state.region.end_key = gone.region.end_key;
        } else {
            state.region.start_key = gone.region.start_key;
        }
        for (client, session) in gone.sessions {
            let known = state.sessions.entry(client).or_insert(session.clone());
            if session.sequence > known.sequence {
                *known = session;
            }
        }
        let merged = state.region.id;
        self.regions.remove(source);
        let at = self.regions.iter().position(|state| state.region.id == merged);
        self.forget(at.expect("it has just grown"));
        self.changes[1] += 1;
    }

    fn move_peer(&mut self) {
        let at = self.below(self.regions.len() as u64) as usize;
        self.archive(at);
        let store = self.below(STORES) + 1;
        let id = self.id();
        let state = &mut self.regions[at];
        if state.region.peers.iter().any(|peer| peer.store_id == store) {
            return;
        }
        let leader = state.leader;
        let old = state.region.peers.iter_mut().find(|peer| peer.id != leader).expect("three");
        *old = Peer { id, store_id: store, ..Peer::default() };
        state.region.region_epoch.as_mut().expect("always there").conf_ver += 2;
        self.changes[2] += 1;
    }

    fn transfer_leader(&mut self) {
        let at = self.below(self.regions.len() as u64) as usize;
        let to = self.below(3) as usize;
        self.regions[at].leader = self.regions[at].region.peers[to].id;
        self.changes[3] += 1;
    }

    /// Delivers a message, or injects a fault.
    pub(crate) fn deliver(&mut self, send: &StoreRequest) -> Attempt {
        self.requests += 1;
        self.step();
        let lost = |sent| Attempt::Lost { sent, reason: "connection reset".to_owned() };
        if self.chance(self.faults.loss) {
            // Only commands are repeated after a response: a session must not be opened twice.
            let is_command = |request: &Request| matches!(request, Request::Txn(_));
            let may_repeat =
                matches!(&send.body, Payload::Request { request, .. } if is_command(request));
            return match self.below(if may_repeat { 6 } else { 5 }) {
                0 => lost(false),
                1 => lost(true),
                2 => {
                    self.execute(send);
                    lost(true)
                }
                3 => {
                    self.delayed.push(send.clone());
                    lost(true)
                }
                4 => {
                    self.delayed.push(send.clone());
                    let stale_command = Some(errorpb::StaleCommand::default());
                    region_error(errorpb::Error { stale_command, ..Default::default() })
                }
                _ => {
                    self.delayed.push(send.clone());
                    self.execute(send)
                }
            };
        }
        if self.chance(self.faults.refusal) {
            let mut error = errorpb::Error::default();
            match self.below(3) {
                0 => error.server_is_busy = Some(errorpb::ServerIsBusy::default()),
                1 => error.not_leader = Some(errorpb::NotLeader::default()),
                _ => {
                    error.proposal_in_merging_mode = Some(errorpb::ProposalInMergingMode::default())
                }
            }
            return region_error(error);
        }
        self.execute(send)
    }

    /// Checks and serves a message that has reached its store.
    fn execute(&mut self, send: &StoreRequest) -> Attempt {
        let at = self.regions.iter().position(|state| state.region.id == send.region.get());
        let on_store =
            |region: &Region| region.peers.iter().any(|p| p.store_id == send.peer.store_id);
        let Some(at) = at.filter(|at| on_store(&self.regions[*at].region)) else {
            let region_not_found = Some(errorpb::RegionNotFound { region_id: send.region.get() });
            return region_error(errorpb::Error { region_not_found, ..Default::default() });
        };
        let state = &self.regions[at];
        if state.leader != send.peer.id {
            let leader = peer(&state.region, state.leader).copied();
            let not_leader = errorpb::NotLeader { region_id: send.region.get(), leader };
            let not_leader = Some(not_leader);
            return region_error(errorpb::Error { not_leader, ..Default::default() });
        }
        if state.region.region_epoch != Some(send.epoch) {
            return self.epoch_not_match(at);
        }
        match &send.body {
            Payload::Request { request, .. } if matches!(**request, Request::Txn(_)) => {
                wire::decode(self.serve_command(wire::encode(send))).expect("a known response")
            }
            body => self.serve_raw(at, body),
        }
    }

    /// Returns an epoch error with the current neighbours, with this region only, with none, or
    /// with an outdated one.
    fn epoch_not_match(&mut self, at: usize) -> Attempt {
        let around = at.saturating_sub(1)..(at + 2).min(self.regions.len());
        let neighbours = self.regions[around].iter().map(|state| state.region.clone()).collect();
        let current_regions = match self.below(10) {
            0..=4 => neighbours,
            5 | 6 => vec![self.regions[at].region.clone()],
            7 => Vec::new(),
            _ if self.old_regions.is_empty() => Vec::new(),
            _ => {
                let old = self.below(self.old_regions.len() as u64) as usize;
                vec![self.old_regions[old].clone()]
            }
        };
        let epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
        region_error(errorpb::Error { epoch_not_match, ..Default::default() })
    }
}

/// The seeds to run; `FLOTILLA_SEEDS` sets their number.
pub(crate) fn seeds(default: u64) -> std::ops::Range<u64> {
    let wanted = std::env::var("FLOTILLA_SEEDS").ok().and_then(|text| text.parse().ok());
    0..wanted.unwrap_or(default)
}

fn region_error(error: errorpb::Error) -> Attempt {
    Attempt::RegionError(Box::new(error))
}

fn contains(region: &Region, key: &[u8]) -> bool {
    key >= &region.start_key[..] && (region.end_key.is_empty() || key < &region.end_key[..])
}

fn peer(region: &Region, id: u64) -> Option<&Peer> {
    region.peers.iter().find(|peer| peer.id == id)
}
