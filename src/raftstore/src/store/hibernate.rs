//! Ticks, and hibernated regions as the store sees them: which peers are ticked or woken, and which
//! stores are pinged.
//!
//! The peer decides when it hibernates and what it does when it wakes (`peer/hibernate.rs`).
//!
//! A store must notice when another one fails, although their hibernated regions send nothing. So
//! stores that share such regions ping each other every heartbeat interval, with one message for
//! all of them. A store also pings the others when so many of its regions are active that their
//! leaders send few heartbeats. Any other message from a store has the effect of a ping
//! ([`crate::store_liveness`]).

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{RegionId, StoreId};
use proto::metapb;
use proto::raft_serverpb::{ExtraMessage, ExtraMessageType, RaftMessage};
use raft::LogIndex;

use super::{Drain, Store};
use crate::peer::HibernateInfo;
use crate::ready::between_stores;
use crate::status::DropReason;
use crate::store_liveness::promise;

/// Which peers are awake and which are hibernated, indexed so that no lookup iterates over all
/// peers.
///
/// Invariants:
/// 1. A peer is awake or hibernated, never both.
/// 2. The indexes by store hold exactly the hibernated peers.
#[derive(Debug, Default)]
pub(super) struct PeerActivity {
    /// The peers that are ticked, with the ticks between two visits of each.
    awake: BTreeMap<RegionId, u32>,
    hibernated: BTreeMap<RegionId, Hibernated>,
    /// Hibernated peers by the store of their leader, if that is another one.
    led_by: BTreeMap<StoreId, BTreeSet<RegionId>>,
    /// Hibernated leaders by the stores that had failed when they hibernated.
    without: BTreeMap<StoreId, BTreeSet<RegionId>>,
    /// Number of hibernated regions that each other store has a peer of.
    shared: BTreeMap<StoreId, usize>,
    /// Ticks at which hibernated leaders send a region heartbeat, and other hibernated peers check
    /// that they are still members.
    reports: BTreeSet<(u64, RegionId)>,
}

#[derive(Debug)]
struct Hibernated {
    info: HibernateInfo,
    report_tick: u64,
}

fn remove(index: &mut BTreeMap<StoreId, BTreeSet<RegionId>>, store: StoreId, region: RegionId) {
    if let Some(regions) = index.get_mut(&store) {
        regions.remove(&region);
        if regions.is_empty() {
            index.remove(&store);
        }
    }
}

impl PeerActivity {
    pub(super) fn awake(&self) -> impl ExactSizeIterator<Item = RegionId> {
        self.awake.keys().copied()
    }

    /// The next visit of an awake peer is due with the next tick.
    pub(super) fn visit_next_tick(&mut self, region: RegionId) {
        if let Some(period) = self.awake.get_mut(&region) {
            *period = 1;
        }
    }

    pub(super) fn hibernated_count(&self) -> usize {
        self.hibernated.len()
    }

    /// Marks a peer as hibernated. Its next report is due at `report_tick`.
    pub(super) fn hibernate(&mut self, region: RegionId, info: HibernateInfo, report_tick: u64) {
        self.forget(region);
        for store in info.others.iter() {
            *self.shared.entry(*store).or_default() += 1;
        }
        for store in info.without.iter() {
            self.without.entry(*store).or_default().insert(region);
        }
        if let Some(store) = info.leader {
            self.led_by.entry(store).or_default().insert(region);
        }
        self.reports.insert((report_tick, region));
        self.hibernated.insert(region, Hibernated { info, report_tick });
    }

    /// Marks a peer as awake.
    pub(super) fn wake(&mut self, region: RegionId) {
        self.forget(region);
        self.awake.insert(region, 1);
    }

    /// Removes a peer.
    pub(super) fn forget(&mut self, region: RegionId) {
        self.awake.remove(&region);
        let Some(Hibernated { info, report_tick }) = self.hibernated.remove(&region) else {
            return;
        };
        for store in info.others.iter() {
            if let Some(count) = self.shared.get_mut(store) {
                *count -= 1;
                if *count == 0 {
                    self.shared.remove(store);
                }
            }
        }
        info.without.iter().for_each(|store| remove(&mut self.without, *store, region));
        if let Some(store) = info.leader {
            remove(&mut self.led_by, store, region);
        }
        self.reports.remove(&(report_tick, region));
    }

    /// The hibernated peers whose leader is on `store`.
    pub(super) fn led_by(&self, store: StoreId) -> Vec<RegionId> {
        self.led_by.get(&store).into_iter().flatten().copied().collect()
    }

    /// The hibernated leaders whose peer on `store` may lack entries.
    pub(super) fn without(&self, store: StoreId) -> Vec<RegionId> {
        self.without.get(&store).into_iter().flatten().copied().collect()
    }

    /// The hibernated leaders whose region has a peer on `store`.
    pub(super) fn led_here_with_peer_on(&self, store: StoreId) -> Vec<RegionId> {
        let has_peer = |(_, entry): &(&RegionId, &Hibernated)| {
            entry.info.leader.is_none() && entry.info.others.contains(&store)
        };
        self.hibernated.iter().filter(has_peer).map(|(region, _)| *region).collect()
    }

    /// The stores that have peers of hibernated regions of this store.
    fn sharing(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.shared.keys().copied()
    }

    /// The hibernated peers whose report is due at `tick`. The next one is due a period later: the
    /// first period is for leaders, the second for the other peers.
    fn take_due_reports(
        &mut self,
        tick: u64,
        (leader_period, follower_period): (u64, u64),
    ) -> Vec<RegionId> {
        let mut due = Vec::new();
        while let Some((at, region)) = self.reports.first().copied().filter(|(at, _)| *at <= tick) {
            self.reports.remove(&(at, region));
            if let Some(entry) = self.hibernated.get_mut(&region) {
                let leads = entry.info.leader.is_none();
                entry.report_tick = tick + if leads { leader_period } else { follower_period };
                self.reports.insert((entry.report_tick, region));
            }
            due.push(region);
        }
        due
    }

    /// Makes the reports of all hibernated leaders due within `spread_ticks`.
    fn reschedule_reports(&mut self, tick: u64, spread_ticks: u64) {
        let led = self.hibernated.iter_mut().filter(|(_, entry)| entry.info.leader.is_none());
        for (number, (region, entry)) in led.enumerate() {
            self.reports.remove(&(entry.report_tick, *region));
            entry.report_tick = tick + 1 + number as u64 % spread_ticks.max(1);
            self.reports.insert((entry.report_tick, *region));
        }
    }
}

/// Reports that are requested all at once are spread over this many ticks.
const REPORT_SPREAD_TICKS: u64 = 20;

/// Reports of a hibernated leader for each question of a hibernated follower whether it is still a
/// member.
const QUESTION_PERIODS: u64 = 5;

/// [`ExtraMessage::index`] of a ping that asks for a response.
const PING: u64 = 0;

/// [`ExtraMessage::index`] of a response to a ping.
const PING_RESPONSE: u64 = 1;

/// [`ExtraMessage::index`] of a ping that stands for responses which wait for a slow log write. It
/// is not answered.
const PING_SLOW_WRITE: u64 = 2;

/// Whether a message says that responses of its sender's peers wait for their disk.
pub fn announces_slow_write(message: &RaftMessage) -> bool {
    message.extra_msg.is_some_and(|extra| {
        extra.r#type() == ExtraMessageType::MsgStorePing && extra.index == PING_SLOW_WRITE
    })
}

impl Store {
    /// Wakes a region's peer if it is hibernated, and ticks it from now on. `by_leader` is set if a
    /// message of its leader is the cause.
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
        for (&region, period) in &mut self.activity.awake {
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

    /// Tells the other stores that responses wait for a log write. Otherwise a store whose syncs
    /// take longer than an election timeout would seem to fail.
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

    pub(super) fn on_hibernate_request(
        &mut self,
        region: RegionId,
        from: metapb::Peer,
        index: LogIndex,
    ) {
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

    pub(super) fn on_hibernate_response(
        &mut self,
        region: RegionId,
        from: metapb::Peer,
        index: LogIndex,
    ) {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn info(leader: Option<u64>, without: &[u64]) -> HibernateInfo {
        HibernateInfo {
            leader: leader.map(StoreId::from),
            others: [2, 3].map(StoreId::from).into(),
            without: without.iter().copied().map(StoreId::from).collect(),
        }
    }

    #[test]
    fn hibernated_peers_are_indexed_by_store_until_they_wake() {
        let mut activity = PeerActivity::default();
        let one = RegionId::from(1);
        let two = RegionId::from(2);
        activity.wake(one);
        activity.hibernate(one, info(Some(2), &[]), 60);
        activity.hibernate(two, info(None, &[3]), 50);
        assert_eq!(activity.awake().len(), 0);
        assert_eq!(activity.led_by(StoreId::from(2)), [one]);
        assert_eq!(activity.without(StoreId::from(3)), [two]);
        assert_eq!(activity.sharing().count(), 2);
        let periods = (100, 1000);
        assert_eq!(activity.take_due_reports(60, periods), [two, one]);
        assert_eq!(activity.take_due_reports(159, periods), []);
        assert_eq!(activity.take_due_reports(160, periods), [two]);
        activity.reschedule_reports(161, 10);
        assert_eq!(activity.take_due_reports(162, periods), [two]);
        activity.wake(one);
        activity.forget(two);
        assert_eq!(activity.led_by(StoreId::from(2)), []);
        assert_eq!(activity.without(StoreId::from(3)), []);
        assert_eq!((activity.sharing().count(), activity.hibernated_count()), (0, 0));
        assert_eq!(activity.take_due_reports(5000, periods), []);
        assert_eq!(activity.awake().len(), 1);
    }
}
