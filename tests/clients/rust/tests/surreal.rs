//! Transfers with the other published client, `surrealdb-tikv-client` 0.5, with one-phase and async
//! commit over several regions.
//!
//! Every transfer is retried until it is acknowledged or found to be done: each one inserts its own
//! receipt, so a repetition is refused. The sum is the same in every snapshot, and at the end the
//! balances match the receipts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla_published_client::Playground;
use surreal_client::{Error, TransactionClient, TransactionOptions};

const ACCOUNTS: usize = 12;
const WORKERS: usize = 3;
const TRANSFERS: usize = 80;

fn options(n: usize) -> TransactionOptions {
    let kind = if n.is_multiple_of(2) {
        TransactionOptions::new_optimistic()
    } else {
        TransactionOptions::new_pessimistic()
    };
    kind.use_async_commit().try_one_pc()
}

fn account(n: usize) -> String {
    format!("acct{n:04}/balance")
}

fn number(value: Option<Vec<u8>>) -> i64 {
    String::from_utf8(value.expect("accounts stay")).expect("ours").parse().expect("a number")
}

/// Tries a transfer once. Returns whether it is done.
async fn transfer(client: &TransactionClient, worker: usize, n: usize) -> Result<bool, Error> {
    let receipt = format!("rcpt{worker:04}/{n:04}");
    let from = (worker + n) % ACCOUNTS;
    let to = (worker + n * 5 + 1) % ACCOUNTS;
    let mut txn = client.begin_with_options(options(n)).await?;
    let prepared = async {
        if txn.get(receipt.clone()).await?.is_some() {
            return Ok(true);
        }
        // Locks are taken in key order, so there are no deadlocks.
        for (key, change) in [(from.min(to), -1), (from.max(to), 1)] {
            let found = txn.get_for_update(account(key)).await?;
            txn.put(account(key), (number(found) + change).to_string()).await?;
        }
        txn.insert(receipt, "1".to_owned()).await?;
        Ok(false)
    }
    .await;
    match prepared {
        Ok(false) => {
            let outcome = txn.commit().await;
            if outcome.is_err() {
                txn.rollback().await.ok();
            }
            outcome.map(|_| true)
        }
        done_or_failed => {
            txn.rollback().await?;
            done_or_failed
        }
    }
}

async fn sum(client: &TransactionClient) -> Result<i64, Error> {
    let now = client.current_timestamp().await?;
    let mut snapshot = client.snapshot(now, TransactionOptions::new_optimistic());
    let found = snapshot.batch_get((0..ACCOUNTS).map(account)).await?;
    Ok(found.map(|pair| number(Some(pair.1))).sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sum_holds_with_one_phase_and_async_commits() {
    let playground = Playground::start();
    playground.split(&["acct0003", "acct0006", "acct0009", "rcpt0000", "rcpt0001"]);
    let client = TransactionClient::new(playground.endpoints()).await.expect("it connects");
    let mut txn = client.begin_with_options(options(0)).await.expect("begin");
    for n in 0..ACCOUNTS {
        txn.put(account(n), "100".to_owned()).await.expect("put");
    }
    txn.commit().await.expect("commit");
    let total = 100 * i64::try_from(ACCOUNTS).expect("few");

    let stop = Arc::new(AtomicBool::new(false));
    let watcher = {
        let client = client.clone();
        let stop = stop.clone();
        tokio::spawn(async move {
            let mut snapshots = 0;
            while !stop.load(Ordering::Relaxed) {
                if let Ok(found) = sum(&client).await {
                    assert_eq!(found, total);
                    snapshots += 1;
                }
            }
            snapshots
        })
    };
    let work = |worker: usize| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut again = 0;
            for n in 0..TRANSFERS {
                while !matches!(transfer(&client, worker, n).await, Ok(true)) {
                    again += 1;
                    assert!(again < 20 * TRANSFERS, "too many retries");
                }
            }
            again
        })
    };
    let workers: Vec<_> = (0..WORKERS).map(work).collect();
    let mut again = 0;
    for worker in workers {
        again += worker.await.expect("the worker ends");
    }
    stop.store(true, Ordering::Relaxed);
    let snapshots = watcher.await.expect("the sum was always the same");

    let mut want = [100_i64; ACCOUNTS];
    for (worker, n) in (0..WORKERS).flat_map(|w| (0..TRANSFERS).map(move |n| (w, n))) {
        let from = (worker + n) % ACCOUNTS;
        let to = (worker + n * 5 + 1) % ACCOUNTS;
        want[from.min(to)] -= 1;
        want[from.max(to)] += 1;
    }
    let mut txn = client.begin_optimistic().await.expect("begin");
    for (n, want) in want.iter().enumerate() {
        assert_eq!(number(txn.get(account(n)).await.expect("get")), *want, "account {n}");
    }
    let range = "rcpt".to_owned().."rcpt~".to_owned();
    let receipts = txn.scan_keys(range, 1000).await.expect("scan_keys").count();
    assert_eq!(receipts, WORKERS * TRANSFERS);
    txn.rollback().await.expect("rollback");
    assert!(snapshots > 5, "{snapshots} snapshots read");
    println!("{receipts} transfers, {again} of them made again, {snapshots} snapshots read");
}
