//! The bank workload: transactions transfer money between accounts while clients and servers are
//! killed. The sum of all balances must never change.
//!
//! Accounts are in *groups* with a common key prefix, which a region split cannot separate, so that
//! a transfer within a group can be committed in one phase. Every transfer also writes a *receipt*
//! next to the debited account. The receipts in a snapshot therefore determine its balances, and a
//! transfer that was only partly applied is detected.
//!
//! A [`BankClient`] has its own runtime with several workers. Dropping it stops them at any point,
//! like killing a process: transactions are not completed, and locks are not released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use client::{Class, Client, Error, Mode, Pair, ScanOptions, Settings, Snapshot, TxnOptions};
use tokio::runtime::{Builder, Runtime};

use super::random::SeededRng;
use super::{Cluster, DEADLINE, wait_for_async};

const GROUPS: u64 = 32;
/// There are many accounts, because those of a killed client stay locked for a while.
const ACCOUNTS_PER_GROUP: u64 = 8;
const ACCOUNTS: u64 = GROUPS * ACCOUNTS_PER_GROUP;
const INITIAL_BALANCE: i64 = 1_000;
const WORKERS_PER_CLIENT: u64 = 6;

/// Timeout of one transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// All combinations of locking and commit. One-phase commit is possible only within a group.
const TXN_OPTIONS: [TxnOptions; 6] = {
    let optimistic = TxnOptions { mode: Mode::Serializable, async_commit: true, one_pc: true };
    let pessimistic = TxnOptions { mode: Mode::Pessimistic, ..optimistic };
    let two_phase = TxnOptions { async_commit: false, one_pc: false, ..optimistic };
    [
        optimistic,
        two_phase,
        TxnOptions { one_pc: false, ..optimistic },
        TxnOptions { async_commit: false, ..optimistic },
        pessimistic,
        TxnOptions { mode: Mode::Pessimistic, ..two_phase },
    ]
};

/// The outcomes of the transfers, as known by the workers.
#[derive(Debug, Default)]
struct Outcomes {
    /// Receipts of acknowledged transfers.
    committed: BTreeSet<Bytes>,
    /// Receipts of transfers that have definitely failed.
    failed: BTreeSet<Bytes>,
    /// Number of transfers with unknown outcome.
    undetermined: u64,
    /// Number of snapshots whose sum was checked.
    checked_snapshots: u64,
    /// A snapshot with a wrong sum.
    violation: Option<String>,
}

/// The accounts, and the outcomes of the transfers.
#[derive(Clone, Debug)]
pub(crate) struct Bank {
    endpoints: Vec<String>,
    outcomes: Arc<Mutex<Outcomes>>,
}

/// A client with workers that make transfers; killed when dropped.
pub(crate) struct BankClient(Option<Runtime>);

/// The key prefix of a group: eight bytes, pseudo-random.
fn group_prefix(group: u64) -> String {
    format!("{:08x}", SeededRng::new(group).next_u64() >> 32)
}

fn account(number: u64) -> Bytes {
    let group = group_prefix(number / ACCOUNTS_PER_GROUP);
    Bytes::from(format!("{group}/account/{}", number % ACCOUNTS_PER_GROUP))
}

fn accounts() -> Vec<Bytes> {
    (0..ACCOUNTS).map(account).collect()
}

fn parse_number(value: &[u8]) -> i64 {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).expect("a number")
}

impl Bank {
    /// Creates the accounts.
    pub(crate) async fn create(cluster: &Cluster, client: &Client) -> Bank {
        let mut txn = client.begin(TxnOptions::optimistic()).await.expect("the cluster serves");
        for account in accounts() {
            txn.put(account, INITIAL_BALANCE.to_string()).await.expect("the transaction is open");
        }
        txn.commit().await.expect("there is no conflict");
        Bank { endpoints: cluster.endpoints.clone(), outcomes: Arc::default() }
    }

    fn outcomes(&self) -> MutexGuard<'_, Outcomes> {
        self.outcomes.lock().expect("no thread panics while holding the lock")
    }

    /// Starts a client. Its `number` must be unique, because it is part of the receipts' keys.
    pub(crate) fn start_client(&self, number: u64) -> BankClient {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a thread");
        let bank = self.clone();
        runtime.spawn(async move {
            let settings = Settings { budget: TRANSFER_TIMEOUT, ..Settings::default() };
            // The scheduler may be down at the moment.
            let client = loop {
                match Client::connect(&bank.endpoints, settings).await {
                    Ok(client) => break client,
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            };
            // Ignores notices about unfinished transactions, which are expected here.
            client.on_notice(|_| {});
            for worker in 0..WORKERS_PER_CLIENT {
                let worker = number * WORKERS_PER_CLIENT + worker;
                tokio::spawn(bank.clone().run_worker(client.clone(), worker));
            }
        });
        BankClient(Some(runtime))
    }

    /// Makes one transfer after the other.
    async fn run_worker(self, client: Client, worker: u64) {
        let mut rng = SeededRng::new(worker);
        for number in 0..u64::MAX {
            let [from, to] = random_accounts(&mut rng);
            let group = group_prefix(from / ACCOUNTS_PER_GROUP);
            let receipt = Bytes::from(format!("{group}/receipt/{worker}/{number}"));
            let options = TXN_OPTIONS[rng.index(TXN_OPTIONS.len())];
            let amount = (rng.next_u64() % 10) as i64;
            let outcome = transfer(&client, options, (from, to, amount), receipt.clone()).await;
            let mut outcomes = self.outcomes();
            match outcome {
                Ok(()) => drop(outcomes.committed.insert(receipt)),
                Err(error) if error.class() == Class::Undetermined => outcomes.undetermined += 1,
                Err(_) => drop(outcomes.failed.insert(receipt)),
            }
        }
    }

    /// Checks the sum of all balances in the background, until the test ends.
    pub(crate) fn check_continuously(&self, client: &Client) {
        let bank = self.clone();
        let client = client.clone();
        tokio::spawn(async move {
            while bank.outcomes().violation.is_none() {
                let balances = async {
                    let snapshot = client.snapshot(client.timestamp().await?);
                    snapshot.batch_get(accounts()).await
                };
                // The cluster may be down at the moment.
                let Ok(found) = balances.await else { continue };
                let sum: i64 = found.iter().map(|(_, value)| parse_number(value)).sum();
                let mut outcomes = bank.outcomes();
                match (found.len() as u64, sum) == (ACCOUNTS, INITIAL_BALANCE * ACCOUNTS as i64) {
                    true => outcomes.checked_snapshots += 1,
                    false => outcomes.violation = Some(format!("a sum of {sum}: {found:?}")),
                }
            }
        });
    }

    /// Waits for `count` further transfers, and for a check of the sum that started after this
    /// call.
    pub(crate) async fn wait_for_transfers(&self, count: u64, cluster: &Cluster, what: &str) {
        let progress = || {
            let outcomes = self.outcomes();
            let violation = &outcomes.violation;
            assert!(violation.is_none(), "{what}: {violation:?}\n{}", cluster.logs());
            (outcomes.committed.len() as u64, outcomes.checked_snapshots)
        };
        let (committed, checked) = progress();
        let reached = async || {
            let now = progress();
            // The next check may have started earlier, the one after it has not.
            (now.0 >= committed + count && now.1 >= checked + 2).then_some(())
        };
        let waiting = wait_for_async(what, reached);
        if tokio::time::timeout(DEADLINE - Duration::from_secs(5), waiting).await.is_err() {
            panic!("{what}: no progress\n{}", cluster.logs());
        }
    }

    /// Compares the balances in a snapshot with its receipts, and the receipts with the outcomes
    /// known before the snapshot.
    pub(crate) async fn verify(&self, client: &Client, cluster: &Cluster) {
        let (committed, failed) = {
            let outcomes = self.outcomes();
            (outcomes.committed.clone(), outcomes.failed.clone())
        };
        let timestamp = client.timestamp().await.expect("there is a scheduler");
        let (balances, receipts) = read_all(&client.snapshot(timestamp)).await.expect("reads work");
        let mut expected: BTreeMap<Bytes, i64> =
            accounts().into_iter().map(|account| (account, INITIAL_BALANCE)).collect();
        for receipt in receipts.values() {
            let text = std::str::from_utf8(receipt).expect("UTF-8");
            let numbers: Vec<i64> = text.split(' ').map(|n| parse_number(n.as_bytes())).collect();
            let [from, to, amount] = numbers[..] else { panic!("{text:?} is not a receipt") };
            *expected.entry(account(from as u64)).or_default() -= amount;
            *expected.entry(account(to as u64)).or_default() += amount;
        }
        assert!(
            balances == expected,
            "a transfer was partly applied: balances {balances:?}, by the receipts {expected:?}"
        );
        let lost = committed.iter().find(|receipt| !receipts.contains_key(*receipt));
        assert!(lost.is_none(), "{lost:?} was acknowledged and is lost\n{}", cluster.logs());
        let applied = failed.iter().find(|receipt| receipts.contains_key(*receipt));
        assert!(applied.is_none(), "{applied:?} failed and was applied\n{}", cluster.logs());
    }

    /// The numbers of committed, failed and undetermined transfers, and of checked snapshots.
    pub(crate) fn counts(&self) -> [u64; 4] {
        let outcomes = self.outcomes();
        let committed = outcomes.committed.len() as u64;
        let failed = outcomes.failed.len() as u64;
        [committed, failed, outcomes.undetermined, outcomes.checked_snapshots]
    }
}

/// Two different accounts, in half of the cases of the same group.
fn random_accounts(rng: &mut SeededRng) -> [u64; 2] {
    let from = rng.next_u64() % ACCOUNTS;
    let to = match rng.next_u64() % 2 {
        0 => {
            let first_of_group = from / ACCOUNTS_PER_GROUP * ACCOUNTS_PER_GROUP;
            let distance = 1 + rng.next_u64() % (ACCOUNTS_PER_GROUP - 1);
            first_of_group + (from + distance) % ACCOUNTS_PER_GROUP
        }
        _ => (from + 1 + rng.next_u64() % (ACCOUNTS - 1)) % ACCOUNTS,
    };
    [from, to]
}

async fn transfer(
    client: &Client,
    options: TxnOptions,
    (from, to, amount): (u64, u64, i64),
    receipt: Bytes,
) -> Result<(), Error> {
    let mut txn = client.begin(options).await?;
    let keys = vec![account(from), account(to)];
    let found = match options.mode {
        Mode::Pessimistic => txn.batch_get_for_update(keys).await?,
        _ => txn.batch_get(keys).await?,
    };
    let [(from_key, from_balance), (to_key, to_balance)] = &found[..] else {
        return Err(Error::Malformed(format!("{} of 2 accounts were found", found.len())));
    };
    txn.put(from_key.clone(), (parse_number(from_balance) - amount).to_string()).await?;
    txn.put(to_key.clone(), (parse_number(to_balance) + amount).to_string()).await?;
    txn.insert(receipt, format!("{from} {to} {amount}")).await?;
    txn.commit().await.map(drop)
}

/// All balances and receipts.
async fn read_all(
    snapshot: &Snapshot,
) -> Result<(BTreeMap<Bytes, i64>, BTreeMap<Bytes, Bytes>), Error> {
    let rows: Vec<Pair> = snapshot.scan(ScanOptions::default()).collect().await?;
    let is_receipt = |(key, _): &Pair| key[8..].starts_with(b"/receipt/");
    let (receipts, balances): (Vec<Pair>, Vec<Pair>) = rows.into_iter().partition(is_receipt);
    let balances = balances.into_iter().map(|(key, value)| (key, parse_number(&value)));
    Ok((balances.collect(), receipts.into_iter().collect()))
}

impl Drop for BankClient {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
