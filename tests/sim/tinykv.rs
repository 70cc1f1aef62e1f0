//! Harness for the cluster tests of the TinyKV course (projects 2b, 2c and 3b), in virtual time.
//!
//! It uses TinyKV's parameters: five stores, one initial region, ticks of 50 ms, election
//! timeouts of 10 ticks, heartbeats every 2. Clients run three times for five seconds. Depending on
//! the test, messages are lost, the network is partitioned, all stores crash after each round,
//! peers are added and removed, and regions are split by size. The scheduler is a single reliable
//! node that allocates ids and locates regions; its instructions are ignored, since TinyKV's
//! mock scheduler sends none.
//!
//! Differences from TinyKV:
//! - A crash loses unsynced writes.
//! - New peers are added as learners and promoted when they have caught up.
//! - Clients use the client library, so a write that is retried is applied once.
//! - Peer ids are never reused.
//! - A call must finish within five seconds once the network is reliable, so that a stalled region
//!   is noticed. TinyKV allows ten rounds of up to five seconds for each region.
//!
//! As in TinyKV, losses accumulate: on an unreliable network without partitions, every change
//! adds a filter that drops 10.1 % of the remaining messages, and the filters stay until the
//! clients stop.

use super::call::{Call, Outcome};
use super::cluster::{CallOptions, Cluster, Notice, Setup};
use super::config::SimConfig;
use super::config::store_config;
use super::invariants::Failure;
use super::layout::Layout;
use super::rng::{Rng, Stream};
use super::time::Nanos;
use super::trace::Timeline;
use bytes::Bytes;

pub const ELECTION_TIMEOUT: Nanos = Nanos::millis(500);
/// Messages dropped by one filter, per mille.
const FILTER_LOSS_PER_MILLE: u64 = 101;
/// Timer of network changes. The clients' timers have the clients' numbers.
const WAKE_CHAOS: u64 = u64::MAX;
/// Timer of membership changes.
const WAKE_CONFCHANGE: u64 = u64::MAX - 1;
/// A client's pause between two calls.
const PAUSE: Nanos = Nanos::millis(5);

/// The parameters of TinyKV's `GenericTest`.
#[derive(Clone, Copy, Debug, Default)]
pub struct GenericTest {
    pub clients: u64,
    pub unreliable: bool,
    /// All stores crash at the end of each round.
    pub crash: bool,
    /// The stores are partitioned into random groups.
    pub partitions: bool,
    /// Log length after which it is compacted.
    pub max_raft_log: Option<u64>,
    /// Peers are added and removed.
    pub confchange: bool,
    /// Regions are split above 300 bytes.
    pub split: bool,
}

/// A cluster with TinyKV's parameters.
pub fn cluster(seed: u64, stores: usize, max_raft_log: Option<u64>) -> Cluster {
    cluster_with_regions(seed, stores, max_raft_log, (144 << 20, 96 << 20))
}

/// A cluster with TinyKV's parameters and limits for splits: the largest region and its parts.
pub fn cluster_with_regions(
    seed: u64,
    stores: usize,
    max_raft_log: Option<u64>,
    (region_max_bytes, region_part_bytes): (u64, u64),
) -> Cluster {
    let config = SimConfig {
        log_gc_entries: max_raft_log.unwrap_or(128_000),
        region_max_bytes,
        ..SimConfig::without_faults(stores)
    };
    let mut store_config = store_config(seed, &config);
    store_config.log_gc_ticks = 1;
    store_config.region_part_bytes = region_part_bytes;
    store_config.split_check_ticks = 2;
    let layout = Layout::single(stores);
    let setup =
        Setup { seed, config, layout, store_config, timeline: Timeline::none(), record: false };
    let mut cluster = Cluster::new(setup);
    cluster.use_reliable_scheduler();
    cluster
}

/// Retries until five seconds after `healed`.
pub fn retry_options(healed: Nanos) -> CallOptions {
    CallOptions { deadline: Some(healed + Nanos::secs(5)), ..CallOptions::default() }
}

fn timed_out(call: &Call, outcome: &Outcome) -> Failure {
    Failure::new("request timeout", format!("{call:?} ended as {outcome:?}"))
}

/// Blocking calls for scripted tests.
pub trait BlockingClient {
    fn must_put(&mut self, key: &str, value: &str) -> Result<(), Failure>;
    /// Reads a key and compares its value.
    fn must_get(&mut self, key: &str, value: Option<&str>) -> Result<(), Failure>;
    fn must_delete(&mut self, key: &str) -> Result<(), Failure>;
    /// Returns the concatenated values of a range.
    fn must_scan(&mut self, start: &str, end: &str) -> Result<String, Failure>;
    /// Waits up to six seconds until the engine of one store contains `value` for `key`.
    fn must_store(&mut self, store: usize, key: &str, value: Option<&str>) -> Result<(), Failure>;
}

impl BlockingClient for Cluster {
    fn must_put(&mut self, key: &str, value: &str) -> Result<(), Failure> {
        let key = bytes(key);
        let value = bytes(value);
        must_write(self, Call::Put { key, value })
    }

    fn must_get(&mut self, key: &str, value: Option<&str>) -> Result<(), Failure> {
        let call = Call::Get { key: bytes(key) };
        let options = retry_options(self.now());
        match self.call_and_wait(call.clone(), options)? {
            Outcome::Value(found) if found == value.map(bytes) => Ok(()),
            Outcome::Value(found) => {
                let what = format!("{key} holds {found:?}, not {value:?}");
                Err(Failure::new("wrong value", what))
            }
            outcome => Err(timed_out(&call, &outcome)),
        }
    }

    fn must_delete(&mut self, key: &str) -> Result<(), Failure> {
        must_write(self, Call::Delete { key: bytes(key) })
    }

    fn must_scan(&mut self, start: &str, end: &str) -> Result<String, Failure> {
        let call = Call::Scan { start: bytes(start), end: bytes(end) };
        let options = retry_options(self.now());
        match self.call_and_wait(call.clone(), options)? {
            Outcome::Pairs(pairs) => Ok(concatenated(&pairs)),
            outcome => Err(timed_out(&call, &outcome)),
        }
    }

    fn must_store(&mut self, store: usize, key: &str, value: Option<&str>) -> Result<(), Failure> {
        for _ in 0..300 {
            if self.stored(store, key.as_bytes()) == value.map(bytes) {
                return Ok(());
            }
            self.sleep(Nanos::millis(20))?;
        }
        let found = self.stored(store, key.as_bytes());
        let what = format!("store {} holds {found:?} under {key}, not {value:?}", store + 1);
        Err(Failure::new("wrong value", what))
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn must_write(cluster: &mut Cluster, call: Call) -> Result<(), Failure> {
    let options = retry_options(cluster.now());
    match cluster.call_and_wait(call.clone(), options)? {
        Outcome::Written => Ok(()),
        outcome => Err(timed_out(&call, &outcome)),
    }
}

fn concatenated(pairs: &[(Bytes, Bytes)]) -> String {
    pairs.iter().map(|(_, value)| String::from_utf8_lossy(value)).collect()
}

/// A concurrent client: the number of its keys, and their expected concatenated values.
#[derive(Clone, Debug, Default)]
struct CourseClient {
    written: u64,
    expected: String,
    busy: bool,
}

fn key(client: u64, number: u64) -> String {
    format!("{client} {number:04}")
}

struct Generic {
    test: GenericTest,
    cluster: Cluster,
    clients: Vec<CourseClient>,
    rng: Rng,
    running: bool,
    /// When the network becomes reliable again.
    reliable_at: Nanos,
    filters: u32,
    changing: Option<PeerChange>,
}

/// A membership change in progress, requested until it has taken effect.
#[derive(Clone, Copy, Debug)]
struct PeerChange {
    region: u64,
    store: usize,
    /// Whether the peer is added or removed.
    add: bool,
}

/// Runs one test of TinyKV.
///
/// # Panics
/// If the test fails, with its seed and the reason.
pub fn generic_test(name: &str, test: GenericTest) {
    // Derives the seed from the name: tests differ, and each is reproducible.
    let seed = name.bytes().fold(2024, |seed: u64, byte| seed.wrapping_mul(131) + u64::from(byte));
    let mut generic = Generic {
        test,
        cluster: match test.split {
            true => cluster_with_regions(seed, 5, test.max_raft_log, (300, 200)),
            false => cluster(seed, 5, test.max_raft_log),
        },
        clients: Vec::new(),
        rng: Rng::new(seed, Stream::Faults),
        running: false,
        reliable_at: Nanos::ZERO,
        filters: 0,
        changing: None,
    };
    let passed = generic.run();
    assert_eq!(passed, Ok(()), "{name} with seed {seed} at {}", generic.cluster.now());
}

impl Generic {
    fn run(&mut self) -> Result<(), Failure> {
        self.cluster.sleep(ELECTION_TIMEOUT.times(2))?;
        for _ in 0..3 {
            self.work()?;
            if self.test.crash {
                self.crash_all()?;
            }
            self.verify()?;
            if let Some(limit) = self.test.max_raft_log {
                self.check_log_sizes(limit)?;
            }
            let first = &self.cluster.regions()[0];
            if self.test.split && first.end_key.is_empty() {
                return Err(Failure::new("regions are split", format!("{first:?} was not split")));
            }
        }
        Ok(())
    }

    /// Runs the clients for five seconds, with network faults if the test has them.
    fn work(&mut self) -> Result<(), Failure> {
        self.clients = vec![CourseClient::default(); self.test.clients as usize];
        self.running = true;
        let chaos = self.test.unreliable || self.test.partitions;
        for client in 0..self.test.clients {
            self.cluster.wake_after(Nanos::ZERO, client);
        }
        let end = self.cluster.now() + Nanos::secs(5);
        if chaos {
            self.reliable_at = end;
            self.cluster.wake_after(Nanos::millis(300), WAKE_CHAOS);
        }
        if self.test.confchange {
            self.cluster.wake_after(Nanos::millis(100), WAKE_CONFCHANGE);
        }
        self.run_clients_until(end)?;
        self.running = false;
        if chaos {
            self.cluster.clear_network();
            self.filters = 0;
            self.run_clients_until(self.cluster.now() + ELECTION_TIMEOUT)?;
        }
        while self.clients.iter().any(|client| client.busy) {
            self.run_clients_until(self.cluster.now() + Nanos::millis(10))?;
        }
        Ok(())
    }

    fn run_clients_until(&mut self, end: Nanos) -> Result<(), Failure> {
        while let Some(notice) = self.cluster.run_until(end)? {
            match notice {
                Notice::Wake(_) if !self.running => {}
                Notice::Wake(WAKE_CHAOS) => self.change_faults(),
                Notice::Wake(WAKE_CONFCHANGE) => self.change_peers(),
                Notice::Wake(client) => self.begin(client),
                Notice::Done { client, call, outcome } => self.done(client, &call, &outcome)?,
            }
        }
        Ok(())
    }

    fn begin(&mut self, number: u64) {
        let client = &mut self.clients[number as usize];
        client.busy = true;
        let call = if self.rng.chance(500) {
            let value = format!("x {number} {} y", client.written);
            Call::Put { key: bytes(&key(number, client.written)), value: bytes(&value) }
        } else {
            Call::Scan { start: bytes(&key(number, 0)), end: bytes(&key(number, client.written)) }
        };
        let options = retry_options(self.cluster.now().max(self.reliable_at));
        self.cluster.submit(number, call, options);
    }

    fn done(&mut self, number: u64, call: &Call, outcome: &Outcome) -> Result<(), Failure> {
        let client = &mut self.clients[number as usize];
        client.busy = false;
        match (call, outcome) {
            (Call::Put { value, .. }, Outcome::Written) => {
                client.expected.push_str(&String::from_utf8_lossy(value));
                client.written += 1;
            }
            (Call::Scan { .. }, Outcome::Pairs(pairs)) => {
                let found = concatenated(pairs);
                if found != client.expected {
                    let what = format!(
                        "client {number} reads {found:?} and has written {:?}",
                        client.expected
                    );
                    return Err(Failure::new("wrong value", what));
                }
            }
            _ => return Err(timed_out(call, outcome)),
        }
        self.cluster.wake_after(PAUSE, number);
        Ok(())
    }

    /// Changes the partition and the message loss.
    fn change_faults(&mut self) {
        let stores = 5;
        if self.test.partitions {
            self.cluster.clear_network();
            self.filters = 0;
            let (left, right): (Vec<usize>, Vec<usize>) =
                (0..stores).partition(|_| self.rng.chance(500));
            self.cluster.partition(&left, &right);
        }
        if self.test.unreliable {
            self.filters += 1;
            let passed = (0..self.filters)
                .fold(1_000_000, |passed, _| passed * (1000 - FILTER_LOSS_PER_MILLE) / 1000);
            self.cluster.set_loss(1000 - passed / 1000);
        }
        let pause = ELECTION_TIMEOUT + self.rng.span(Nanos::ZERO, Nanos::millis(200));
        self.cluster.wake_after(pause, WAKE_CHAOS);
    }

    /// Repeats the request for the current membership change, or begins the next one.
    fn change_peers(&mut self) {
        let pause = match self.changing {
            Some(PeerChange { region, store, add }) => {
                if self.cluster.is_voter(region, store) == Some(!add) {
                    self.cluster.request_peer_change(region, store, add);
                    Nanos::millis(50)
                } else {
                    // The change has taken effect, or the region no longer exists.
                    self.changing = None;
                    self.rng.span(Nanos::ZERO, Nanos::millis(200))
                }
            }
            None => {
                let regions = self.cluster.regions();
                let region = self.rng.pick(&regions).clone();
                let store = self.rng.below(5) as usize;
                let there = self.cluster.is_voter(region.id, store) == Some(true);
                if !there || region.peers.len() > 1 {
                    self.changing = Some(PeerChange { region: region.id, store, add: !there });
                }
                Nanos::ZERO
            }
        };
        self.cluster.wake_after(pause.max(Nanos::millis(1)), WAKE_CONFCHANGE);
    }

    fn crash_all(&mut self) -> Result<(), Failure> {
        (0..5).for_each(|store| self.cluster.stop_store(store));
        self.cluster.sleep(ELECTION_TIMEOUT)?;
        (0..5).try_for_each(|store| self.cluster.start_store(store))
    }

    /// Checks that all writes of each client are present in order, then deletes them.
    fn verify(&mut self) -> Result<(), Failure> {
        for (number, client) in self.clients.clone().iter().enumerate() {
            let number = number as u64;
            let found = self.cluster.must_scan(&key(number, 0), &key(number, client.written))?;
            if found != client.expected {
                let what = format!(
                    "client {number} finds {found:?} and had written {:?}",
                    client.expected
                );
                return Err(Failure::new("wrong value", what));
            }
            for written in 0..client.written {
                self.cluster.must_delete(&key(number, written))?;
            }
        }
        Ok(())
    }

    fn check_log_sizes(&mut self, limit: u64) -> Result<(), Failure> {
        self.cluster.sleep(Nanos::secs(1))?;
        check_log_sizes(&self.cluster, limit)
    }
}

/// Checks that no peer's log holds more than twice `limit` applied entries.
pub fn check_log_sizes(cluster: &Cluster, limit: u64) -> Result<(), Failure> {
    for region in cluster.regions() {
        for store in 0..cluster.config().stores {
            let apply = cluster.view(store, region.id).apply;
            let held = apply.applied_index.0 - apply.truncated_index.0;
            if held > 2 * limit {
                let id = region.id;
                let what =
                    format!("store {} holds {held} applied entries of region {id}", store + 1);
                return Err(Failure::new("log is compacted", what));
            }
        }
    }
    Ok(())
}
