//! Comparing the data of a region's peers.
//!
//! 1. The leader proposes `ComputeHash`. Every applier takes a snapshot of the engine at that
//!    entry, the scanner hashes it ([`crate::scan::data_hash`]), and the peer sends the hash to the
//!    leader.
//! 2. The leader waits for the hashes of all live peers. The hash that a majority of the voters has
//!    is right; the leader proposes it as `VerifyHash`. If there is none, nothing is proposed and
//!    all peers go on; if the hashes differ, an alarm is raised.
//! 3. Every peer compares its own hash with that of the majority. One that differs is *damaged*.
//!    The entry also names those that have sent a wrong hash, which a restart makes them forget.
//!
//! A damaged peer stops serving at once and has the applier record the damage, so it does not serve
//! after a restart either. It still votes, stores the log and applies entries, because the region
//! may need its vote; a damaged leader transfers its leadership. Its store reports it to the
//! scheduler, which replaces it by a peer with a new id: so nothing that the old peer has promised
//! to Raft is taken back. A snapshot that the peer gets meanwhile replaces its data and ends the
//! damage.
//!
//! # Entries of the first release
//! A log may still hold a `VerifyHash` with the leader's own hash. It lacks the entry context
//! [`BY_MAJORITY`] and is ignored, because that leader may be the damaged one.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::flotillapb::admin::OutvotedPeer;
use proto::ids::{PeerId, RegionId};
use proto::metapb::{self, PeerRole};
use proto::raft_serverpb::ExtraMessageType;
use raft::LogIndex;

use super::propose::refused;
use super::{Context, Peer};
use crate::command::{BY_MAJORITY, Command};
use crate::error::RegionError;
use crate::msg::{ConsistencyHash, DataHash, RequestHeader};
use crate::records::Damage;
use crate::reply::Reply;

/// Comparisons remembered while one of the hashes is missing.
const COMPARISONS_MAX: usize = 4;

#[derive(Debug)]
struct Comparison {
    index: LogIndex,
    own: Option<DataHash>,
    majority: Option<u64>,
}

/// A check that was requested of this leader.
#[derive(Debug)]
struct Request {
    index: LogIndex,
    reply: Reply<ConsistencyHash>,
    /// The hashes of all peers, as far as they have arrived.
    hashes: BTreeMap<PeerId, u64>,
    /// The tick from which missing hashes are no longer awaited. It is set when this peer has its
    /// own hash.
    deadline_tick: Option<u64>,
    /// The hash of the majority is on its way through the log.
    decided: bool,
}

/// What the hashes of a region's peers say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// More than half of the voters have this hash.
    Majority(u64),
    /// The hashes differ, and none has a majority.
    Disputed,
    /// Too few hashes have arrived.
    Unknown,
}

/// This peer's data are wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    pub(super) damage: Damage,
    /// The region's version when the data were hashed.
    pub(super) version: u64,
}

/// The comparisons that are under way, and their outcome.
///
/// A peer learns its own hash and that of the majority in either order. If it was restarted or got
/// a snapshot in between, it has no hash of that index and compares nothing.
#[derive(Debug, Default)]
pub(super) struct ConsistencyChecks {
    comparisons: Vec<Comparison>,
    requests: Vec<Request>,
    damage: Option<Damage>,
    /// The applier has not confirmed yet that `damage` is recorded.
    recording: bool,
    /// Faults that the next `StoreReady` reports to the operators.
    pub(super) alarms: Vec<String>,
}

impl ConsistencyChecks {
    /// Whether nobody waits for a result. An open comparison continues when the missing hash
    /// arrives.
    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.alarms.is_empty()
    }

    /// Whether there is nothing to remember.
    pub(super) fn is_empty(&self) -> bool {
        self.is_idle() && self.comparisons.is_empty() && self.damage.is_none()
    }

    fn add_request(&mut self, index: LogIndex, reply: Reply<ConsistencyHash>) {
        let (hashes, deadline_tick, decided) = Default::default();
        self.requests.push(Request { index, reply, hashes, deadline_tick, decided });
    }

    /// Records this peer's own hash. If the check was requested here, the hashes of the others are
    /// awaited until `deadline_tick`.
    fn on_own_hash(
        &mut self,
        me: PeerId,
        own: DataHash,
        deadline_tick: u64,
    ) -> Result<(), Mismatch> {
        if let Some(request) = self.requests.iter_mut().find(|r| r.index == own.index) {
            request.hashes.insert(me, own.hash);
            request.deadline_tick = Some(deadline_tick);
        }
        self.compare(own.index, |comparison| comparison.own = Some(own))
    }

    /// Records the hash of another peer, if the check was requested here.
    fn on_hash(&mut self, from: PeerId, index: LogIndex, hash: u64) {
        if let Some(request) = self.requests.iter_mut().find(|request| request.index == index) {
            request.hashes.insert(from, hash);
        }
    }

    /// Returns the checks that can be decided, each once: all `awaited` peers have sent their hash,
    /// or the deadline is over.
    fn decide(
        &mut self,
        tick: u64,
        awaited: &[PeerId],
        voters: &[PeerId],
    ) -> Vec<(LogIndex, Verdict)> {
        let is_due = |request: &&mut Request| {
            let complete = || awaited.iter().all(|peer| request.hashes.contains_key(peer));
            let deadline = request.deadline_tick;
            !request.decided && deadline.is_some_and(|deadline| tick >= deadline || complete())
        };
        let due = self.requests.iter_mut().filter(is_due);
        due.map(|request| {
            request.decided = true;
            (request.index, verdict(&request.hashes, voters))
        })
        .collect()
    }

    /// The peers that have sent another hash than `majority` for the check at `index`.
    pub(super) fn outvoted(&self, index: LogIndex, majority: u64) -> Vec<OutvotedPeer> {
        let own = self.comparisons.iter().find(|c| c.index == index).and_then(|c| c.own);
        let since_ms = own.map_or(0, |own| own.at_ms);
        let hashes = self.requests.iter().filter(|r| r.index == index).flat_map(|r| &r.hashes);
        let wrong = hashes.filter(|(_, hash)| **hash != majority);
        wrong.map(|(peer, &hash)| OutvotedPeer { peer_id: peer.get(), hash, since_ms }).collect()
    }

    /// The hash of the majority is committed: compares it, and answers the request.
    fn on_majority_hash(
        &mut self,
        index: LogIndex,
        hash: u64,
        peers: &[metapb::Peer],
    ) -> Result<(), Mismatch> {
        for request in self.requests.extract_if(.., |request| request.index == index) {
            let found = |peer: &&metapb::Peer| request.hashes.get(&PeerId::from(peer.id)).copied();
            let differs = |peer: &&metapb::Peer| found(peer).is_some_and(|found| found != hash);
            let damaged = peers.iter().filter(differs).copied().collect();
            let silent = peers.iter().filter(|peer| found(peer).is_none()).copied().collect();
            request.reply.send(Ok(ConsistencyHash { index, hash, damaged, silent }));
        }
        self.compare(index, |comparison| comparison.majority = Some(hash))
    }

    /// Refuses the request for the check at `index` and ends the comparison.
    pub(super) fn abandon(&mut self, index: LogIndex, error: &RegionError) {
        self.comparisons.retain(|comparison| comparison.index != index);
        let refused = self.requests.extract_if(.., |request| request.index == index);
        refused.for_each(|request| request.reply.fail(error.clone()));
    }

    fn compare(
        &mut self,
        index: LogIndex,
        set: impl FnOnce(&mut Comparison),
    ) -> Result<(), Mismatch> {
        let at = self.comparisons.iter().position(|comparison| comparison.index == index);
        let at = at.unwrap_or_else(|| {
            if self.comparisons.len() >= COMPARISONS_MAX {
                self.comparisons.remove(0);
            }
            self.comparisons.push(Comparison { index, own: None, majority: None });
            self.comparisons.len() - 1
        });
        set(&mut self.comparisons[at]);
        let Comparison { own: Some(own), majority: Some(majority), .. } = self.comparisons[at]
        else {
            return Ok(());
        };
        self.comparisons.remove(at);
        if own.hash == majority {
            return Ok(());
        }
        let DataHash { hash, version, at_ms, .. } = own;
        let damage = Damage { index, hash, majority_hash: majority, since_ms: at_ms };
        Err(Mismatch { damage, version })
    }
}

fn verdict(hashes: &BTreeMap<PeerId, u64>, voters: &[PeerId]) -> Verdict {
    let holders = |hash: u64| voters.iter().filter(move |voter| hashes.get(voter) == Some(&hash));
    let mut found = hashes.values().copied();
    if let Some(hash) = found.clone().find(|hash| 2 * holders(*hash).count() > voters.len()) {
        return Verdict::Majority(hash);
    }
    let first = found.next();
    if found.any(|hash| Some(hash) != first) { Verdict::Disputed } else { Verdict::Unknown }
}

/// How long a leader waits for the hashes of the others after it has its own.
const HASHES_WAIT_TICKS: u64 = 200;

/// Damage that concerns other regions, too: those that were split off after the data were hashed.
pub(crate) type SharedDamage = (Damage, Vec<RegionId>);

impl Peer {
    /// Starts a comparison of the region's data on all its peers.
    pub(crate) fn check_consistency(
        &mut self,
        header: &RequestHeader,
        reply: Reply<ConsistencyHash>,
        context: &Context<'_>,
    ) {
        if let Err(error) = self.check_request(header, context) {
            return reply.fail(error);
        }
        match self.propose_command(Command::ComputeHash, context) {
            Ok(index) => {
                self.consistency.get_or_insert_default().add_request(index, reply);
            }
            Err(error) => reply.fail(error),
        }
    }

    /// The scanner has hashed this peer's data.
    pub(crate) fn on_hash_computed(
        &mut self,
        own: DataHash,
        context: &Context<'_>,
    ) -> Option<SharedDamage> {
        if own.index <= self.restored_index {
            // The data have been replaced by a snapshot since.
            return None;
        }
        let leader = self.raft.leader_id().map(|id| PeerId::from(id.0));
        let leader = leader.filter(|id| *id != self.peer_id()).and_then(|id| self.find_peer(id));
        if let Some(leader) = leader {
            let kind = ExtraMessageType::MsgDataHash;
            let mut message = self.extra_message(leader, kind, own.index);
            if let Some(extra) = &mut message.extra_msg {
                extra.hash = own.hash;
            }
            self.outgoing.messages.push(message);
        }
        let me = self.peer_id();
        let deadline_tick = context.tick + HASHES_WAIT_TICKS;
        let checks = self.consistency.get_or_insert_default();
        let compared = checks.on_own_hash(me, own, deadline_tick);
        self.decide_checks(context);
        self.finish_comparison(compared, context)
    }

    /// Another peer has hashed its data.
    pub(crate) fn on_data_hash(
        &mut self,
        from: PeerId,
        index: LogIndex,
        hash: u64,
        context: &Context<'_>,
    ) {
        if let Some(checks) = &mut self.consistency {
            checks.on_hash(from, index, hash);
            self.decide_checks(context);
        }
    }

    /// A hash to compare with was committed.
    pub(crate) fn on_verify_hash(
        &mut self,
        index: LogIndex,
        hash: u64,
        by_majority: bool,
        context: &Context<'_>,
    ) -> Option<SharedDamage> {
        let region = self.region.meta().clone();
        let checks = self.consistency.get_or_insert_default();
        let compared = if by_majority {
            checks.on_majority_hash(index, hash, &region.peers)
        } else {
            checks.abandon(index, &refused("an earlier leader has ended the check"));
            Ok(())
        };
        self.finish_comparison(compared, context)
    }

    /// Proposes the hash of the majority for each check that can be decided.
    pub(super) fn decide_checks(&mut self, context: &Context<'_>) {
        let open = self.consistency.as_ref().is_some_and(|checks| !checks.is_idle());
        if !open || !self.is_leader() {
            return;
        }
        let region = self.region.meta().clone();
        let ids = || region.peers.iter().map(|peer| PeerId::from(peer.id));
        let awaited: Vec<_> = ids().filter(|id| self.is_live(*id, context)).collect();
        let voters = region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
        let voters: Vec<_> = voters.map(|peer| PeerId::from(peer.id)).collect();
        let checks = self.consistency.get_or_insert_default();
        for (index, verdict) in checks.decide(context.tick, &awaited, &voters) {
            let decided = match verdict {
                Verdict::Majority(hash) => {
                    let checks = self.consistency.as_ref();
                    let outvoted = checks.map_or(Vec::new(), |checks| checks.outvoted(index, hash));
                    let command = Command::VerifyHash { index, hash, outvoted };
                    let mark = Bytes::from_static(BY_MAJORITY);
                    self.propose_with_context(mark, command, context).map(|_| ())
                }
                Verdict::Disputed => Err(self.on_dispute(index)),
                Verdict::Unknown => {
                    Err(refused("too few voters have sent the hash of their data in time"))
                }
            };
            if let Err(error) = decided {
                self.consistency.get_or_insert_default().abandon(index, &error);
            }
        }
    }

    /// Raises an alarm. Which data are right is unknown, so no peer is stopped.
    fn on_dispute(&mut self, index: LogIndex) -> RegionError {
        let region = self.region.id();
        let text = format!(
            "region {region}: the data of its peers differ at index {index}, and no majority agrees"
        );
        self.consistency.get_or_insert_default().alarms.push(text.clone());
        refused(text)
    }

    fn finish_comparison(
        &mut self,
        compared: Result<(), Mismatch>,
        context: &Context<'_>,
    ) -> Option<SharedDamage> {
        let found = compared.err().map(|Mismatch { damage, version }| {
            self.mark_damaged(damage, context);
            let parts = if version == self.epoch().version { vec![] } else { self.region.parts() };
            (damage, parts)
        });
        if self.consistency.as_ref().is_some_and(|checks| checks.is_empty()) {
            self.consistency = None;
        }
        found
    }

    /// This peer's data are wrong: it stops serving, and the applier records it.
    pub(crate) fn mark_damaged(&mut self, damage: Damage, context: &Context<'_>) {
        // A snapshot is about to replace the data.
        if self.is_damaged() || !self.snapshot.is_none() || !self.is_initialized() {
            return;
        }
        let checks = self.consistency.get_or_insert_default();
        checks.damage = Some(damage);
        checks.recording = true;
        let region = self.region.id();
        self.apply.tasks.push(crate::apply::ApplyTask::MarkDamaged { region, damage });
        self.on_damage_found(damage, context);
    }

    fn on_damage_found(&mut self, damage: Damage, context: &Context<'_>) {
        let region = self.region.id();
        let peer = self.peer_id();
        let Damage { index, hash, majority_hash, .. } = damage;
        let checks = self.consistency.get_or_insert_default();
        checks.alarms.push(format!(
            "region {region}: the data of peer {peer} differ from those of the majority at index \
             {index}: hash {hash:016x}, not {majority_hash:016x}; it serves no requests and has to \
             be replaced"
        ));
        self.stop_serving(context);
    }

    /// The applier reports recorded damage, which was found here, read from disk, or inherited by a
    /// split or merge.
    pub(super) fn on_damage_recorded(&mut self, damage: Damage, context: &Context<'_>) {
        let checks = self.consistency.get_or_insert_default();
        checks.recording = false;
        if checks.damage.replace(damage).is_none() {
            self.on_damage_found(damage, context);
        }
    }

    /// The data have been replaced by those of a snapshot at `index`.
    pub(super) fn on_data_replaced(&mut self, index: LogIndex) {
        self.consistency = None;
        self.restored_index = index;
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        self.consistency.as_ref().and_then(|checks| checks.damage)
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.damage().is_some()
    }

    /// Whether the applier is about to rewrite the region's record, which a snapshot replaces.
    pub(super) fn is_recording_damage(&self) -> bool {
        self.consistency.as_ref().is_some_and(|checks| checks.recording)
    }

    /// Transfers the leadership of a damaged peer, as soon as another one can take it.
    pub(super) fn tick_damaged(&mut self, context: &Context<'_>) {
        if self.is_damaged() {
            self.transfer_to_best(|_| true, context);
        }
    }

    /// Answers the requests for a comparison that this peer cannot complete any more.
    pub(super) fn fail_consistency_requests(&mut self, error: &RegionError) {
        let requests = self.consistency.iter_mut().flat_map(|checks| checks.requests.drain(..));
        requests.for_each(|request| request.reply.fail(error.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: LogIndex = LogIndex(7);

    fn own(index: LogIndex, hash: u64) -> DataHash {
        DataHash { region: 2.into(), index, version: 5, hash, at_ms: 99 }
    }

    fn peers(ids: &[u64]) -> Vec<PeerId> {
        ids.iter().map(|id| PeerId::from(*id)).collect()
    }

    #[test]
    fn the_later_hash_compares() {
        let mut checks = ConsistencyChecks::default();
        let later = LogIndex(9);
        let me = PeerId::from(1);
        assert_eq!(checks.on_own_hash(me, own(AT, 1), 0), Ok(()));
        assert_eq!(checks.on_majority_hash(later, 2, &[]), Ok(()));
        assert_eq!(checks.on_majority_hash(AT, 1, &[]), Ok(()));
        let damage = Damage { index: later, hash: 3, majority_hash: 2, since_ms: 99 };
        let mismatch = Err(Mismatch { damage, version: 5 });
        assert_eq!(checks.on_own_hash(me, own(later, 3), 0), mismatch);
        assert!(checks.is_empty());
    }

    #[test]
    fn the_number_of_open_comparisons_is_bounded() {
        let mut checks = ConsistencyChecks::default();
        for index in 0..100 {
            assert_eq!(checks.on_own_hash(1.into(), own(LogIndex(index), 1), 0), Ok(()));
        }
        assert_eq!(checks.comparisons.len(), COMPARISONS_MAX);
    }

    #[test]
    fn more_than_half_of_the_voters_decide_whoever_leads() {
        use Verdict::{Disputed, Majority, Unknown};
        let decide = |hashes: &[(u64, u64)], voters: &[u64]| {
            let hashes = hashes.iter().map(|(peer, hash)| (PeerId::from(*peer), *hash));
            verdict(&hashes.collect(), &peers(voters))
        };
        assert_eq!(decide(&[(1, 8), (2, 9), (3, 9)], &[1, 2, 3]), Majority(9), "1 leads");
        assert_eq!(decide(&[(1, 9), (3, 9)], &[1, 2, 3]), Majority(9), "one is down");
        assert_eq!(decide(&[(1, 7), (2, 8), (3, 9)], &[1, 2, 3]), Disputed);
        assert_eq!(decide(&[(1, 8), (2, 9)], &[1, 2]), Disputed);
        assert_eq!(decide(&[(1, 9)], &[1, 2, 3]), Unknown, "no hash but the leader's");
        assert_eq!(decide(&[(1, 8), (2, 9), (3, 9), (4, 9)], &[1, 2]), Disputed, "3, 4: learners");
    }

    #[test]
    fn a_check_is_decided_once_when_all_hashes_are_there_or_the_deadline_is_over() {
        let mut checks = ConsistencyChecks::default();
        let voters = peers(&[1, 2, 3]);
        checks.add_request(AT, Reply::new(|_| ()));
        checks.on_hash(2.into(), AT, 9);
        assert_eq!(checks.decide(1000, &voters, &voters), [], "the own hash is missing");
        checks.on_own_hash(1.into(), own(AT, 9), 20).unwrap();
        assert_eq!(checks.decide(19, &voters, &voters), [], "3 is awaited");
        assert_eq!(checks.decide(20, &voters, &voters), [(AT, Verdict::Majority(9))]);
        assert_eq!(checks.decide(21, &voters, &voters), []);
    }
}
