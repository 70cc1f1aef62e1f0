//! A second cluster, one of whose stores has taken over the address of a store that is down.
//!
//! It was created like the first, so it has the same ids of stores, regions and peers. What is sent
//! to the address reaches its store, which decides as a real one does whether to admit it. Its
//! invariants are checked, too, and it must keep its leaders. It has no clients, and runs only when
//! something arrives.

use super::{Cluster, Setup};
use crate::event::StoreEvent;
use crate::invariants::Failure;
use crate::layout::{store_id, store_index};
use crate::request::{ClientReply, ClientRequest};
use crate::time::Nanos;
use crate::trace::Timeline;
use raftstore::{Config, Identity};

/// Election timeouts in which a new cluster elects and spreads its leaders.
const START_ELECTIONS: u64 = 10;

pub(super) struct SecondCluster {
    cluster: Cluster,
    /// The store of the first cluster whose address was taken over.
    store: usize,
    /// The time of the first cluster up to which the second one has run.
    ran_until: Nanos,
    /// The number of leaders that the second cluster had elected when it got the address.
    leaders: u64,
}

impl SecondCluster {
    fn serve(&mut self, request: ClientRequest) -> Result<Option<ClientReply>, Failure> {
        let cluster = &mut self.cluster;
        let request = ClientRequest { attempt: cluster.begin_scripted(), ..request };
        cluster.deliver_event(self.store, None, StoreEvent::ClientRequest(request))?;
        cluster.sleep(cluster.config.tick)?;
        Ok(cluster.scripted_request.take().and_then(|(_, reply)| reply))
    }
}

impl Cluster {
    /// Lets a store of a second cluster listen at the address of `store`, until the faults end.
    pub fn give_address_away(&mut self, store: usize) -> Result<(), Failure> {
        let cluster_id = self.store_config.cluster_id + 1000;
        let seed = self.process_rng.below(u64::MAX);
        let mut cluster = Cluster::new(Setup {
            seed,
            config: self.config.clone(),
            layout: self.layout.clone(),
            store_config: Config { cluster_id, seed, ..self.store_config.clone() },
            timeline: Timeline::none(),
            record: false,
        });
        cluster.sleep(self.config.election_timeout().times(START_ELECTIONS))?;
        cluster.ignore_instructions = true;
        cluster.sleep(self.config.election_timeout().times(2))?;
        let ran_until = self.now();
        let leaders = cluster.counts.leaders;
        self.second = Some(Box::new(SecondCluster { cluster, store, ran_until, leaders }));
        Ok(())
    }

    /// Handles an event for a store that is down.
    pub(super) fn reach_address(&mut self, store: usize, event: StoreEvent) -> Result<(), Failure> {
        let own_id = self.store_config.cluster_id;
        let now = self.now();
        let Some(second) = self.second.as_mut().filter(|second| second.store == store) else {
            self.on_undeliverable(event);
            return Ok(());
        };
        let passed = now.saturating_sub(std::mem::replace(&mut second.ran_until, now));
        second.cluster.sleep(passed)?;
        if second.cluster.counts.leaders > second.leaders {
            let what = "the second cluster has elected a leader without a cause";
            return Err(Failure::new("I14 liveness during a fault", what));
        }
        let cluster_id = second.cluster.store_config.cluster_id;
        let identity = Identity { cluster_id, store_id: store_id(store) };
        match event {
            StoreEvent::Raft(message) => {
                let from = message.from_peer.map_or(0, |peer| peer.store_id);
                if identity.refusal_of_messages(own_id, from, identity.store_id.get()).is_none() {
                    return second.cluster.deliver_event(store, None, StoreEvent::Raft(message));
                }
                self.schedule(store_index(from), Nanos::millis(1), StoreEvent::Unreachable(store));
            }
            StoreEvent::ClientRequest(request) if identity.serves(own_id) => {
                let attempt = request.attempt;
                if let Some(reply) = second.serve(request)? {
                    self.reply_to(attempt, reply);
                }
            }
            event => self.on_undeliverable(event),
        }
        Ok(())
    }
}
