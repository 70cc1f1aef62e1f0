//! Availability during a partial failure, with the balancer at work.
//!
//! One [`Outage`] at a time hits a store that leads, and does not end by itself. Two things are
//! checked while it lasts:
//! 1. Within the outage's bound every region has a leader that can serve. In half of the cases no
//!    client makes a request until then, so that idle regions must get there unasked. From
//!    then on each region accepts one write after the other.
//! 2. No leadership changes after that without an instruction of the scheduler.

use bytes::Bytes;

use super::call::Outcome;
use super::cluster::{CallOptions, Notice};
use super::faults::{Fault, Keep};
use super::invariants::Failure;
use super::record::KeyKind;
use super::run::Run;
use super::time::Nanos;

/// Election timeouts that a sync takes, or a message with entries, in the outages that slow them.
const SLOW_ELECTIONS: u64 = 3;
/// Election timeouts without requests after which regions are idle.
const IDLE_ELECTIONS: u64 = 5;
/// Writes to each region after the bound.
const ROUNDS: usize = 6;
/// Outages in one run.
const OUTAGES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    Killed,
    /// The store's machine answers no packet, and closes no connection.
    PowerOff,
    Stopping,
    /// The store's messages arrive, but it gets none.
    Unreached,
    /// The store gets messages, but its own are lost.
    Unheard,
    NoScheduler,
    /// No store reaches a scheduler.
    NoSchedulers,
    BlockedThreads,
    DiskHangs,
    /// Entries wait for bandwidth on all links.
    Congestion,
    /// The store's heartbeats arrive, but its entries do not.
    EntriesLost,
    /// The syncs of all stores are slow, and one store is killed.
    SlowSyncs,
    /// The syncs of all stores are slow, and all restart at once.
    SlowStart,
    /// The store is killed, and a store of a second cluster takes over its address.
    Replaced,
}

impl Outage {
    const ALL: [Outage; 14] = [
        Outage::Killed,
        Outage::PowerOff,
        Outage::Stopping,
        Outage::Unreached,
        Outage::Unheard,
        Outage::NoScheduler,
        Outage::NoSchedulers,
        Outage::BlockedThreads,
        Outage::DiskHangs,
        Outage::Congestion,
        Outage::EntriesLost,
        Outage::SlowSyncs,
        Outage::SlowStart,
        Outage::Replaced,
    ];

    /// Election timeouts until other stores lead all regions, as in `docs/reference/promises.md`.
    /// It is `None` if no leader has a reason to leave.
    fn bound(self) -> Option<u64> {
        match self {
            Outage::NoSchedulers | Outage::Congestion | Outage::SlowStart => None,
            Outage::Stopping | Outage::BlockedThreads => Some(1),
            Outage::Killed | Outage::PowerOff | Outage::Replaced | Outage::Unheard => Some(4),
            Outage::Unreached | Outage::DiskHangs => Some(7),
            Outage::NoScheduler => Some(10),
            Outage::EntriesLost => Some(22),
            Outage::SlowSyncs => Some(8 * SLOW_ELECTIONS),
        }
    }

    /// Election timeouts for a write afterwards. The client may lose an attempt at the old leader.
    fn write_elections(self) -> u64 {
        match self {
            Outage::Congestion | Outage::SlowSyncs => 6 * SLOW_ELECTIONS,
            // Two votes, the leader's first entry and the put may each queue behind another sync.
            Outage::SlowStart => 10 * SLOW_ELECTIONS,
            // This is less than the time after which an attempt would rely on hearsay.
            Outage::PowerOff => 3,
            _ => 4,
        }
    }

    /// In the slow outages the bounds leave no time to open a session after an election. So the
    /// first put has none, and neither has one that follows a put with an unknown outcome.
    fn put_options_after_election(self) -> CallOptions {
        let plain = matches!(self, Outage::Congestion | Outage::SlowSyncs | Outage::SlowStart);
        CallOptions { plain, ..CallOptions::default() }
    }
}

impl Run {
    pub(super) fn check_availability(&mut self) -> Result<(), Failure> {
        let election = self.cluster.config().election_timeout();
        for _ in 0..OUTAGES {
            let Some(store) = self.leader_without_lag(election)? else { return Ok(()) };
            let outage = *self.cluster.process_rng.pick(&Outage::ALL);
            if self.cluster.process_rng.chance(500) {
                self.clients_paused = true;
                self.run_for(election.times(IDLE_ELECTIONS))?;
            }
            self.suffer(outage, store).map_err(|what| {
                let what = format!("{outage:?} at store {}: {what}", store + 1);
                Failure::new("I14 liveness during a fault", what)
            })?;
            self.cluster.heal()?;
            self.clients_paused = false;
            // Stores that have recovered only just now take no leaderships over.
            self.run_for(election.times(10))?;
        }
        Ok(())
    }

    fn suffer(&mut self, outage: Outage, store: usize) -> Result<(), String> {
        let election = self.cluster.config().election_timeout();
        let text = |failure: Failure| failure.to_string();
        self.begin_outage(outage, store).map_err(text)?;
        if let Some(bound) = outage.bound() {
            self.await_other_leaders(store, election.times(bound))?;
        }
        self.clients_paused = false;
        // A transfer that was instructed before may still be under way.
        let instructed = self.cluster.instructed_transfers.len();
        self.write_to_all_regions(outage, outage.put_options_after_election())?;
        let before = self.regions_led();
        for _ in 0..ROUNDS {
            self.run_for(election.times(2)).map_err(text)?;
            self.write_to_all_regions(outage, CallOptions::default())?;
            let leaders = self.regions_led();
            if outage.bound().is_some() && leaders.iter().any(|(_, (at, _))| *at == store) {
                return Err(format!("it leads again: {leaders:?}"));
            }
        }
        let transfers = &self.cluster.instructed_transfers[instructed..];
        for (region, (_, term)) in self.regions_led() {
            let causes = transfers.iter().filter(|(id, _)| *id == region).count() as u64;
            let earlier = before.iter().find(|(id, _)| *id == region);
            if let Some((_, (_, first))) = earlier.filter(|(_, (_, first))| first + causes < term) {
                return Err(format!(
                    "the term of region {region} rose from {first} to {term} with {causes} \
                     instructions of the scheduler"
                ));
            }
        }
        Ok(())
    }

    fn begin_outage(&mut self, outage: Outage, store: usize) -> Result<(), Failure> {
        let cluster = &mut self.cluster;
        let slow = cluster.config().election_timeout().times(SLOW_ELECTIONS);
        let stores = 0..cluster.store_count;
        let nodes = cluster.store_count..cluster.processes.len();
        let others = stores.clone().filter(|other| *other != store);
        let nodes: Vec<usize> = nodes.collect();
        let now = cluster.now();
        cluster.trace.line(now, |line| line.push_str(&format!("OUTAGE {outage:?} s{}", store + 1)));
        match outage {
            Outage::Killed => cluster.inject(Fault::Crash(store, Keep::All))?,
            Outage::PowerOff => cluster.inject(Fault::Crash(store, Keep::None))?,
            Outage::Replaced => {
                cluster.inject(Fault::Crash(store, Keep::All))?;
                cluster.give_address_away(store)?;
            }
            Outage::Stopping => cluster.inject(Fault::Drain(store))?,
            Outage::Unreached => others.for_each(|other| cluster.network.cut(other, store)),
            Outage::Unheard => others.for_each(|other| cluster.network.cut(store, other)),
            Outage::NoScheduler => cluster.partition(&[store], &nodes),
            Outage::NoSchedulers => cluster.partition(&stores.collect::<Vec<_>>(), &nodes),
            Outage::BlockedThreads => cluster.set_blocked(store, true),
            Outage::DiskHangs => cluster.set_disk_hangs(store, true),
            Outage::EntriesLost => cluster.network.loses_bulk_of = Some(store),
            Outage::Congestion => cluster.network.bulk_delay = slow,
            Outage::SlowSyncs => {
                stores.for_each(|store| cluster.processes[store].sync_delay = slow);
                cluster.inject(Fault::Crash(store, Keep::All))?;
            }
            Outage::SlowStart => {
                for store in stores {
                    cluster.processes[store].sync_delay = slow;
                    cluster.inject(Fault::Crash(store, Keep::All))?;
                    cluster.inject(Fault::Restart(store))?;
                }
            }
        }
        // These outages have no effect until a client writes.
        if matches!(outage, Outage::DiskHangs | Outage::EntriesLost) {
            self.put_in_each_region(self.workload.clients() + 1, CallOptions::default());
        }
        Ok(())
    }

    fn await_other_leaders(&mut self, store: usize, bound: Nanos) -> Result<(), String> {
        let end = self.cluster.now() + bound;
        loop {
            let leaders = self.regions_led();
            let by_others = leaders.iter().filter(|(_, (leader, _))| *leader != store).count();
            if by_others == self.cluster.regions().len() {
                return Ok(());
            }
            if self.cluster.now() >= end {
                return Err(format!("after {bound} the leaders are {leaders:?}"));
            }
            self.run_for(self.cluster.config().tick).map_err(|failure| failure.to_string())?;
        }
    }

    fn put_in_each_region(&mut self, client: u64, options: CallOptions) {
        for group in 0..self.cluster.config().groups {
            let key = self.cluster.layout().keys_of(group, KeyKind::Plain).remove(0);
            self.submit_put(client, key, options);
        }
    }

    fn submit_put(&mut self, client: u64, key: Bytes, options: CallOptions) {
        let put = self.workload.write_to(key);
        self.cluster.submit(client, put, options);
    }

    /// Puts a key in each region, and repeats those with an unknown outcome.
    fn write_to_all_regions(&mut self, outage: Outage, options: CallOptions) -> Result<(), String> {
        let client = self.workload.clients();
        let limit = self.cluster.config().election_timeout().times(outage.write_elections());
        let end = self.cluster.now() + limit;
        let text = |failure: Failure| failure.to_string();
        let mut missing = self.cluster.config().groups;
        self.put_in_each_region(client, options);
        while missing > 0 {
            match self.cluster.run_until(end).map_err(text)? {
                Some(Notice::Done { client: by, call, outcome }) if by == client => match outcome {
                    Outcome::Unknown | Outcome::Failed => self.submit_put(
                        client,
                        call.key().clone(),
                        outage.put_options_after_election(),
                    ),
                    _ => missing -= 1,
                },
                Some(notice) => self.on_notice(notice).map_err(text)?,
                None => {
                    let state = self.cluster.describe();
                    return Err(format!("{missing} regions accept no write in {limit}: {state}"));
                }
            }
        }
        Ok(())
    }
}
