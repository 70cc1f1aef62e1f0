//! Concurrent transfers between accounts in many regions with the published client, while the store
//! with most leaders is killed and regions split. The sum is the same in every snapshot, no
//! acknowledged transfer is lost, and none is applied partly.
//!
//! Every transfer writes a receipt in another region. At the end the balances must match the
//! receipts; every acknowledged transfer must have a receipt, and no transfer that a store refused
//! with a conflict may have one. After any other error the client does not know the outcome, so it
//! is not checked. Such a transfer is not rolled back, since that could remove a part of a commit.
//! A background task removes its locks (`cleanup_locks`), because this client's readers do not
//! resolve locks without a primary.
//!
//! One-phase and async commit are only used where no store is killed: this client's readers never
//! resolve the async-commit locks that a lost response leaves behind.
//!
//! `FLOTILLA_PUBLISHED_SECONDS` sets how long it runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flotilla_published_client::txn::{is_conflict, is_locked, table};
use flotilla_published_client::{Playground, signal};
use tikv_client::transaction::ResolveLocksOptions;
use tikv_client::{Error, Timestamp, Transaction, TransactionClient, TransactionOptions};

const ACCOUNTS: u64 = 40;
const FUNDS: i64 = 1000;
const WORKERS: usize = 4;
const SECONDS: u64 = 30;
/// Acknowledged transfers of each worker, and snapshots read, without which the test shows little.
/// A slow machine gets more time for them.
const TRANSFERS_MIN: usize = 25;
const SNAPSHOTS_MIN: usize = 20;
/// Longest time until the regions of a killed store have new leaders and all remaining locks are
/// removed.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(180);
/// Locks older than this are removed. A transfer that takes longer fails.
const ABANDONED_AGE: Duration = Duration::from_secs(8);

fn account(n: u64) -> String {
    format!("acct{n:04}/balance")
}

fn receipt(worker: usize, turn: u64) -> String {
    format!("rcpt{worker:04}/{turn:06}")
}

/// The next random number below `bound` (splitmix64).
fn next_random(state: &mut u64, bound: u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut bits = *state;
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (bits ^ (bits >> 31)) % bound
}

#[derive(Clone, Copy, Debug)]
struct Transfer {
    from: u64,
    to: u64,
    amount: i64,
}

/// Outcomes of a worker's transfers, by number.
#[derive(Debug, Default)]
struct Tally {
    acknowledged: Vec<u64>,
    /// Failed before the commit, or refused with a conflict.
    refused: Vec<u64>,
    /// The outcome is unknown.
    unknown: Vec<String>,
}

/// Reads both accounts, checks the balance and writes. The caller commits.
async fn prepare(
    txn: &mut Transaction,
    transfer: Transfer,
    receipt: String,
    locking: bool,
) -> Result<(), Error> {
    let Transfer { from, to, amount } = transfer;
    let mut found = BTreeMap::new();
    for n in [from.min(to), from.max(to)] {
        let key = account(n);
        let value = if locking { txn.get_for_update(key).await? } else { txn.get(key).await? };
        let value = String::from_utf8(value.expect("accounts stay")).expect("ours");
        found.insert(n, value.parse::<i64>().expect("a number"));
    }
    txn.put(account(from), (found[&from] - amount).to_string()).await?;
    txn.put(account(to), (found[&to] + amount).to_string()).await?;
    txn.put(receipt, format!("{from} {to} {amount}")).await
}

async fn work(
    number: usize,
    client: TransactionClient,
    options: Vec<TransactionOptions>,
    until: Instant,
) -> Tally {
    let mut seed = number as u64 + 1;
    let mut tally = Tally::default();
    let mut turn = 0;
    while Instant::now() < until || tally.acknowledged.len() < TRANSFERS_MIN {
        turn += 1;
        let from = next_random(&mut seed, ACCOUNTS);
        let to = (from + 1 + next_random(&mut seed, ACCOUNTS - 1)) % ACCOUNTS;
        let amount = i64::try_from(next_random(&mut seed, 10)).expect("small") + 1;
        let transfer = Transfer { from, to, amount };
        let options = options[usize::try_from(turn).expect("few") % options.len()].clone();
        let locking = options.is_pessimistic();
        let Ok(mut txn) = client.begin_with_options(options).await else { continue };
        if prepare(&mut txn, transfer, receipt(number, turn), locking).await.is_err() {
            // A failure before the commit is definite.
            txn.rollback().await.ok();
            continue;
        }
        match txn.commit().await {
            Ok(_) => tally.acknowledged.push(turn),
            Err(error) if is_conflict(&error) || is_locked(&error) => {
                tally.refused.push(turn);
                txn.rollback().await.ok();
            }
            Err(error) => tally.unknown.push(format!("turn {turn}: {error:?}")),
        }
    }
    tally
}

/// Reads all accounts at one timestamp, repeatedly until `stop` is set, and counts the reads.
/// Alternates between two calls with different code paths in the client.
async fn watch(client: TransactionClient, stop: Arc<AtomicBool>, snapshots: Arc<AtomicUsize>) {
    let mut turn = 0;
    while !stop.load(Ordering::Relaxed) || snapshots.load(Ordering::Relaxed) < SNAPSHOTS_MIN {
        turn += 1;
        if let Some((balances, _)) = read_balances(&client, turn % 2 == 0).await {
            assert_eq!(balances.len() as u64, ACCOUNTS, "{balances:?}");
            let sum: i64 = balances.values().sum();
            assert_eq!(sum, FUNDS * i64::try_from(ACCOUNTS).expect("few"), "{balances:?}");
            snapshots.fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// All balances at one timestamp, and the timestamp. `None` if the read failed.
async fn read_balances(
    client: &TransactionClient,
    scan: bool,
) -> Option<(BTreeMap<String, i64>, Timestamp)> {
    let now = client.current_timestamp().await.ok()?;
    let mut snapshot = client.snapshot(now.clone(), TransactionOptions::new_optimistic());
    let found = if scan {
        table(snapshot.scan("acct".to_owned().."acct~".to_owned(), 1000).await.ok()?)
    } else {
        table(snapshot.batch_get((0..ACCOUNTS).map(account)).await.ok()?)
    };
    let number = |(key, value): (String, String)| (key, value.parse().expect("a number"));
    Some((found.into_iter().map(number).collect(), now))
}

/// Removes locks that are older than any running transfer, until `stop` is set.
async fn clean(client: TransactionClient, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Ok(now) = client.current_timestamp().await else { continue };
        let age = i64::try_from(ABANDONED_AGE.as_millis()).expect("small");
        let old = Timestamp { physical: now.physical - age, ..now };
        client.cleanup_locks(.., &old, ResolveLocksOptions::default()).await.ok();
    }
}

/// Removes all remaining locks, then reads balances and receipts at one timestamp.
async fn settle(client: &TransactionClient) -> (BTreeMap<String, i64>, BTreeMap<String, String>) {
    let started = Instant::now();
    loop {
        if let Some((balances, at)) = read_balances(client, false).await {
            let mut snapshot = client.snapshot(at, TransactionOptions::new_optimistic());
            if let Ok(found) = snapshot.scan("rcpt".to_owned().."rcpt~".to_owned(), 10_000).await {
                return (balances, table(found));
            }
        }
        assert!(started.elapsed() < RECOVERY_WAIT_MAX, "locks or regions did not recover");
    }
}

async fn open_accounts(playground: &Playground) -> TransactionClient {
    playground.split(&["acct0008", "acct0016", "acct0024", "acct0032", "rcpt0000", "rcpt0002"]);
    let client = TransactionClient::new(playground.endpoints()).await.expect("it connects");
    let mut txn = client.begin_optimistic().await.expect("begin");
    for n in 0..ACCOUNTS {
        txn.put(account(n), FUNDS.to_string()).await.expect("put");
    }
    txn.commit().await.expect("commit");
    client
}

fn seconds() -> u64 {
    let seconds = std::env::var("FLOTILLA_PUBLISHED_SECONDS").ok();
    seconds.and_then(|text| text.parse().ok()).unwrap_or(SECONDS)
}

/// Runs the workers and the reader while `disturb` runs, then checks balances and receipts.
async fn run(
    client: TransactionClient,
    (options, cleaned): (Vec<TransactionOptions>, bool),
    until: Instant,
    disturb: impl Future<Output = ()>,
) {
    let stop = Arc::new(AtomicBool::new(false));
    let snapshots = Arc::new(AtomicUsize::new(0));
    let watcher = tokio::spawn(watch(client.clone(), stop.clone(), snapshots.clone()));
    let cleaner = cleaned.then(|| tokio::spawn(clean(client.clone(), stop.clone())));
    let worker = |n| tokio::spawn(work(n, client.clone(), options.clone(), until));
    let workers: Vec<_> = (0..WORKERS).map(worker).collect();
    disturb.await;
    let mut tallies = Vec::new();
    for worker in workers {
        tallies.push(worker.await.expect("the worker ends"));
    }
    let books = settle(&client).await;
    stop.store(true, Ordering::Relaxed);
    watcher.await.expect("the sum was always the same");
    if let Some(cleaner) = cleaner {
        cleaner.await.expect("the cleaner ends");
    }
    let (balances, receipts) = books;
    check_receipts(&tallies, balances, receipts);
    let count = |of: fn(&Tally) -> usize| tallies.iter().map(of).sum::<usize>();
    let done = count(|t| t.acknowledged.len());
    let refused = count(|t| t.refused.len());
    let unknown = count(|t| t.unknown.len());
    let snapshots = snapshots.load(Ordering::Relaxed);
    println!("{done} transfers, {refused} refused, {unknown} unknown, {snapshots} snapshots read");
    tallies.iter().flat_map(|t| &t.unknown).for_each(|error| println!("{error:.300}"));
    assert!(unknown <= done / 4, "{unknown} of unknown outcome beside {done}");
}

fn check_receipts(
    tallies: &[Tally],
    balances: BTreeMap<String, i64>,
    receipts: BTreeMap<String, String>,
) {
    let mut want: BTreeMap<String, i64> = (0..ACCOUNTS).map(|n| (account(n), FUNDS)).collect();
    for text in receipts.values() {
        let numbers: Vec<u64> = text.split(' ').map(|n| n.parse().expect("a number")).collect();
        let amount = i64::try_from(numbers[2]).expect("small");
        *want.get_mut(&account(numbers[0])).expect("an account") -= amount;
        *want.get_mut(&account(numbers[1])).expect("an account") += amount;
    }
    assert_eq!(balances, want, "the balances match the receipts");
    for (worker, tally) in tallies.iter().enumerate() {
        for turn in &tally.acknowledged {
            let key = receipt(worker, *turn);
            assert!(receipts.contains_key(&key), "{key} was acknowledged and is lost");
        }
        for turn in &tally.refused {
            let key = receipt(worker, *turn);
            assert!(!receipts.contains_key(&key), "{key} was refused and is there");
        }
    }
}

/// Splits regions between accounts while the transfers run, and checks that there are more regions.
async fn split_on(playground: &Playground) {
    let before = playground.regions().len();
    let cuts = ["acct0004", "acct0012", "rcpt0001", "acct0020", "acct0028", "acct0036", "rcpt0003"];
    for cut in cuts {
        playground.split(&[cut]);
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    let after = playground.regions().len();
    assert!(after >= before + 3, "{before} regions, then {after}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sum_holds_while_the_leading_store_is_killed_and_regions_split() {
    let playground = Playground::start();
    let client = open_accounts(&playground).await;
    let until = Instant::now() + Duration::from_secs(seconds());
    let options = vec![TransactionOptions::new_optimistic(), TransactionOptions::new_pessimistic()];
    run(client, (options, true), until, async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        signal("-KILL", playground.leading_store_pid());
        // Wait until the scheduler knows the new leaders before it is asked to split their regions.
        tokio::time::sleep(Duration::from_secs(5)).await;
        split_on(&playground).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sum_holds_with_one_phase_and_async_commits_while_regions_split() {
    let playground = Playground::start();
    let client = open_accounts(&playground).await;
    let until = Instant::now() + Duration::from_secs(seconds() / 2);
    let options = vec![
        TransactionOptions::new_optimistic().use_async_commit().try_one_pc(),
        TransactionOptions::new_pessimistic().use_async_commit().try_one_pc(),
        TransactionOptions::new_optimistic().use_async_commit(),
        TransactionOptions::new_optimistic(),
    ];
    run(client, (options, false), until, async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        split_on(&playground).await;
    })
    .await;
}
