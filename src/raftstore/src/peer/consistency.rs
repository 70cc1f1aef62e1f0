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
//! # Stores of earlier versions
//! They send no hashes, and a leader among them proposes its own hash. Such a `VerifyHash` lacks
//! the entry context [`BY_MAJORITY`] and is ignored here, because that leader may be the damaged
//! one. They ignore the context and stop if their hash differs from that of the majority.

use bytes::Bytes;
use proto::ids::{PeerId, RegionId};
use proto::metapb::PeerRole;
use proto::raft_serverpb::ExtraMessageType;
use raft::LogIndex;

use super::propose::refused;
use super::state::{Context, Mismatch, Peer, Verdict};
use crate::apply::Damage;
use crate::command::{BY_MAJORITY, Command};
use crate::error::RegionError;
use crate::msg::{ConsistencyHash, DataHash, RequestHeader};
use crate::reply::Reply;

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
                self.stats.consistency.get_or_insert_default().add_request(index, reply);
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
        if own.index <= self.stats.restored_index {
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
            self.outgoing.push(message);
        }
        let (me, deadline_tick) = (self.peer_id(), context.tick + HASHES_WAIT_TICKS);
        let checks = self.stats.consistency.get_or_insert_default();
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
        if let Some(checks) = &mut self.stats.consistency {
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
        let checks = self.stats.consistency.get_or_insert_default();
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
        let open = self.stats.consistency.as_ref().is_some_and(|checks| !checks.is_idle());
        if !open || !self.is_leader() {
            return;
        }
        let region = self.region.meta().clone();
        let ids = || region.peers.iter().map(|peer| PeerId::from(peer.id));
        let awaited: Vec<_> = ids().filter(|id| self.is_live(*id, context)).collect();
        let voters = region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
        let voters: Vec<_> = voters.map(|peer| PeerId::from(peer.id)).collect();
        let checks = self.stats.consistency.get_or_insert_default();
        for (index, verdict) in checks.decide(context.tick, &awaited, &voters) {
            let decided = match verdict {
                Verdict::Majority(hash) => {
                    let checks = self.stats.consistency.as_ref();
                    let checks = checks.filter(|_| self.all_know_log_format(context));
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
                self.stats.consistency.get_or_insert_default().abandon(index, &error);
            }
        }
    }

    /// Which data are right is unknown, so no peer is stopped.
    fn on_dispute(&mut self, index: LogIndex) -> RegionError {
        let region = self.region.id();
        let text = format!(
            "region {region}: the data of its peers differ at index {index}, and no majority agrees"
        );
        self.stats.consistency.get_or_insert_default().alarm(text.clone());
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
        if self.stats.consistency.as_ref().is_some_and(|checks| checks.is_empty()) {
            self.stats.consistency = None;
        }
        found
    }

    /// This peer's data are wrong: it stops serving, and the applier records it.
    pub(crate) fn mark_damaged(&mut self, damage: Damage, context: &Context<'_>) {
        // A snapshot is about to replace the data.
        if self.is_damaged() || !self.snapshot.is_none() || !self.is_initialized() {
            return;
        }
        self.stats.consistency.get_or_insert_default().begin_recording(damage);
        let region = self.region.id();
        self.apply.push_task(crate::apply::ApplyTask::MarkDamaged { region, damage });
        self.on_damage_found(damage, context);
    }

    fn on_damage_found(&mut self, damage: Damage, context: &Context<'_>) {
        let (region, peer) = (self.region.id(), self.peer_id());
        let Damage { index, hash, majority_hash, .. } = damage;
        let checks = self.stats.consistency.get_or_insert_default();
        checks.alarm(format!(
            "region {region}: the data of peer {peer} differ from those of the majority at index \
             {index}: hash {hash:016x}, not {majority_hash:016x}; it serves no requests and has to \
             be replaced"
        ));
        self.stop_serving(context);
    }

    /// The applier reports damage that is recorded: found here, read from disk, or inherited by a
    /// split or merge.
    pub(super) fn on_damage_recorded(&mut self, damage: Damage, context: &Context<'_>) {
        if self.stats.consistency.get_or_insert_default().on_recorded(damage) {
            self.on_damage_found(damage, context);
        }
    }

    /// The data have been replaced by those of a snapshot at `index`.
    pub(super) fn on_data_replaced(&mut self, index: LogIndex) {
        self.stats.consistency = None;
        self.stats.restored_index = index;
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        self.stats.consistency.as_ref().and_then(|checks| checks.damage())
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.damage().is_some()
    }

    /// Whether the applier is about to rewrite the region's record, which a snapshot replaces.
    pub(super) fn is_recording_damage(&self) -> bool {
        self.stats.consistency.as_ref().is_some_and(|checks| checks.is_recording())
    }

    /// Transfers the leadership of a damaged peer, as soon as another one can take it.
    pub(super) fn tick_damaged(&mut self, context: &Context<'_>) {
        if self.is_damaged() {
            self.transfer_to_best(|_| true, context);
        }
    }

    /// Answers the requests for a comparison that this peer cannot complete any more.
    pub(super) fn fail_consistency_requests(&mut self, error: &RegionError) {
        let requests = self.stats.consistency.as_mut().map(|checks| checks.take_requests());
        requests.into_iter().flatten().for_each(|reply| reply.fail(error.clone()));
    }
}
