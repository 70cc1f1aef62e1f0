//! Functions for scripted tests: partition the network, stop and start stores, make a call and
//! wait.

use super::{CallOptions, Cluster, Notice};
use crate::call::{Call, Outcome};
use crate::event::{Event, StoreEvent};
use crate::faults::Keep;
use crate::invariants::Failure;
use crate::network::NetworkConfig;
use crate::scheduler::SchedulerCall;
use crate::time::Nanos;
use crate::txn::node::TxnEvent;
use crate::txn::wire::{RequestBody, TxnRequest};
use bytes::Bytes;
use engine::{Cf, Engine};
use proto::boundary::View;
use proto::metapb;
use raftstore::{DiskUsage, StoreMsg, keys};

/// Client id of scripted calls.
const SCRIPT_CLIENT: u64 = 1_000_000;

impl Cluster {
    /// Cuts all links between two groups of stores, in both directions.
    pub fn partition(&mut self, left: &[usize], right: &[usize]) {
        for (from, to) in left.iter().flat_map(|from| right.iter().map(move |to| (*from, *to))) {
            self.network.cut(from, to);
            self.network.cut(to, from);
        }
    }

    /// Sets the share of lost messages.
    pub fn set_loss(&mut self, loss_per_mille: u64) {
        let healthy = NetworkConfig::HEALTHY;
        self.network.set_config(NetworkConfig { loss_per_mille, ..healthy });
    }

    /// Restores all links and stops losing messages.
    pub fn clear_network(&mut self) {
        self.network.heal();
    }

    /// While `hangs` is set, no sync of a store completes.
    pub fn set_disk_hangs(&mut self, store: usize, hangs: bool) {
        self.processes[store].disk_hangs = hangs;
    }

    /// While `hangs` is set, a store applies nothing.
    pub fn set_apply_hangs(&mut self, store: usize, hangs: bool) {
        self.processes[store].apply_hangs = hangs;
    }

    /// While `is_blocked` is set, a store answers no client, and its watchdog says so.
    pub fn set_blocked(&mut self, store: usize, is_blocked: bool) {
        self.processes[store].is_blocked = is_blocked;
        self.handle_msg(store, StoreMsg::ThreadBlocked(is_blocked));
    }

    pub fn set_disk_usage(&mut self, store: usize, usage: DiskUsage) {
        self.handle_msg(store, StoreMsg::DiskUsage(usage));
    }

    /// Crashes a store and drops its unsynced writes.
    pub fn stop_store(&mut self, store: usize) {
        self.crash(store, Keep::None);
    }

    pub fn start_store(&mut self, store: usize) -> Result<(), Failure> {
        self.start(store)
    }

    /// Runs the simulation for `span`. There must be no other clients.
    pub fn sleep(&mut self, span: Nanos) -> Result<(), Failure> {
        let end = self.now() + span;
        while self.run_until(end)?.is_some() {}
        Ok(())
    }

    /// Makes a call and waits for its outcome. There must be no other clients.
    pub fn call_and_wait(&mut self, call: Call, options: CallOptions) -> Result<Outcome, Failure> {
        self.submit(SCRIPT_CLIENT, call, options);
        let far = self.now() + Nanos::secs(3600);
        while let Some(notice) = self.run_until(far)? {
            if let Notice::Done { client: SCRIPT_CLIENT, outcome, .. } = notice {
                return Ok(outcome);
            }
        }
        Err(Failure::new("I14 liveness", "a call did not finish within an hour"))
    }

    /// Starts a call of a new client that takes `store` for the leader of `region`. It makes one
    /// attempt, and waits for the reply for up to `timeout`.
    pub fn submit_to(&mut self, store: usize, region: &metapb::Region, call: Call, timeout: Nanos) {
        let client = SCRIPT_CLIENT + self.calls.next_number();
        let caller = self.calls.client(client);
        let route = (region.clone(), Self::peer_on(region, store));
        caller.process.client.with_core(|core| core.update_regions([route]));
        caller.single_attempt = true;
        let options = CallOptions { deadline: Some(self.now() + timeout), plain: true };
        self.begin_call(client, call, options);
    }

    /// Sends a transactional request. Its reply goes to `scripted_request`.
    pub fn send_scripted(&mut self, store: usize, region: &metapb::Region, body: RequestBody) {
        let attempt = self.begin_scripted();
        let header = self.header(region);
        let request = TxnRequest { attempt, header, position: 0, body };
        let event = StoreEvent::Txn(Box::new(TxnEvent::Request(request)));
        let delay = self.client_delay();
        self.queue.after(delay, Event::Store { store, incarnation: None, event });
    }

    /// Requests a timestamp. The reply goes to `scripted_request`.
    pub fn request_scripted_timestamp(&mut self) {
        let attempt = self.begin_scripted();
        self.call_scheduler(attempt, self.scheduler_leader(), SchedulerCall::Timestamps(1));
    }

    /// Asks the scheduler for the first region. The reply goes to `scripted_request`.
    pub fn request_scripted_region(&mut self) {
        let attempt = self.begin_scripted();
        let call = SchedulerCall::FindRegion(Bytes::new(), View::Exact);
        self.call_scheduler(attempt, self.scheduler_leader(), call);
    }

    pub(super) fn begin_scripted(&mut self) -> u64 {
        let attempt = self.calls.next_number();
        self.scripted_request = Some((attempt, None));
        attempt
    }

    /// The value of a key on a store's disk.
    pub fn stored(&self, store: usize, key: &[u8]) -> Option<Bytes> {
        self.processes[store].engine.get(Cf::Raw, &keys::raw(self.cf, key)).ok().flatten()
    }
}
