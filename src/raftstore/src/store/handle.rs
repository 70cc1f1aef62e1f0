//! The inputs of a store.

use proto::flotillapb::RecoveryFence;
use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb;

use super::requests::ClientRequest;
use super::{Drain, Store};
use crate::apply::{ApplyResult, ApplyTask, Effect};
use crate::command::WriteResult;
use crate::config::UNREACHABLE_REPORT_TICKS;
use crate::error::RegionError;
use crate::msg::{AdminCommand, AdminRequest, RequestHeader, StoreMsg};
use crate::peer::Peer;
use crate::ready::Outbox;
use crate::reply::Reply;
use crate::summary::ScanMark;
use crate::time::Instant;

impl Store {
    /// Takes one input. If `now` is earlier than before, the latest time so far counts.
    pub fn handle(&mut self, msg: StoreMsg, now: Instant) {
        self.env.now = self.env.now.max(now);
        if self.poisoned.is_some() {
            return self.refuse(msg);
        }
        match msg {
            StoreMsg::Tick => self.on_tick(),
            StoreMsg::Raft(message) => self.on_raft(message),
            StoreMsg::Write(write) => self.on_request(ClientRequest::Write(write)),
            StoreMsg::Read(read) => self.on_read(read),
            StoreMsg::ConfirmLeases(reply) => self.on_confirm_leases(reply),
            StoreMsg::Persisted { number } => self.on_persisted(number),
            StoreMsg::WriteFailed { reason } => self.poison(reason),
            StoreMsg::DiskUsage(usage) => self.on_disk_usage(usage),
            StoreMsg::LogRead(result) => self.on_log_read(result),
            StoreMsg::Prefetched { region } => self.output.tasks.push(ApplyTask::Unpark { region }),
            StoreMsg::Applied(results) => self.on_applied(results),
            StoreMsg::SnapshotReady(ready) => {
                self.with_peer(ready.region, |peer, _| peer.on_snapshot_made(ready));
            }
            StoreMsg::SnapshotReceived { message, file } => self.on_snapshot(message, file),
            StoreMsg::SnapshotSent { region, to, ok } => self.on_snapshot_sent(region, to, ok),
            StoreMsg::SnapshotInstalled { region } => self.on_snapshot_installed(region),
            StoreMsg::Unreachable { store } => self.on_unreachable(store),
            StoreMsg::Bootstrap { region, reply } => self.on_bootstrap(region, reply),
            StoreMsg::TransferLeader { header, to, reply } => {
                self.on_transfer(&header, to, reply);
            }
            StoreMsg::Admin(request) => self.on_admin(request),
            StoreMsg::CheckConsistency { header, reply } => {
                self.on_check_consistency(&header, reply);
            }
            StoreMsg::MarkScan { header, mark, reply } => self.on_scan_mark(&header, mark, reply),
            StoreMsg::SplitIds { request, ids } => self.on_split_ids(&request, ids),
            StoreMsg::SplitChecked(checked) => self.on_split_checked(checked),
            StoreMsg::HashComputed(hash) => self.on_hash_computed(hash),
            StoreMsg::RegionFound { asked, holder } => self.on_region_answer(asked, &holder),
            StoreMsg::Campaign { region } => {
                self.with_peer(region, |peer, context| peer.campaign(context));
            }
            StoreMsg::ReportRegions => self.report_all(),
            StoreMsg::Fence { fence, reply } => self.on_fence(fence, reply),
            StoreMsg::ClusterRules(rules) => rules.apply_to(&mut self.env.config),
            StoreMsg::SchedulerReachable(is_reachable) => self.on_scheduler_reachable(is_reachable),
            StoreMsg::ThreadBlocked(is_blocked) => self.env.has_blocked_thread = is_blocked,
            StoreMsg::Drain => self.on_drain(),
            StoreMsg::Status(selection, reply) => reply.send(Ok(self.status_of(selection))),
        }
    }

    fn on_tick(&mut self) {
        if !self.env.clock.accept(self.env.now, self.env.config.tick()) {
            self.counters.ticks_early += 1;
            return;
        }
        self.counters.ticks += 1;
        self.check_progress();
        self.share_entry_cache();
        self.env.kept_log_bytes = self.peers.kept_log_bytes();
        let failures = self.detect_failures();
        self.tick_pings();
        self.tick_ping_waits();
        self.run_timers();
        self.tick_failover(&failures);
        self.leave_if_impaired();
        self.drive_merges();
        self.expire_sessions();
    }

    fn on_persisted(&mut self, number: u64) {
        self.env.persisted_write = number;
        // The disk responds: peers may campaign at once, not only after the next tick.
        self.env.log_stalled = false;
        self.destroy_queue.on_persisted(number);
        for held in self.log_writes.finish(number, self.env.clock.count()) {
            self.output.outbox.append(held.outbox);
            self.output.tasks.extend(held.tasks);
            held.replies.into_iter().for_each(|reply| reply.send(Ok(())));
        }
        for region in self.agenda.take_awaiting_write() {
            self.with_peer(region, |_, _| ());
        }
    }

    fn on_applied(&mut self, results: Vec<ApplyResult>) {
        self.env.apply_stalled = false;
        for result in results {
            let region = result.region;
            match result.effects.as_slice() {
                [Effect::Created { peer, created }] => {
                    self.on_created(region, *peer, *created);
                    continue;
                }
                [Effect::Destroyed { peer, removed_at }] => {
                    self.finish_destroy(region, PeerId::from(peer.id), *removed_at);
                    continue;
                }
                _ => {}
            }
            let for_store = match self.peers.slot(region) {
                Some(slot) => {
                    let applied = slot.unapplied.remove_to(result.applied_index);
                    let tick = self.env.clock.count();
                    self.session_rounds.on_applied(&mut slot.sessions, &result, tick);
                    self.peers.count_unapplied(0, applied);
                    self.with_peer(region, |peer, context| peer.on_applied(result, context))
                }
                // The peer is being destroyed; the effects of its last entries on other regions
                // count.
                None => Some(result.effects),
            };
            for effect in for_store.into_iter().flatten() {
                self.on_effect(region, effect);
            }
        }
        // The entries of a merge target wait for its source, not for the applier.
        let has_work = self.peers.unapplied_bytes() > 0 && self.merges.awaited.is_empty();
        self.apply_awaited_since = has_work.then(|| self.env.clock.count());
        self.check_unapplied();
    }

    /// An effect, beyond its own peer, of an entry of `region`.
    fn on_effect(&mut self, region: RegionId, effect: Effect) {
        match effect {
            Effect::Split { regions, created } => self.on_split(region, regions, created),
            Effect::VerifyHash { index, hash, by_majority } => {
                self.on_verify_hash(region, index, hash, by_majority);
            }
            Effect::ConfChange { .. } => {
                self.counters.conf_changes += 1;
                if self.peers.get(region).is_some_and(Peer::is_removed) {
                    self.schedule_destroy(region);
                }
            }
            Effect::CompactLog { .. }
            | Effect::InheritedSessions { .. }
            | Effect::Created { .. }
            | Effect::Destroyed { .. } => {}
            Effect::Frozen { .. }
            | Effect::NewVersion { .. }
            | Effect::AwaitsSource { .. }
            | Effect::Merged { .. } => self.on_merge_effect(region, effect),
        }
    }

    fn on_snapshot_sent(&mut self, region: RegionId, to: PeerId, ok: bool) {
        self.sending.remove(&(region, to));
        self.with_peer(region, |peer, _| peer.on_snapshot_sent(to, ok));
    }

    fn on_snapshot_installed(&mut self, region: RegionId) {
        self.installing.remove(&region);
        self.with_peer(region, |peer, context| peer.on_installed(context));
        if self.peers.get(region).is_some_and(Peer::is_merging) {
            self.merges.frozen.insert(region);
        }
    }

    /// Tells the peers at most once in `UNREACHABLE_REPORT_TICKS`: a broken connection fails many
    /// messages at once.
    fn on_unreachable(&mut self, store: StoreId) {
        let tick = self.env.clock.count();
        self.env.liveness.suspect(store, tick);
        self.given_support.suspect(store, tick);
        let period = u64::from(UNREACHABLE_REPORT_TICKS);
        let last = self.unreachable.get(&store);
        if last.is_some_and(|last| tick < last + period) {
            return;
        }
        self.unreachable.insert(store, tick);
        for region in self.busy_regions() {
            if let Some(peer) = self.peers.get_mut(region) {
                peer.on_unreachable(store);
            }
        }
    }

    fn on_fence(&mut self, fence: RecoveryFence, reply: Reply<()>) {
        self.fence.replace(fence, &mut self.output.records);
        // A suspended leader gets no responses, but pings would go on renewing its lease.
        let is_suspended =
            |peer: &Peer| self.fence.suspends(peer.region().id.into(), peer.peer_id());
        for region in self.peers.regions_where(is_suspended) {
            self.with_peer(region, Peer::resign);
        }
        self.reply_when_persisted(reply);
    }

    fn on_scan_mark(&mut self, header: &RequestHeader, mark: ScanMark, reply: Reply<WriteResult>) {
        if !self.peers.contains(header.region) {
            return reply.fail(self.no_peer(header));
        }
        self.with_peer(header.region, |peer, context| peer.mark_scan(header, mark, reply, context));
    }

    fn on_bootstrap(&mut self, region: metapb::Region, reply: Reply<()>) {
        let id = RegionId::from(region.id);
        if self.peers.contains(id) {
            return self.reply_when_persisted(reply);
        }
        if self.destroy_queue.tombstone(id).is_some() || self.fence.has_ended(id) {
            // The region was bootstrapped here before, and its peer destroyed since.
            return reply.send(Ok(()));
        }
        if id.is_none() || self.is_occupied(id) || self.overlapping(&region).next().is_some() {
            return reply.fail(RegionError::RegionNotFound { region: id });
        }
        let engine = self.engine.clone();
        let batch = &mut self.output.records;
        match Peer::create(region, engine, &self.env.config, batch) {
            Ok((peer, register)) => {
                let held = self.log_writes.held_by_next();
                held.tasks.push(register);
                held.replies.push(reply);
                self.peers.insert(id, peer);
                self.agenda.mark(id);
            }
            Err(_) => reply.fail(RegionError::RegionNotFound { region: id }),
        }
    }

    /// Replies once all log writes that have begun, and the records of new peers, are durable.
    fn reply_when_persisted(&mut self, reply: Reply<()>) {
        if !self.output.records.is_empty() {
            self.log_writes.held_by_next().replies.push(reply);
        } else if self.log_writes.in_flight() > 0 {
            let newest = self.log_writes.next_number() - 1;
            self.log_writes.held_by(newest).replies.push(reply);
        } else {
            reply.send(Ok(()));
        }
    }

    fn on_transfer(&mut self, header: &RequestHeader, to: PeerId, reply: Reply<()>) {
        if !self.peers.contains(header.region) {
            return reply.fail(self.no_peer(header));
        }
        self.with_peer(header.region, |peer, context| {
            peer.transfer_by_request(header, to, reply, context);
        });
    }

    fn on_drain(&mut self) {
        if self.drain == Drain::No {
            self.drain = Drain::Running;
            self.env.is_stopping = true;
            self.leave_if_impaired();
        }
    }

    /// A write has failed, or data is damaged. What is on disk is not known any more, so nothing
    /// may be promised or answered.
    pub(super) fn poison(&mut self, reason: String) {
        self.env.registry.withdraw_all();
        let error = RegionError::StoreStopped { reason: reason.clone() };
        for peer in self.peers.values_mut() {
            peer.fail_all(&error);
        }
        self.waiting_requests.fail_all(&error);
        self.ping_waits.fail_all(&error);
        for reply in self.log_writes.abandon() {
            reply.fail(error.clone());
        }
        self.output.outbox = Outbox::default();
        self.output.tasks.clear();
        self.poisoned = Some(reason);
    }

    /// Answers the requests that reach a poisoned store.
    fn refuse(&self, msg: StoreMsg) {
        let reason = self.poisoned.clone().unwrap_or_default();
        let error = RegionError::StoreStopped { reason };
        match msg {
            StoreMsg::Write(write) => write.reply.fail(error),
            StoreMsg::MarkScan { reply, .. } => reply.fail(error),
            StoreMsg::Read(read) => read.reply.fail(error),
            StoreMsg::ConfirmLeases(reply) => reply.fail(error),
            StoreMsg::Bootstrap { reply, .. }
            | StoreMsg::Fence { reply, .. }
            | StoreMsg::TransferLeader { reply, .. } => {
                reply.fail(error);
            }
            StoreMsg::Admin(AdminRequest { reply, .. }) => reply.fail(error),
            StoreMsg::CheckConsistency { reply, .. } => reply.fail(error),
            StoreMsg::Status(selection, reply) => reply.send(Ok(self.status_of(selection))),
            StoreMsg::SplitIds { .. }
            | StoreMsg::SplitChecked(_)
            | StoreMsg::HashComputed(_)
            | StoreMsg::RegionFound { .. }
            | StoreMsg::Tick
            | StoreMsg::Raft(_)
            | StoreMsg::Persisted { .. }
            | StoreMsg::WriteFailed { .. }
            | StoreMsg::DiskUsage(_)
            | StoreMsg::LogRead(_)
            | StoreMsg::Prefetched { .. }
            | StoreMsg::Applied(_)
            | StoreMsg::SnapshotReady(_)
            | StoreMsg::SnapshotReceived { .. }
            | StoreMsg::SnapshotSent { .. }
            | StoreMsg::SnapshotInstalled { .. }
            | StoreMsg::Unreachable { .. }
            | StoreMsg::Campaign { .. }
            | StoreMsg::ReportRegions
            | StoreMsg::ClusterRules(_)
            | StoreMsg::SchedulerReachable(_)
            | StoreMsg::ThreadBlocked(_)
            | StoreMsg::Drain => {}
        }
    }

    /// An admin command is checked against what the leader has applied, proposed, and decided again
    /// when its entry is applied. The reply says that it was proposed, or why not.
    fn on_admin(&mut self, request: AdminRequest) {
        let AdminRequest { header, command, reply } = request;
        let checked =
            self.with_peer(header.region, |peer, context| peer.check_admin(&header, context));
        let outcome = match checked {
            None => Err(self.no_peer(&header)),
            Some(Err(error)) => Err(error),
            Some(Ok(())) => match command {
                AdminCommand::ChangePeers(changes) => {
                    let proposed = self.with_peer(header.region, |peer, context| {
                        peer.change_peers(changes, context)
                    });
                    proposed.unwrap_or_else(|| Err(self.no_peer(&header)))
                }
                AdminCommand::Split { keys } => self.start_split(header.region, keys),
                AdminCommand::Merge { target } => self.start_merge(header.region, &target),
            },
        };
        reply.send(outcome);
    }
}
