//! Pings between stores, and the notices that they carry to peers ([`crate::store_leases`]).

use proto::ids::{PeerId, RegionId, StoreId};
use proto::internalpb::notice::Action;
use proto::internalpb::ping::{Kind as PingKind, SlowWrite};
use proto::internalpb::{Notice, SupportRequest, SupportResponse};
use proto::pdpb::SilentStore;
use proto::raft_serverpb::RaftMessage;
use raft::{LogIndex, Term};

use super::Store;
use crate::ready::ping_message;
use crate::status::DropReason;
use crate::store_leases::SupportId;

impl Store {
    /// The stores that share a region with this one, and do not answer its pings.
    pub fn silent_stores(&self) -> Vec<SilentStore> {
        let config = &self.env.config;
        let silent = |(store, ticks): (StoreId, u64)| SilentStore {
            store_id: store.get(),
            silent_ms: ticks * config.tick_ms,
        };
        self.env.support.absent(config).map(silent).collect()
    }

    /// Plans the pings of this tick, and has leaders react to the stores whose support has changed.
    pub(super) fn tick_pings(&mut self) {
        let tick = self.env.clock.count();
        let changed = self.env.support.tick(tick, &self.env.liveness, &self.env.config);
        self.review_leaders_with_peer_on(&changed);
        let suspected = self.env.support.stores().filter(|store| self.suspects(*store));
        for store in suspected.collect::<Vec<_>>() {
            self.env.support.ping(store);
        }
        if tick.is_multiple_of(self.env.config.heartbeat_ticks.into()) {
            self.announce_slow_write();
        }
    }

    /// Tells the other stores that responses wait for a log write. Otherwise the peers of a store
    /// whose syncs take longer than an election timeout would seem to be gone.
    fn announce_slow_write(&mut self) {
        let waited_ticks = self.log_writes.stalled_ticks(self.env.clock.count());
        if waited_ticks >= u64::from(self.env.config.heartbeat_ticks) {
            let pings = self.env.liveness.live().map(|to| (to, PingKind::SlowWrite(SlowWrite {})));
            self.output.pings.extend(pings);
        }
    }

    /// The pings and responses for this `StoreReady`.
    pub(super) fn take_pings(&mut self) -> Vec<RaftMessage> {
        let mut pings = std::mem::take(&mut self.output.pings);
        for (to, request) in self.env.support.take_requests(self.env.now, &self.env.config) {
            let urgent = self.suspects(to);
            pings.push((to, PingKind::Request(SupportRequest { urgent, ..request })));
        }
        let from = self.env.config.store_id;
        pings.into_iter().map(|(to, ping)| ping_message(from, to, ping)).collect()
    }

    /// Records that a message from `store` has arrived.
    pub(super) fn on_store_contact(&mut self, store: StoreId) {
        self.env.is_unreached = false;
        let lease = self.env.reports.of(store.get()).lease().unwrap_or_default();
        let promise = self.env.config.with_drift(lease);
        self.env.liveness.record_contact(store, self.env.clock.count(), self.env.now + promise);
    }

    pub(super) fn on_ping(&mut self, message: RaftMessage) -> Result<(), DropReason> {
        let from = self.sending_store(&message)?;
        let ping = message.ping.and_then(|ping| ping.kind).ok_or(DropReason::Malformed)?;
        self.on_store_contact(from);
        match ping {
            PingKind::Request(request) => {
                let urgent = request.urgent;
                self.give_support(from, request);
                // Two stores that suspect each other ping with every tick anyway.
                if urgent && !self.suspects(from) {
                    self.env.support.ping(from);
                }
            }
            PingKind::Response(response) => self.take_support(from, &response),
            PingKind::SlowWrite(_) => {
                self.env.reports.record_slow_write(from.get(), self.env.clock.count())
            }
        }
        Ok(())
    }

    fn give_support(&mut self, to: StoreId, request: SupportRequest) {
        let tick = self.env.clock.count();
        let given =
            self.given_support.on_request(to, request, tick, self.env.now, &self.env.config);
        let Some((mut response, notices)) = given else { return };
        for notice in notices {
            self.on_notice(to, notice, &mut response);
        }
        self.output.pings.push((to, PingKind::Response(response)));
    }

    /// Passes a notice to its follower, and adds the confirmation of a binding to `response`.
    fn on_notice(&mut self, from: StoreId, notice: Notice, response: &mut SupportResponse) {
        let region = RegionId::from(notice.region_id);
        let to = PeerId::from(notice.peer_id);
        if self.peers.get(region).is_none_or(|peer| peer.peer_id() != to) {
            return;
        }
        let is_suspended = self.fence.suspends(region, to);
        let term = Term(notice.term);
        self.with_peer(region, |peer, context| match notice.action {
            Some(Action::Release(_)) => peer.on_release(term, context),
            _ if is_suspended => {}
            Some(Action::Bind(id)) => {
                let is_bound = id == response.support_id && peer.bind(from, term, SupportId(id));
                response.confirmed.extend(is_bound.then_some(notice));
            }
            Some(Action::Commit(index)) => peer.on_commit_notice(LogIndex(index), term, context),
            None => {}
        });
    }

    fn take_support(&mut self, from: StoreId, response: &SupportResponse) {
        let env = &mut self.env;
        let tick = env.clock.count();
        let Some(support) = env.support.on_response(from, response, tick, env.now, &env.config)
        else {
            return;
        };
        for confirmed in &response.confirmed {
            self.with_peer(confirmed.region_id.into(), |peer, context| {
                peer.on_bound(from, confirmed, &support, context);
            });
        }
        self.on_ping_answered(support.answered_ping());
    }
}
