//! Configuration of the transactional clients.

use std::time::Duration;

use client::Settings;

use super::{Profile, SimConfig};
use crate::rng::Rng;
use crate::time::Nanos;

#[derive(Clone, Debug)]
pub struct TxnConfig {
    /// Number of clients; 0 for a run without transactions.
    pub clients: usize,
    /// Mean pause of a client between two transactions.
    pub think_time: Nanos,
    /// Keys of each family in each group.
    pub keys: u64,
    /// Time to live of locks without a heartbeat.
    pub lock_ttl: Nanos,
    /// Lost requests and replies while faults occur, per mille.
    pub loss_per_mille: u64,
    /// Requests delivered a second time, possibly late, whose second reply is dropped, per mille.
    pub duplicate_per_mille: u64,
    /// Pessimistic transactions, per mille.
    pub pessimistic_per_mille: u64,
    /// Transactions with async commit, per mille.
    pub async_per_mille: u64,
    /// Transactions with one-phase commit, per mille.
    pub one_phase_per_mille: u64,
    /// Transactions whose client crashes, or drops them, at a random step, per mille.
    pub crash_per_mille: u64,
    /// Transactions that pause before they commit, or whose process pauses, per mille.
    pub pause_per_mille: u64,
    /// Transactions that read all keys, per mille.
    pub survey_per_mille: u64,
    /// Transactions that write to a range that is destroyed meanwhile, or destroy it, per mille.
    pub destroy_per_mille: u64,
    /// Transactions that fill, empty or use a table, per mille.
    pub table_per_mille: u64,
    /// Transactions of a faulty client, whose locks are left, per mille.
    pub faulty_per_mille: u64,
    /// Transactions in which the client asks for something that it may not get, per mille.
    pub probe_per_mille: u64,
    /// Mean time between two garbage collections; `None` disables them.
    pub collection: Option<Nanos>,
    /// Garbage collections whose safe point may exceed the start of running readers, per mille.
    pub past_readers_per_mille: u64,
    pub watchers: usize,
    /// Mean pause of a watcher between two rounds.
    pub watch_pause: Nanos,
}

impl TxnConfig {
    /// The default settings of the library, but with locks that expire within a run.
    pub fn client_settings(&self) -> Settings {
        let lock_ttl = Duration::from_nanos(self.lock_ttl.0);
        Settings { lock_ttl, commit_lock_ttl: lock_ttl, ..Settings::default() }
    }

    /// A run without transactions.
    pub fn none() -> TxnConfig {
        TxnConfig {
            clients: 0,
            think_time: Nanos::millis(20),
            keys: 1,
            lock_ttl: Nanos::secs(1),
            loss_per_mille: 0,
            duplicate_per_mille: 0,
            pessimistic_per_mille: 0,
            async_per_mille: 0,
            one_phase_per_mille: 0,
            crash_per_mille: 0,
            pause_per_mille: 0,
            survey_per_mille: 200,
            destroy_per_mille: 0,
            table_per_mille: 0,
            faulty_per_mille: 0,
            probe_per_mille: 0,
            collection: None,
            past_readers_per_mille: 0,
            watchers: 0,
            watch_pause: Nanos::millis(20),
        }
    }

    /// Draws the values for a run with this configuration.
    pub fn draw(rng: &mut Rng, config: &SimConfig) -> TxnConfig {
        let election = config.election_timeout();
        let is_profile = config.profile == Profile::Transactions;
        let clients = match config.profile {
            Profile::Transactions => *rng.pick(&[4, 5, 6]),
            Profile::LostSchedulers => 3,
            Profile::Plain => *rng.pick(&[0, 0, 1, 2, 3]),
            Profile::SplitMerge
            | Profile::IdleRegions
            | Profile::SchedulerFailover
            | Profile::Overload
            | Profile::LostMajority
            | Profile::Availability => 0,
        };
        let some = [0, 300, 700, 1000];
        let pessimistic_per_mille = *rng.pick(&some);
        TxnConfig {
            clients,
            think_time: match is_profile {
                true => *rng.pick(&[Nanos::millis(3), Nanos::millis(10), Nanos::millis(30)]),
                false => *rng.pick(&[Nanos::millis(10), Nanos::millis(50), Nanos(election.0 / 2)]),
            },
            keys: if is_profile { 1 } else { rng.between(1, 2) },
            lock_ttl: election.times(*rng.pick(&[1, 3, 8])).max(Nanos::millis(150)),
            loss_per_mille: *rng.pick(&[0, 10, 50, 100]),
            duplicate_per_mille: *rng.pick(&[0, 20, 100]),
            pessimistic_per_mille,
            async_per_mille: *rng.pick(&some),
            one_phase_per_mille: *rng.pick(&some),
            crash_per_mille: *rng.pick(&[0, 30, 100, 300]),
            pause_per_mille: *rng.pick(&[0, 50, 200]),
            survey_per_mille: *rng.pick(&[100, 250]),
            destroy_per_mille: *rng.pick(&[0, 50, 200]),
            faulty_per_mille: *rng.pick(&[0, 10]),
            probe_per_mille: *rng.pick(&[0, 100, 300]),
            collection: rng.chance(600).then(|| election.times(rng.between(4, 20))),
            past_readers_per_mille: *rng.pick(&[0, 200, 1000]),
            table_per_mille: *rng.pick(&[0, 0, 200]),
            watchers: *rng.pick(&[0, 1, 2]) * usize::from(clients > 0),
            watch_pause: *rng.pick(&[Nanos::millis(10), Nanos::millis(50), election.times(2)]),
        }
    }
}
