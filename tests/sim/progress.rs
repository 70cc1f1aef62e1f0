//! Progress while a fault lasts: a majority of stores that work must serve, whatever the others do.
//!
//! Most runs check this only after their faults have ended. Here one store at a time has a fault
//! that does not end by itself:
//! 1. The disk of a store that leads hangs. Others must take over its regions.
//! 2. A store comes back that lacks many log entries, and reading them takes time. The others must
//!    keep their leaderships.
//! 3. The disk of a store that leads is full. Others must take over, and its logs must not grow.
//! 4. The applier of a store that leads hangs. Others must take over.

use super::invariants::Failure;
use super::run::Run;
use super::time::Nanos;
use raftstore::DiskUsage;

/// Election timeouts within which other stores must lead and serve when a disk hangs: one until it
/// is noticed, one for each transfer that fails, and the retries of the clients.
const TAKE_OVER_ELECTIONS_MAX: u64 = 8;
/// Election timeouts for which a store is away.
const AWAY_ELECTIONS: u64 = 8;
/// Election timeouts after its return in which leaders are compared.
const RETURN_ELECTIONS: u64 = 8;
/// Election timeouts within which a store catches up.
const CATCH_UP_ELECTIONS_MAX: u64 = 100;

impl Run {
    pub(super) fn check_progress(&mut self, election: Nanos) -> Result<(), Failure> {
        let Some(store) = self.leader_without_lag(election)? else { return Ok(()) };
        self.cluster.set_disk_hangs(store, true);
        self.wait_for_others(store, election.times(TAKE_OVER_ELECTIONS_MAX))?;
        self.return_store(store, election)?;
        self.fill_disk(election)?;
        let Some(store) = self.leader_without_lag(election)? else { return Ok(()) };
        self.cluster.set_apply_hangs(store, true);
        // Leaders wait one election timeout longer than for the log.
        self.wait_for_others(store, election.times(TAKE_OVER_ELECTIONS_MAX + 1))?;
        self.cluster.set_apply_hangs(store, false);
        Ok(())
    }

    fn fill_disk(&mut self, election: Nanos) -> Result<(), Failure> {
        let Some(store) = self.leader_without_lag(election)? else { return Ok(()) };
        self.cluster.set_disk_usage(store, DiskUsage::Full);
        self.wait_for_others(store, election.times(TAKE_OVER_ELECTIONS_MAX))?;
        self.run_for(election)?;
        let before = self.last_indexes(store);
        self.run_for(election.times(2))?;
        let after = self.last_indexes(store);
        self.cluster.set_disk_usage(store, DiskUsage::Normal);
        if before == after {
            return Ok(());
        }
        let what =
            format!("the logs of the full store {} grew from {before:?} to {after:?}", store + 1);
        Err(Failure::new("I14 liveness during a fault", what))
    }

    /// Waits until all stores have caught up after the last fault, because one that has much to
    /// apply drops new entries, and so is no part of a working majority. Returns one that leads.
    pub(super) fn leader_without_lag(&mut self, election: Nanos) -> Result<Option<usize>, Failure> {
        let stores = 0..self.cluster.config().stores;
        let entries = |run: &Run, store| run.last_indexes(store).iter().sum::<u64>();
        for _ in 0..CATCH_UP_ELECTIONS_MAX {
            let longest = stores.clone().map(|store| entries(self, store)).max();
            self.run_for(election)?;
            if stores.clone().map(|store| entries(self, store)).min() >= longest {
                return Ok(self.regions_led().first().map(|(_, (store, _))| *store));
            }
        }
        Err(Failure::new("I14 liveness", "a store does not catch up while clients write"))
    }

    fn last_indexes(&self, store: usize) -> Vec<u64> {
        let regions = self.cluster.regions();
        let statuses = regions.iter().filter_map(|region| self.cluster.status(store, region.id));
        statuses.map(|status| status.raft.last_index.0).collect()
    }

    /// Waits until other stores lead all regions, and then until every client is served.
    fn wait_for_others(&mut self, store: usize, limit: Nanos) -> Result<(), Failure> {
        let end = self.cluster.now() + limit;
        let tick = self.cluster.config().tick;
        let mut taken_over = false;
        // The other stores are to work. A batch that takes them most of an election timeout is a
        // second fault: a write waits for several in a row, and its client may not be served.
        let election = self.cluster.config().election_timeout();
        self.cluster.apply_time_max = Some(Nanos(election.0 / 2));
        while self.cluster.now() < end {
            self.run_for(tick)?;
            let leaders = self.regions_led();
            let led_by_others = leaders.len() == self.cluster.regions().len()
                && leaders.iter().all(|(_, (leader, _))| *leader != store);
            if led_by_others && !taken_over {
                taken_over = true;
                self.successful_calls.fill(0);
            }
            if taken_over && !self.successful_calls.contains(&0) {
                self.cluster.apply_time_max = None;
                return Ok(());
            }
        }
        let what = format!(
            "{limit} after the fault of store {} began, the leaders are {:?} and the clients' \
             successful calls since others lead {:?}",
            store + 1,
            self.regions_led(),
            self.successful_calls
        );
        Err(Failure::new("I14 liveness during a fault", what))
    }

    /// Cuts off the store whose disk has failed. When it returns with a working disk, the leaders
    /// must stay.
    fn return_store(&mut self, store: usize, election: Nanos) -> Result<(), Failure> {
        let others: Vec<usize> =
            (0..self.cluster.config().stores).filter(|other| *other != store).collect();
        self.cluster.partition(&[store], &others);
        self.cluster.set_disk_hangs(store, false);
        // The slowest batches of a run take two election timeouts. That is a second fault, for
        // which a store must give up its leaderships.
        self.cluster.apply_time_max = Some(Nanos(election.0 * 3 / 2));
        self.run_for(election.times(AWAY_ELECTIONS))?;
        let before = self.regions_led();
        self.cluster.clear_network();
        self.run_for(election.times(RETURN_ELECTIONS))?;
        self.cluster.apply_time_max = None;
        let after = self.regions_led();
        if before == after {
            return Ok(());
        }
        let what = format!(
            "when store {} came back, the leaders and terms changed from {before:?} to {after:?}",
            store + 1
        );
        Err(Failure::new("I14 liveness during a fault", what))
    }

    /// The regions that have a leader, each with its store and term.
    pub(super) fn regions_led(&self) -> Vec<(u64, (usize, u64))> {
        let led = |region: u64| {
            let leader = self.cluster.leader_of(region)?;
            let status = self.cluster.status(leader, region)?;
            Some((region, (leader, status.raft.term.0)))
        };
        self.cluster.regions().iter().filter_map(|region| led(region.id)).collect()
    }
}
