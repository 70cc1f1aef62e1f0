//! Reads that wait for the answers to pings that are sent after their arrival.
//!
//! A follower that answers under the support id of its binding was still bound, so with a majority
//! of them there was no later leader when the read arrived ([`crate::store_leases`]). That needs no
//! clock. Each turn of the loop sends at most one ping to a store, for the reads of all regions,
//! and no peer is visited.
//!
//! Only as many followers as a majority needs are pinged, those that have answered most promptly.
//! If a read still waits when the next one or a tick comes, all are pinged.
//!
//! A read goes to its peer, and so to Raft's ReadIndex, if the lease cannot be confirmed: before
//! the followers are bound, during a split, a merge or a transfer, and when answers stay out.
//!
//! Tests: `tests/store/reads.rs`.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::ids::StoreId;
use proto::metapb::PeerRole;

use super::Store;
use super::requests::ClientRequest;
use crate::config::WAITING_READS_MAX;
use crate::error::RegionError;
use crate::local_reader::{ReadDelegate, ReadPermit};
use crate::msg::ReadRequest;
use crate::reply::Reply;
use crate::store_leases::PingNumber;

#[derive(Debug)]
enum Waiter {
    Read(ReadRequest, Arc<ReadDelegate>),
    /// It waits for the leases of all regions.
    Attestation(Reply<PingNumber>),
}

#[derive(Debug)]
struct Wait {
    waiter: Waiter,
    /// The last ping before its arrival. Only later ones count.
    last_ping: PingNumber,
    deadline_tick: u64,
}

/// The waits in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct PingWaits(VecDeque<Wait>);

impl PingWaits {
    pub(super) fn fail_all(&mut self, error: &RegionError) {
        for wait in self.0.drain(..) {
            match wait.waiter {
                Waiter::Read(read, _) => read.reply.fail(error.clone()),
                Waiter::Attestation(reply) => reply.fail(error.clone()),
            }
        }
    }
}

impl Store {
    pub(super) fn on_read(&mut self, read: ReadRequest) {
        let delegate = self.env.registry.admit_to_pings(self.env.config.store_id, &read.header);
        let Some(delegate) = delegate.filter(|_| self.ping_waits.0.len() < WAITING_READS_MAX)
        else {
            return self.on_request(ClientRequest::Read(read));
        };
        let last_ping = self.env.support.last_ping();
        let has_earlier = self.ping_waits.0.front().is_some_and(|wait| wait.last_ping < last_ping);
        let peers = delegate.region().peers.iter();
        for voter in peers.filter(|peer| peer.role() != PeerRole::Learner) {
            if has_earlier || delegate.is_prompt(voter.id.into()) {
                self.ping_for_read(voter.store_id.into());
            }
        }
        self.wait_for_pings(Waiter::Read(read, delegate));
    }

    pub(super) fn on_confirm_leases(&mut self, reply: Reply<PingNumber>) {
        self.ping_all_for_reads();
        self.wait_for_pings(Waiter::Attestation(reply));
    }

    fn ping_all_for_reads(&mut self) {
        for store in Vec::from_iter(self.env.support.stores()) {
            self.ping_for_read(store);
        }
    }

    /// A suspected store gets a ping with every tick, and more would only pile up.
    fn ping_for_read(&mut self, store: StoreId) {
        if !self.suspects(store) {
            self.env.support.ping(store);
        }
    }

    fn wait_for_pings(&mut self, waiter: Waiter) {
        let last_ping = self.env.support.last_ping();
        let wait_ticks_max = u64::from(self.env.config.election_timeout_ticks / 2);
        let deadline_tick = self.env.clock.count() + wait_ticks_max;
        let wait = Wait { waiter, last_ping, deadline_tick };
        let left = self.try_to_end(wait);
        self.ping_waits.0.extend(left);
    }

    /// A ping was answered. That concerns only the waits that began before it was sent.
    pub(super) fn on_ping_answered(&mut self, ping: PingNumber) {
        let count = self.ping_waits.0.partition_point(|wait| wait.last_ping < ping);
        self.review_ping_waits(count);
    }

    pub(super) fn tick_ping_waits(&mut self) {
        self.review_ping_waits(self.ping_waits.0.len());
        if !self.ping_waits.0.is_empty() {
            self.ping_all_for_reads();
        }
    }

    /// Ends those of the `count` oldest waits that are over.
    fn review_ping_waits(&mut self, count: usize) {
        let mut left = Vec::new();
        for _ in 0..count {
            let wait = self.ping_waits.0.pop_front();
            left.extend(wait.and_then(|wait| self.try_to_end(wait)));
        }
        left.into_iter().rev().for_each(|wait| self.ping_waits.0.push_front(wait));
    }

    /// Returns the wait if it goes on.
    fn try_to_end(&mut self, wait: Wait) -> Option<Wait> {
        let last_ping = wait.last_ping;
        let is_late = self.env.clock.count() >= wait.deadline_tick;
        let index = &self.env.registry.change_index;
        match wait.waiter {
            Waiter::Read(read, delegate) if delegate.is_confirmed(last_ping) => {
                read.reply.send(Ok(ReadPermit::new(delegate)));
            }
            Waiter::Read(read, delegate) if is_late || !delegate.can_be_confirmed() => {
                self.on_request(ClientRequest::Read(read));
            }
            Waiter::Attestation(reply)
                if is_late || !index.awaits_pings(Some(last_ping), self.env.now) =>
            {
                reply.send(Ok(last_ping));
            }
            waiter => return Some(Wait { waiter, ..wait }),
        }
        None
    }
}
