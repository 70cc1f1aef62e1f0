//! Comparisons of this peer's data with those of the region's other peers, and their outcome.
//!
//! Every peer hashes its data at the same index and sends the hash to the leader. The hash that a
//! majority of the voters has is right. The leader puts it in the log, where every peer finds it
//! and compares it with its own; the two become known in either order. A peer that was restarted,
//! or got a snapshot in between, has no hash of that index and compares nothing; the entry names
//! it if the hash that it sent was wrong.

use std::collections::BTreeMap;

use proto::flotillapb::admin::OutvotedPeer;
use proto::ids::PeerId;
use proto::metapb;
use raft::LogIndex;

use crate::error::RegionError;
use crate::msg::{ConsistencyHash, DataHash};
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
    /// The tick from which on missing hashes are not awaited. Known when this peer has its own.
    deadline_tick: Option<u64>,
    /// The hash of the majority is on its way through the log.
    decided: bool,
}

/// What the hashes of a region's peers say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// More than half of the voters have this hash.
    Majority(u64),
    /// The hashes differ, and none has a majority.
    Disputed,
    /// Too few have arrived.
    Unknown,
}

/// This peer's data are wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mismatch {
    pub(crate) damage: Damage,
    /// The region's version when the data were hashed.
    pub(crate) version: u64,
}

#[derive(Debug, Default)]
pub(crate) struct ConsistencyChecks {
    comparisons: Vec<Comparison>,
    requests: Vec<Request>,
    damage: Option<Damage>,
    /// The applier has not confirmed yet that `damage` is recorded.
    recording: bool,
    /// For the operators.
    alarms: Vec<String>,
}

impl ConsistencyChecks {
    /// Whether nobody waits for a result. An open comparison continues when the missing hash
    /// arrives.
    pub(crate) fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.alarms.is_empty()
    }

    /// Whether there is nothing to remember.
    pub(crate) fn is_empty(&self) -> bool {
        self.is_idle() && self.comparisons.is_empty() && self.damage.is_none()
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        self.damage
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.recording
    }

    /// This peer's data were found to be wrong; the applier is asked to record it.
    pub(crate) fn begin_recording(&mut self, damage: Damage) {
        self.damage = Some(damage);
        self.recording = true;
    }

    /// The applier has recorded damage. Returns whether it was not known here.
    pub(crate) fn on_recorded(&mut self, damage: Damage) -> bool {
        self.recording = false;
        self.damage.replace(damage).is_none()
    }

    pub(crate) fn alarm(&mut self, text: String) {
        self.alarms.push(text);
    }

    pub(crate) fn has_alarms(&self) -> bool {
        !self.alarms.is_empty()
    }

    pub(crate) fn move_alarms_to(&mut self, target: &mut Vec<String>) {
        target.append(&mut self.alarms);
    }

    pub(crate) fn add_request(&mut self, index: LogIndex, reply: Reply<ConsistencyHash>) {
        let (hashes, deadline_tick, decided) = Default::default();
        self.requests.push(Request { index, reply, hashes, deadline_tick, decided });
    }

    /// This peer's own hash. If the check was requested here, the others' are awaited until
    /// `deadline_tick`.
    pub(crate) fn on_own_hash(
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

    /// The hash of another peer; of use only if the check was requested here.
    pub(crate) fn on_hash(&mut self, from: PeerId, index: LogIndex, hash: u64) {
        if let Some(request) = self.requests.iter_mut().find(|request| request.index == index) {
            request.hashes.insert(from, hash);
        }
    }

    /// The checks that can be decided: all `awaited` peers have sent their hash, or the deadline is
    /// over. Each comes once.
    pub(crate) fn decide(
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
    pub(crate) fn outvoted(&self, index: LogIndex, majority: u64) -> Vec<OutvotedPeer> {
        let own = self.comparisons.iter().find(|c| c.index == index).and_then(|c| c.own);
        let since_ms = own.map_or(0, |own| own.at_ms);
        let hashes = self.requests.iter().filter(|r| r.index == index).flat_map(|r| &r.hashes);
        let wrong = hashes.filter(|(_, hash)| **hash != majority);
        wrong.map(|(peer, &hash)| OutvotedPeer { peer_id: peer.get(), hash, since_ms }).collect()
    }

    /// The hash of the majority is committed: compares it, and answers the request.
    pub(crate) fn on_majority_hash(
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
    pub(crate) fn abandon(&mut self, index: LogIndex, error: &RegionError) {
        self.comparisons.retain(|comparison| comparison.index != index);
        let refused = self.requests.extract_if(.., |request| request.index == index);
        refused.for_each(|request| request.reply.fail(error.clone()));
    }

    pub(crate) fn take_requests(&mut self) -> Vec<Reply<ConsistencyHash>> {
        self.requests.drain(..).map(|request| request.reply).collect()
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
        let (later, me) = (LogIndex(9), PeerId::from(1));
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
