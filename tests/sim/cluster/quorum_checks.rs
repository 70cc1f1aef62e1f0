//! Quorum checks: a leader without a quorum steps down, and proposes no membership that would leave
//! none.

use super::Cluster;
use crate::invariants::Failure;
use crate::layout::store_index;
use crate::model::joint_after;
use crate::time::Nanos;
use engine::{Cf, Op};
use prost::Message;
use proto::{eraftpb, metapb};
use raftstore::RegionStatus;
use raftstore::keys::Key;
use raftstore::membership::ChangePeers;
use raftstore::msg::LogWrite;

/// How long a store has led a region with the same members.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderSince {
    term: u64,
    /// Membership version that the leader has applied.
    conf_ver: u64,
    since: Nanos,
}

impl Cluster {
    /// A leader that has heard from no majority for four election timeouts must have stepped down
    /// (Raft thesis §6.2).
    pub fn check_quorums(&mut self) -> Result<(), Failure> {
        let now = self.now();
        let timeout = self.config.election_timeout().times(4);
        for store in 0..self.processes.len() {
            let process = &self.processes[store];
            let rests = process.paused || now.saturating_sub(process.state_since) <= timeout;
            for status in self.statuses(store) {
                let region = status.region.id;
                self.record_leader(store, &status);
                let changed = self.changed_at.get(&region).copied().unwrap_or_default();
                let led =
                    self.leader_since.get(&(store, region)).map_or(now, |leader| leader.since);
                let settled = now.saturating_sub(changed.max(led)) > timeout;
                if rests || status.raft.role != raft::Role::Leader || !settled {
                    continue;
                }
                let heard = |other: usize| {
                    let last = self.last_received.get(&(region, store, other));
                    let last = last.max(self.store_heard.get(&(store, other)));
                    other == store || last.is_some_and(|at| now.saturating_sub(*at) <= timeout)
                };
                if !has_majority(&status.region, heard) {
                    let what = format!(
                        "store {} still leads region {region} in term {}, though it has heard \
                         from no majority for four election timeouts",
                        store + 1,
                        status.raft.term,
                    );
                    return Err(Failure::new("I14 a leader without a quorum steps down", what));
                }
            }
        }
        Ok(())
    }

    /// Updates `leader_since`.
    fn record_leader(&mut self, store: usize, status: &RegionStatus) {
        let key = (store, status.region.id);
        if status.raft.role != raft::Role::Leader {
            self.leader_since.remove(&key);
            return;
        }
        let conf_ver = status.region.region_epoch.unwrap_or_default().conf_ver;
        let now = self.now();
        let leader = LeaderSince { term: status.raft.term.0, conf_ver, since: now };
        let known = self.leader_since.entry(key).or_insert(leader);
        if (known.term, known.conf_ver) != (leader.term, leader.conf_ver) {
            *known = leader;
        }
    }

    /// An established leader knows which members are down, and must not propose a membership whose
    /// majority depends on them.
    pub(super) fn check_changes(&self, store: usize, write: &LogWrite) -> Result<(), Failure> {
        let now = self.now();
        let timeout = self.config.election_timeout().times(3);
        let before = |at: Nanos| now.saturating_sub(at) > timeout;
        for op in write.batch.ops() {
            let Some((region, change)) = change_in(op) else { continue };
            let Some(status) = self.status(store, region) else { continue };
            let led = self.leader_since.get(&(store, region));
            let knows = led
                .is_some_and(|leader| leader.term == change.term && before(leader.since))
                && before(self.processes[store].state_since);
            if !knows || status.raft.term.0 != change.term {
                continue;
            }
            let Ok(ChangePeers { changes, .. }) = ChangePeers::decode(change.context) else {
                continue;
            };
            let Some(peers) = joint_after(&status.region, &changes) else { continue };
            let after = metapb::Region { peers, ..(*status.region).clone() };
            let is_alive = |place: usize| {
                let process = &self.processes[place];
                // A delayed message may arrive long after its sender has crashed.
                let heard = self.last_received.get(&(region, store, place));
                let heard = heard.max(self.store_heard.get(&(store, place)));
                let is_heard = heard.is_some_and(|at| now <= *at + self.config.election_timeout());
                process.is_up() || !before(process.state_since) || is_heard
            };
            if !changes.is_empty() && !has_majority(&after, is_alive) {
                let what = format!(
                    "store {} proposes {changes:?} for region {region}, after which no majority \
                     of {:?} \
                     would be running",
                    store + 1,
                    after.peers,
                );
                return Err(Failure::new("I14 membership changes keep a majority", what));
            }
        }
        Ok(())
    }
}

/// The membership change in a log write.
fn change_in(op: &Op) -> Option<(u64, eraftpb::Entry)> {
    let Op::Put { cf: Cf::Raft, key, value } = op else { return None };
    let Ok(Key::LogEntry(region, _)) = Key::decode(Cf::Raft, key) else { return None };
    let entry = eraftpb::Entry::decode(value.clone()).ok()?;
    let is_change = entry.entry_type() != eraftpb::EntryType::EntryNormal;
    is_change.then_some((region.get(), entry))
}

/// Whether the members for which `heard` returns true are a majority; in a joint membership, of
/// both voter sets.
pub(super) fn has_majority(region: &metapb::Region, heard: impl Fn(usize) -> bool) -> bool {
    use proto::metapb::PeerRole::{DemotingVoter, IncomingVoter, Voter};
    let majority = |roles: [metapb::PeerRole; 2]| {
        let voters = region.peers.iter().filter(|peer| roles.contains(&peer.role()));
        let stores: Vec<usize> = voters.map(|peer| store_index(peer.store_id)).collect();
        stores.iter().filter(|store| heard(**store)).count() * 2 > stores.len()
    };
    majority([Voter, IncomingVoter]) && majority([Voter, DemotingVoter])
}
