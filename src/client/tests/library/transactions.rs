//! Runs whole clients against the transaction commands of the real stores, while regions split,
//! merge and change leaders, messages get lost or arrive late, and clients crash at any step. At
//! the end the versions in the stores are compared with what the clients were told.
//!
//! For every seed the test checks that:
//! - the sum over all accounts is the same in every snapshot;
//! - every read returned the version at its timestamp;
//! - both writes of a transfer exist, at one timestamp, or neither does;
//! - a commit that was acknowledged exists at the returned timestamp, and one that failed does not
//!   exist;
//! - every transfer was based on the last balances before its own (no lost updates);
//! - a transaction that begins after an acknowledged commit has a higher timestamp;
//! - once the faults stop, a reader succeeds and leaves no lock behind on the keys it read.

#![expect(clippy::print_stdout, reason = "the seed reproduces a failure")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, KeyRange, Mode, Result, ScanOptions, Settings, TxnOptions};
use futures::future::join_all;
use proto::codec::encode;

use crate::cluster::network::Reachable;
use crate::cluster::{Cluster, Faults, seeds};
use crate::history::{History, Record, Reported, Transfer};
use crate::test_network::Network;

const ACCOUNTS: u64 = 8;
const OPENING: i64 = 100;
const CLIENTS: u64 = 4;
const TRANSACTIONS: u32 = 12;
/// With this time to live, the locks of slow transactions expire and are resolved by others.
const SHORT_TTL: Duration = Duration::from_millis(400);
/// The time to live that real clients use.
const TTL: Duration = Duration::from_secs(20);
const LATENCY_MAX_US: u64 = 30_000;

fn account(n: u64) -> Bytes {
    Bytes::from(format!("account/{n:02}"))
}

/// A balance with its writer, so that equal balances can be told apart.
fn value(balance: i64, writer: u64) -> Bytes {
    Bytes::from(format!("{balance}:{writer}"))
}

fn balance(value: &[u8]) -> i64 {
    let text = std::str::from_utf8(value).expect("written here");
    text.split(':').next().expect("one part at least").parse().expect("a number")
}

/// The faults of the cluster, and how the clients behave.
#[derive(Clone, Copy)]
struct Profile {
    faults: Faults,
    /// Of a thousand transactions, this many have a crash planned. It may come too late.
    crash: u64,
    lock_ttl: Duration,
}

struct Run {
    network: Network,
    cluster: RefCell<Cluster>,
    profile: Profile,
    record: RefCell<Record>,
}

impl Run {
    fn below(&self, limit: u64) -> u64 {
        self.cluster.borrow_mut().below(limit)
    }

    fn chance(&self, per_mille: u64) -> bool {
        self.cluster.borrow_mut().chance(per_mille)
    }

    fn settings(&self) -> Settings {
        let lock_ttl = self.profile.lock_ttl;
        let budget = Duration::from_secs(4);
        Settings { budget, lock_ttl, commit_lock_ttl: lock_ttl, ..Settings::default() }
    }

    /// Runs the transactions of one client. A crash loses all its state and its background tasks.
    async fn run_client(&self) {
        let (mut client, mut has_crashed) =
            self.network.client(self.settings(), self.below(1 << 30));
        for _ in 0..TRANSACTIONS {
            let life = match self.chance(self.profile.crash) {
                true => Duration::from_micros(self.below(5 * LATENCY_MAX_US)),
                false => Duration::from_secs(3600),
            };
            let transaction = Box::pin(async {
                if self.chance(250) {
                    self.audit(&client).await
                } else {
                    self.transfer(&client).await
                }
            });
            let Some(outcome) = client.transport().within(life, transaction).await else {
                has_crashed.store(true, Ordering::Relaxed);
                self.record.borrow_mut().crashes += 1;
                (client, has_crashed) = self.network.client(self.settings(), self.below(1 << 30));
                continue;
            };
            let mut record = self.record.borrow_mut();
            match outcome {
                Ok(()) => {}
                Err(Error::Undetermined(_)) => record.undetermined += 1,
                Err(error) if error.is_conflict() => record.conflicts += 1,
                Err(error) if error.is_retryable() => record.timed_out += 1,
                Err(error) => panic!("{error}"),
            }
        }
        assert!(client.wait_for_background_tasks(Duration::from_secs(60)).await);
    }

    /// Moves money between two accounts, in a random mode and with random shortcuts.
    async fn transfer(&self, client: &Client) -> Result<()> {
        let modes =
            [Mode::Serializable, Mode::SnapshotIsolation, Mode::Pessimistic, Mode::Pessimistic];
        let mode = modes[self.below(4) as usize];
        let options = TxnOptions { mode, async_commit: self.chance(500), one_pc: self.chance(500) };
        let acknowledged = self.record.borrow().acknowledged;
        let mut txn = client.begin(options).await?;
        let start_ts = txn.start_ts();
        assert!(start_ts >= acknowledged, "a later transaction is below an acknowledged commit");
        let transfer = Transfer { start_ts, note: format!("{options:?}"), ..Transfer::default() };
        self.record.borrow_mut().transfers.push((transfer, Reported::Unknown));
        let number = self.record.borrow().transfers.len() - 1;

        let from = self.below(ACCOUNTS);
        let to = (from + 1 + self.below(ACCOUNTS - 1)) % ACCOUNTS;
        let amount = self.below(20) as i64;
        let outcome = async {
            let accounts = vec![account(from), account(to)];
            let seen = txn.batch_get_for_update(accounts).await?;
            assert_eq!(seen.len(), 2, "an account is missing at {start_ts}: {seen:?}");
            let mut written = BTreeMap::new();
            for ((key, old), sign) in seen.iter().zip([-1, 1]) {
                let new = value(balance(old) + sign * amount, start_ts);
                txn.put(key, &new).await?;
                written.insert(key.clone(), new);
            }
            self.note_writes(number, mode, seen.into_iter().collect(), written);
            txn.commit().await
        };
        let outcome = outcome.await;

        let mut record = self.record.borrow_mut();
        record.acknowledged = outcome.iter().copied().fold(record.acknowledged, Ord::max);
        record.transfers[number].1 = match &outcome {
            Ok(commit_ts) => Reported::Committed(*commit_ts),
            Err(Error::Undetermined(_)) => Reported::Unknown,
            Err(_) => Reported::Failed,
        };
        outcome.map(drop)
    }

    fn note_writes(&self, number: usize, mode: Mode, seen: Balances, written: Balances) {
        let Record { transfers, reads, .. } = &mut *self.record.borrow_mut();
        let (transfer, _) = &mut transfers[number];
        // Locked values are guaranteed only while the locks are held, so they are checked only if
        // the transaction commits.
        if mode != Mode::Pessimistic {
            reads.push((transfer.start_ts, seen.clone()));
        }
        transfer.seen = seen;
        transfer.written = written;
    }

    /// Reads all balances, in small pages.
    async fn audit(&self, client: &Client) -> Result<()> {
        let snapshot = client.snapshot(client.timestamp().await?);
        let reverse = self.chance(500);
        let mut scan =
            snapshot.scan(ScanOptions { reverse, ..KeyRange::prefix("account/").into() });
        let mut pairs = Vec::new();
        loop {
            scan.expect_pairs(1 + self.below(4) as u32);
            let Some(page) = scan.next_page().await? else { break };
            pairs.extend(page);
        }
        assert!(
            pairs.is_sorted_by(|a, b| if reverse { a.0 > b.0 } else { a.0 < b.0 }),
            "{pairs:?}"
        );
        let sum: i64 = pairs.iter().map(|(_, value)| balance(value)).sum();
        assert_eq!(sum, OPENING * ACCOUNTS as i64, "at {}: {pairs:?}", snapshot.timestamp());
        let mut record = self.record.borrow_mut();
        record.audits += 1;
        record.reads.push((snapshot.timestamp(), pairs.into_iter().collect()));
        Ok(())
    }

    async fn all_clients(&self) -> Result<()> {
        let (client, _) = self.network.client(self.settings(), 0);
        let mut opening = client.begin(TxnOptions::default()).await?;
        for number in 0..ACCOUNTS {
            opening.put(account(number), value(OPENING, opening.start_ts())).await?;
        }
        let opened_at = opening.commit().await?;
        self.record.borrow_mut().acknowledged = opened_at;

        self.cluster.borrow_mut().faults = self.profile.faults;
        join_all((0..CLIENTS).map(|_| self.run_client())).await;
        self.cluster.borrow_mut().stop_faults();

        // After this pause all remaining locks have expired.
        client.transport().sleep(Duration::from_secs(60)).await;
        self.audit(&client).await
    }
}

type Balances = BTreeMap<Bytes, Bytes>;

fn run(seed: u64, profile: Profile) -> (Record, [u32; 4]) {
    println!("seed {seed}");
    let boundaries = (0..ACCOUNTS).map(|n| encode(&account(n))).collect();
    let cluster = RefCell::new(Cluster::new(seed, Faults::NONE, boundaries));
    let run = Run { network: Network::default(), cluster, profile, record: RefCell::default() };
    let mut servers = Reachable { cluster: &run.cluster, latency_us: 1..LATENCY_MAX_US };
    run.network.run(&mut servers, run.all_clients()).expect("these calls meet no faults");
    let cluster = run.cluster.into_inner();
    History::of(&cluster).check(&run.record.borrow());
    (run.record.into_inner(), cluster.changes)
}

#[derive(Debug, Default)]
struct Total {
    committed: usize,
    failed: usize,
    unknown: usize,
    conflicts: u32,
    timed_out: u32,
    audits: u32,
    undetermined: u32,
    crashes: u32,
    changes: [u32; 4],
}

fn all(seeds: std::ops::Range<u64>, profile: Profile) -> Total {
    let mut total = Total::default();
    for seed in seeds {
        let (record, changes) = run(seed, profile);
        for (_, reported) in &record.transfers {
            match reported {
                Reported::Committed(_) => total.committed += 1,
                Reported::Failed => total.failed += 1,
                Reported::Unknown => total.unknown += 1,
            }
        }
        total.conflicts += record.conflicts;
        total.timed_out += record.timed_out;
        total.audits += record.audits;
        total.undetermined += record.undetermined;
        total.crashes += record.crashes;
        total.changes = std::array::from_fn(|n| total.changes[n] + changes[n]);
    }
    total
}

#[test]
fn no_outcome_is_unknown_while_no_message_is_lost() {
    let faults = Faults { reshape: 100, loss: 0, ..Faults::NONE };
    let total = all(seeds(60), Profile { faults, crash: 0, lock_ttl: SHORT_TTL });
    assert_eq!(total.unknown, 0, "{total:?}");
    assert!(total.committed > total.failed && total.audits > 60, "{total:?}");
    assert!(total.conflicts > 0 && total.changes.iter().all(|count| *count > 60), "{total:?}");
}

/// Two transactions may each hold a lock that the other one needs, and no lock expires in time to
/// resolve this.
#[test]
fn no_transaction_times_out_while_all_clients_are_alive() {
    let faults = Faults { reshape: 100, loss: 0, ..Faults::NONE };
    let total = all(seeds(60), Profile { faults, crash: 0, lock_ttl: TTL });
    assert_eq!((total.timed_out, total.unknown), (0, 0), "{total:?}");
    assert!(total.committed > total.failed && total.conflicts > 0, "{total:?}");
}

#[test]
fn clients_are_told_the_truth_when_messages_get_lost() {
    let faults = Faults { reshape: 80, loss: 150, ..Faults::NONE };
    let total = all(seeds(60), Profile { faults, crash: 0, lock_ttl: SHORT_TTL });
    assert!(total.committed > 500 && total.undetermined * 20 < total.committed as u32, "{total:?}");
}

#[test]
fn other_clients_resolve_what_a_crashed_client_left() {
    let faults = Faults { reshape: 60, loss: 80, ..Faults::NONE };
    let total = all(seeds(100), Profile { faults, crash: 300, lock_ttl: SHORT_TTL });
    assert!(total.crashes > 500 && total.unknown > 300 && total.committed > 500, "{total:?}");
}
