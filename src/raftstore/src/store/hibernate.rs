//! Ticks, and hibernated regions as the store sees them: which peers are ticked or woken, and which
//! stores are pinged.
//!
//! When a peer hibernates, and what it does when it wakes, is decided by the peer. Stores that
//! share hibernated regions ping each other every heartbeat interval, one message for all of these
//! regions. So does a store where so many regions are active that their leaders send few
//! heartbeats. Any other message from a store has the same effect ([`crate::store_liveness`]).

use std::collections::BTreeSet;

use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb;
use proto::raft_serverpb::{ExtraMessage, ExtraMessageType, RaftMessage};
use raft::LogIndex;

use super::state::{Drain, Store};
use crate::peer::HibernateInfo;
use crate::ready::between_stores;
use crate::status::DropReason;
use crate::store_liveness::promise;

/// Reports that are requested all at once are spread over this many ticks.
const REPORT_SPREAD_TICKS: u64 = 20;

/// Reports of a hibernated leader for each question of a hibernated follower whether it is still a
/// member.
const QUESTION_PERIODS: u64 = 5;

/// [`ExtraMessage::index`] of a ping.
const PING: u64 = 0;

/// The same of a response to a ping, which is not answered.
const PING_RESPONSE: u64 = 1;

/// The same of a ping that stands for responses which wait for a slow log write; not answered.
const PING_SLOW_WRITE: u64 = 2;

/// Whether a message says that responses of its sender's peers wait for their disk.
pub fn announces_slow_write(message: &RaftMessage) -> bool {
    message.extra_msg.is_some_and(|extra| {
        extra.r#type() == ExtraMessageType::MsgStorePing && extra.index == PING_SLOW_WRITE
    })
}

impl Store {
    /// Wakes a region's peer if it is hibernated, and ticks it from now on. `by_leader`: its leader
    /// caused it.
    pub(super) fn wake(&mut self, region: RegionId, by_leader: bool) {
        let context = self.env.context();
        let Some(peer) = self.peers.get_mut(region) else { return };
        if peer.is_hibernated() {
            peer.wake(by_leader, &context);
            self.counters.wakes += 1;
            self.dirty_peers.mark(region);
        }
        if peer.mark_ticked(context.tick) {
            self.activity.wake(region);
        }
    }

    fn hibernate(&mut self, region: RegionId, info: HibernateInfo) {
        if info.leader.is_none()
            && let Some(peer) = self.peers.get_mut(region)
        {
            // The scheduler would keep the size and the rates of the active region for a period.
            peer.report(&self.env.context());
            self.dirty_peers.mark(region);
        }
        let period = self.report_period(info.leader.is_none());
        // Regions that hibernate together send their later reports at different times.
        let at = self.env.clock.count() + period / 2 + region.get() % (period / 2 + 1);
        self.activity.hibernate(region, info, at);
    }

    /// Ticks between the reports of a hibernated leader, or between the questions of the other
    /// hibernated peers.
    fn report_period(&self, leads: bool) -> u64 {
        let period = u64::from(self.env.config.sleeping_heartbeat_ticks);
        if leads { period } else { period * QUESTION_PERIODS }
    }

    /// Visits the awake peers that are due with this tick.
    pub(super) fn tick_awake(&mut self) {
        let context = self.env.context();
        let many_regions = self.has_many_regions();
        let mut hibernated = Vec::new();
        for (region, period) in self.activity.visit_periods() {
            if !context.tick.wrapping_add(region.get()).is_multiple_of(u64::from(*period)) {
                continue;
            }
            let Some(slot) = self.peers.slot(region) else { continue };
            slot.peer.catch_up(&context);
            let peer = &mut slot.peer;
            if let Some(info) = peer.tick_hibernation(&context) {
                hibernated.push((region, info));
            }
            // Must follow `tick_hibernation`: a heartbeat would wake the followers that it has
            // asked to hibernate.
            peer.ping_if_quiet();
            peer.send_heartbeats(&context, &mut self.output.outbox);
            *period = peer.choose_tick_period(many_regions, &context);
            self.dirty_peers.end_visit(region, slot);
        }
        for (region, info) in hibernated {
            self.hibernate(region, info);
        }
    }

    /// Does the periodic work for hibernated peers.
    pub(super) fn tick_hibernated(&mut self) {
        let tick = self.env.clock.count();
        let periods = (self.report_period(true), self.report_period(false));
        for region in self.activity.take_due_reports(tick, periods) {
            if let Some(peer) = self.peers.get_mut(region) {
                peer.tick_hibernated(&self.env.context());
                self.dirty_peers.mark(region);
            }
        }
        if tick.is_multiple_of(self.env.config.heartbeat_ticks.into()) {
            self.ping_stores();
            self.announce_slow_write();
        }
    }

    /// Without this, a store whose syncs take longer than an election timeout would seem to fail.
    fn announce_slow_write(&mut self) {
        let waited_ticks = self.log_writes.stalled_ticks(self.env.clock.count());
        if waited_ticks >= u64::from(self.env.config.heartbeat_ticks) {
            let stores = self.env.liveness.live();
            let pings: Vec<_> = stores.map(|to| self.ping(to, PING_SLOW_WRITE, false)).collect();
            self.output.outbox.extend(pings);
        }
    }

    /// Whether so many peers are awake that quiet ones are visited less often.
    fn has_many_regions(&self) -> bool {
        self.activity.awake().len() >= self.env.config.many_regions_min
    }

    /// Pings the stores whose peers get few or no messages from the peers here.
    fn ping_stores(&mut self) {
        let live = self.env.liveness.live().filter(|_| self.has_many_regions());
        let stores: BTreeSet<StoreId> = self.activity.sharing().chain(live).collect();
        self.send_pings(stores, false);
    }

    /// An `urgent` ping is always answered, others only by a store that sends no pings itself.
    pub(super) fn send_pings(&mut self, stores: BTreeSet<StoreId>, urgent: bool) {
        for store in stores {
            let ping = self.ping(store, PING, urgent);
            self.output.outbox.push(ping);
        }
    }

    fn ping(&self, to: StoreId, index: u64, urgent: bool) -> RaftMessage {
        let r#type = ExtraMessageType::MsgStorePing.into();
        RaftMessage {
            extra_msg: Some(ExtraMessage { r#type, index, urgent, ..ExtraMessage::default() }),
            ..between_stores(self.env.config.store_id, to)
        }
    }

    /// A store was heard from. If it had failed, the regions that hibernated without it bring
    /// its peers up to date.
    pub(super) fn on_store_contact(&mut self, store: StoreId) {
        self.env.is_unreached = false;
        let tick = self.env.clock.count();
        let promise = promise(self.env.reports.of(store.get()).lease(), &self.env.config);
        if self.env.liveness.record_contact(store, tick, self.env.now + promise) {
            for region in self.activity.without(store) {
                self.wake(region, false);
            }
            self.ask_after_silence(store);
        }
    }

    /// While a store was out of reach, regions may have gone on without this store's peers. A
    /// hibernated leader here would never notice that it was removed, so it asks.
    fn ask_after_silence(&mut self, store: StoreId) {
        for region in self.activity.led_here_with_peer_on(store) {
            let Some(peer) = self.peers.get(region) else { continue };
            let is_to_store = |message: &RaftMessage| {
                message.to_peer.is_some_and(|peer| peer.store_id == store.get())
            };
            let questions = peer.leader_questions().into_iter().filter(is_to_store);
            self.output.outbox.extend(questions);
        }
    }

    pub(super) fn on_ping(&mut self, message: &RaftMessage) -> Result<(), DropReason> {
        let from = self.sending_store(message)?;
        self.on_store_contact(from);
        // The sender must hear from this store, too. If this store does not ping it anyway, it
        // responds: for example when the sender's region has a peer here that is yet to be created.
        let ping = message.extra_msg.unwrap_or_default();
        if announces_slow_write(message) {
            self.env.reports.record_slow_write(from.get(), self.env.clock.count());
        }
        let is_pinged =
            self.has_many_regions() || self.activity.sharing().any(|store| store == from);
        if ping.index == PING && (ping.urgent || !is_pinged) {
            let response = self.ping(from, PING_RESPONSE, false);
            self.output.outbox.push(response);
        }
        Ok(())
    }

    /// A message between two peers of a region that is not Raft's.
    pub(super) fn on_peer_message(
        &mut self,
        kind: ExtraMessageType,
        message: &RaftMessage,
    ) -> Result<(), DropReason> {
        let (Some(from), Some(to), Some(extra)) =
            (message.from_peer, message.to_peer, message.extra_msg)
        else {
            return Err(DropReason::Incomplete);
        };
        let region = RegionId::from(message.region_id);
        let peer = self.peers.get(region).ok_or(DropReason::UnknownRegion)?;
        if peer.peer_id() != PeerId::from(to.id) {
            return Err(DropReason::WrongPeer);
        }
        if peer.find_peer(PeerId::from(from.id)).is_none_or(|known| known.store_id != from.store_id)
        {
            self.tell_if_removed(region, &from, &message.region_epoch.unwrap_or_default());
            return Err(DropReason::UnknownSender);
        }
        let index = LogIndex(extra.index);
        self.on_store_contact(StoreId::from(from.store_id));
        match kind {
            ExtraMessageType::MsgRegionWakeUp => {
                let from = PeerId::from(from.id);
                self.with_peer(region, |peer, _| peer.on_wake_up(from));
            }
            ExtraMessageType::MsgHibernateRequest => self.on_hibernate_request(region, from, index),
            ExtraMessageType::MsgHibernateResponse => {
                self.on_hibernate_response(region, from, index);
            }
            ExtraMessageType::MsgDataHash => {
                let (from, hash) = (PeerId::from(from.id), extra.hash);
                self.with_peer(region, |peer, context| {
                    peer.on_data_hash(from, index, hash, context);
                });
            }
            ExtraMessageType::MsgCheckStalePeer
            | ExtraMessageType::MsgCheckStalePeerResponse
            | ExtraMessageType::MsgAbandonMerge
            | ExtraMessageType::MsgStorePing => return Err(DropReason::WrongKind),
        }
        Ok(())
    }

    fn on_hibernate_request(&mut self, region: RegionId, from: metapb::Peer, index: LogIndex) {
        if self.drain != Drain::No {
            return;
        }
        let context = self.env.context();
        let Some(slot) = self.peers.slot(region) else { return };
        slot.peer.catch_up(&context);
        let outcome = slot.peer.on_hibernate_request(&from, index, &context);
        self.dirty_peers.end_visit(region, slot);
        if let Some((info, response)) = outcome {
            self.output.outbox.push(response);
            self.hibernate(region, info);
        }
    }

    fn on_hibernate_response(&mut self, region: RegionId, from: metapb::Peer, index: LogIndex) {
        let context = self.env.context();
        let Some(slot) = self.peers.slot(region) else { return };
        slot.peer.catch_up(&context);
        let info = slot.peer.on_hibernate_response(&from, index, &context);
        // If the leader does not hibernate after all, it has messages to send.
        self.dirty_peers.end_visit(region, slot);
        if let Some(info) = info {
            self.hibernate(region, info);
        }
    }

    /// Has all leaders on this store report soon: the scheduler has lost what they reported before.
    pub(super) fn report_all(&mut self) {
        self.activity.reschedule_reports(self.env.clock.count(), REPORT_SPREAD_TICKS);
        let context = self.env.context();
        for region in self.activity.awake() {
            if let Some(peer) = self.peers.get_mut(region) {
                peer.report(&context);
                self.dirty_peers.mark(region);
            }
        }
    }
}
