//! One cluster: its regions, its group of schedulers, and the real core on the group's leader.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Cf, Op};
use proto::{codec, metapb, pdpb};
use scheduler::core::{Change, Config, Error, Group, GroupChange, Record, Scheduler};
use scheduler::membership::{self, Member, MemberList, MemberState, Step};

use super::replicas::{Replicas, Running};
use crate::failure::Failure;
use crate::rng::Rng;

/// The wall clock at the start of a run.
const START_MS: u64 = 1_700_000_000_000;
const STORE_DISCONNECT_MS: u64 = 4000;
const STORE_DOWN_MS: u64 = 20_000;
const SCHEDULER_CATCH_UP_STEPS_MAX: u64 = 6;
const TEND_MS: u64 = 500;
pub(super) const HEARTBEAT_MS: u64 = 1000;
/// For this long after a join no active voter is removed.
const REMOVAL_DELAY_MS: u64 = 5000;

pub(super) struct Cluster {
    config: Config,
    pub(super) records: BTreeMap<Bytes, Bytes>,
    pub(super) list: MemberList,
    pub(super) schedulers: Replicas,
    pub(super) regions: Vec<Replicas>,
    pub(super) running_stores: Running,
    pub(super) running_members: Running,
    /// The core of the last leader, with its term.
    core: Option<(u64, Scheduler)>,
    /// A change of the group that the core has chosen, and the list that it was chosen for.
    chosen: Option<(GroupChange, MemberList)>,
    joined_ms: u64,
    now_ms: u64,
    catch_up_steps_max: u64,
}

/// The id of the cluster that was founded after so many others.
pub(super) fn id_at(position: usize) -> u64 {
    proto::cluster_id::founded_at(START_MS + position as u64, 0)
}

pub(super) fn member(name: &str, address: &str) -> Member {
    let peer_address = address.to_owned();
    let client_url = format!("http://{address}");
    Member { name: name.to_owned(), peer_address, client_url, ..Member::default() }
}

impl Cluster {
    pub(super) fn new(
        id: u64,
        first_members: Vec<Member>,
        initial_stores: u32,
        catch_up_steps_max: u64,
        now_ms: u64,
    ) -> Cluster {
        let members: Vec<_> =
            (1..).zip(first_members).map(|(id, it)| Member { id, ..it }).collect();
        let ids: Vec<_> = members.iter().map(|member| member.id.into()).collect();
        let region = scheduler::journal::region(&ids);
        Cluster {
            config: Config {
                initial_stores,
                replicas: initial_stores.min(3),
                store_down_ms: STORE_DISCONNECT_MS,
                max_store_down_ms: STORE_DOWN_MS,
                ..Config::default()
            },
            records: BTreeMap::new(),
            list: MemberList { group_id: id, version: 0, last_id: ids.len() as u64, members },
            schedulers: Replicas::new(region, SCHEDULER_CATCH_UP_STEPS_MAX, now_ms),
            regions: Vec::new(),
            running_stores: Running::new(),
            running_members: Running::new(),
            core: None,
            chosen: None,
            joined_ms: 0,
            now_ms,
            catch_up_steps_max,
        }
    }

    pub(super) fn unix_ms(&self) -> u64 {
        START_MS + self.now_ms
    }

    /// The core of the last leader, which has all records even if it no longer serves.
    pub(super) fn last_core(&self) -> Option<&Scheduler> {
        self.core.as_ref().map(|(_, core)| core)
    }

    /// The core of the leader, if there is one that can commit.
    pub(super) fn core(&self) -> Option<&Scheduler> {
        let (term, core) = self.core.as_ref()?;
        let serves = *term == self.schedulers.term
            && self.running_members.contains(&self.schedulers.leader?.id)
            && self.schedulers.can_commit(&self.running_members);
        serves.then_some(core)
    }

    /// Lets the leader decide, and commits the change. Returns `None` if there is no leader.
    pub(super) fn decide<R>(
        &mut self,
        decide: impl FnOnce(&mut Scheduler, u64) -> Result<(Change, R), Error>,
    ) -> Option<Result<R, Error>> {
        self.core()?;
        let unix_ms = self.unix_ms();
        let decided = decide(&mut self.core.as_mut()?.1, unix_ms);
        Some(decided.map(|(change, answer)| {
            self.commit(change);
            answer
        }))
    }

    fn commit(&mut self, change: Change) {
        for op in change.batch(Cf::Raw).ops() {
            match op {
                Op::Put { key, value, .. } => self.records.insert(key.clone(), value.clone()),
                Op::Delete { key, .. } => self.records.remove(key),
                Op::DeleteRange { .. } => unreachable!("a change deletes single records"),
            };
        }
        let unix_ms = self.unix_ms();
        self.core.as_mut().expect("a core has made the change").1.apply(change, unix_ms);
    }

    pub(super) fn group(&self) -> Group {
        let peers = self.schedulers.meta.peers.iter();
        let active = peers.filter(|peer| self.schedulers.is_active(peer, self.now_ms));
        Group {
            list: self.list.clone(),
            leader: self.schedulers.leader.map_or(0, |leader| leader.id),
            voters: self.schedulers.voters().map(|peer| peer.id).collect(),
            active: active.map(|peer| peer.id).collect(),
            broken_links: Vec::new(),
        }
    }

    /// The listed members that answer.
    fn responding(&self) -> Vec<u64> {
        let listed = self.list.members.iter().map(|member| member.id);
        listed.filter(|id| self.running_members.contains(id)).collect()
    }

    /// Serves the request of a new member, and returns its id.
    pub(super) fn join(&mut self, new: &Member) -> Option<u64> {
        self.core()?;
        if let Some(next) = membership::join(&self.list, new, &self.responding()).ok()? {
            self.list = next;
            self.joined_ms = self.now_ms;
        }
        let mut members = self.list.members.iter();
        members.find(|member| member.join_token == new.join_token).map(|member| member.id)
    }

    /// Lists a member at the address that it has announced.
    pub(super) fn announce(&mut self, id: u64, address: &str) {
        if let Some(known) = membership::find(&self.list, id)
            && known.peer_address != address
            && self.core().is_some()
        {
            let Member { peer_address, client_url, .. } = member("", address);
            let moved = Member { peer_address, client_url, ..known.clone() };
            self.list = membership::with_member(&self.list, moved);
        }
    }

    pub(super) fn step(&mut self, rng: &mut Rng, now_ms: u64) -> Result<(), Failure> {
        self.now_ms = now_ms;
        self.schedulers.step(&self.running_members, rng, now_ms)?;
        self.open_core();
        let mut news = Vec::new();
        for (at, region) in self.regions.iter_mut().enumerate() {
            let before = (region.term, region.meta.region_epoch);
            region.step(&self.running_stores, rng, now_ms)?;
            let is_due = (now_ms + 250 * at as u64).is_multiple_of(HEARTBEAT_MS);
            if is_due || before != (region.term, region.meta.region_epoch) {
                news.push(at);
            }
        }
        if self.core().is_none() {
            self.chosen = None;
            return Ok(());
        }
        self.create_regions();
        news.into_iter().for_each(|at| self.report_region(at));
        self.change_group();
        if now_ms.is_multiple_of(TEND_MS) {
            self.tend();
        }
        Ok(())
    }

    /// A new leader knows only the records.
    fn open_core(&mut self) {
        let term = self.schedulers.term;
        let is_open = self.core.as_ref().is_some_and(|(known, _)| *known == term);
        if is_open
            || self.schedulers.committed_ms != self.now_ms
            || self.schedulers.leader.is_none()
        {
            return;
        }
        let decode = |(key, value): (&Bytes, &Bytes)| Record::decode(key, value);
        let records = self.records.iter().map(decode).collect::<Result<_, _>>();
        let records = records.expect("the records are the core's own");
        let opened =
            Scheduler::open(self.config.clone(), records, self.list.group_id, self.unix_ms());
        let (core, change) = opened.expect("the records are the core's own");
        self.core = Some((term, core));
        self.chosen = None;
        self.commit(change);
    }

    /// Creates the planned regions, and splits the first one.
    fn create_regions(&mut self) {
        let Some(core) = self.core().filter(|_| self.regions.is_empty()) else { return };
        let planned = core.scan_regions(b"", b"", 2);
        let mut metas: Vec<_> = planned.into_iter().map(|info| info.meta.clone()).collect();
        let Some(mut left) = metas.first().cloned() else { return };
        let ids = self.decide(|core, _| core.ask_split(&left, 1));
        let ids = ids.and_then(Result::ok).expect("the leader serves").remove(0);
        left.region_epoch.get_or_insert_default().version += 1;
        let start_key = codec::encode(b"m");
        let mut right = metapb::Region { id: ids.new_region_id, start_key, ..left.clone() };
        right.peers.iter_mut().zip(ids.new_peer_ids).for_each(|(peer, id)| peer.id = id);
        left.end_key = right.start_key.clone();
        let parts = [left, right];
        self.decide(|core, _| Ok((core.report_split(parts.to_vec())?, ())));
        metas.splice(..1, parts);
        let create = |meta| Replicas::new(meta, self.catch_up_steps_max, self.now_ms);
        self.regions = metas.into_iter().map(create).collect();
    }

    fn report_region(&mut self, at: usize) {
        if self.regions[at].leader.is_none() {
            return;
        }
        let report = self.regions[at].heartbeat(self.now_ms).into();
        let answer = self.decide(|core, unix_ms| core.region_heartbeat(report, unix_ms));
        if let Some(Ok(Some(instruction))) = answer {
            self.execute(&instruction);
        }
    }

    fn execute(&mut self, instruction: &pdpb::RegionHeartbeatResponse) {
        let is_meant = |region: &Replicas| {
            region.meta.id == instruction.region_id
                && region.meta.region_epoch == instruction.region_epoch
                && region.leader.map(|it| it.id) == instruction.target_peer.map(|it| it.id)
        };
        let Some(at) = self.regions.iter().position(is_meant) else { return };
        let region = &mut self.regions[at];
        let successor = instruction.transfer_leader.as_ref().and_then(|transfer| transfer.peer);
        let is_done = match (&instruction.change_peer_v2, successor) {
            (Some(change), _) => region.change_peers(&change.changes, &self.running_stores),
            (None, Some(successor)) => region.transfer(successor.id, &self.running_stores),
            (None, None) => unreachable!("no region is due to split or merge: {instruction:?}"),
        };
        if is_done {
            self.report_region(at);
        }
    }

    fn tend(&mut self) {
        self.decide(|core, unix_ms| Ok((core.maintain(unix_ms)?, ())));
        let instructions = self.decide(|core, unix_ms| Ok(core.tick(unix_ms)));
        for instruction in instructions.and_then(Result::ok).unwrap_or_default() {
            self.execute(&instruction);
        }
        let group = self.group();
        let tended = self.decide(|core, unix_ms| core.tend_nodes(&group, unix_ms));
        let chosen = tended.and_then(|tended| tended.expect("the loop has no cause to fail"));
        self.chosen = chosen.map(|change| (change, group.list));
    }

    /// Follows the core's choice of the previous step, and takes one step towards the list.
    fn change_group(&mut self) {
        if let Some((change, decided_on)) = self.chosen.take()
            && let Ok(Some(next)) =
                membership::follow(&self.list, &decided_on, change, &self.responding())
        {
            self.list = next;
        }
        let members = &self.list.members;
        let is_settled = members.iter().all(|member| member.state() == MemberState::Voter)
            && members.len() == self.schedulers.meta.peers.len();
        let Some(leader) = self.schedulers.leader.filter(|_| !is_settled) else { return };
        let is_deferring = self.now_ms < self.joined_ms + REMOVAL_DELAY_MS;
        let deferred = if is_deferring { self.group().active } else { Vec::new() };
        for step in membership::steps(&self.list, &self.schedulers.status(leader), &deferred) {
            let is_taken = match step {
                Step::ChangePeer(change) => {
                    self.schedulers.change_peers(&[change], &self.running_members)
                }
                Step::Write(next) => {
                    self.list = next;
                    true
                }
            };
            if is_taken || self.core().is_none() {
                break;
            }
        }
    }

    pub(super) fn store(&self, id: u64) -> Option<&metapb::Store> {
        self.last_core()?.store(id.into()).map(|store| &store.meta)
    }

    /// Whether a running peer of a region has another one at this address.
    pub(super) fn store_calls(&self, address: &str) -> bool {
        self.regions.iter().any(|region| {
            let stores = || region.meta.peers.iter().map(|peer| peer.store_id);
            stores().any(|id| self.running_stores.contains(&id))
                && stores().filter_map(|id| self.store(id)).any(|store| store.address == address)
        })
    }

    pub(super) fn scheduler_calls(&self, address: &str) -> bool {
        !self.responding().is_empty()
            && self.list.members.iter().any(|member| member.peer_address == address)
    }

    /// The members, in one line.
    pub(super) fn describe_group(&self) -> String {
        let describe = |it: &Member| format!("{} {} {:?}", it.id, it.name, it.state());
        Vec::from_iter(self.list.members.iter().map(describe)).join(", ")
    }
}
