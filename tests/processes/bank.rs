//! Transactions while single nodes, all nodes at once, and clients are killed with SIGKILL, and
//! regions split, merge and change leaders. In every snapshot the sum of all balances
//! is the same. Acknowledged transfers are applied, failed ones are not, and none is partly
//! applied. The locks of killed clients are removed by the next access, once they have expired.
//!
//! `FLOTILLA_BANK_CYCLES` sets the number of cycles, `FLOTILLA_CRASH_SEED` the random choices.

// Only RocksDB keeps the data of a killed process.
#![cfg(feature = "rocksdb")]

use std::collections::VecDeque;

use crate::harness::bank::{Bank, BankClient};
use crate::harness::invariants::{check_invariants, wait_until};
use crate::harness::invariants::{is_pessimistic, list_locks};
use crate::harness::operations::Operations;
use crate::harness::random::{SeededRng, env_number};
use crate::harness::{Cluster, patient};
use client::{Client, TxnOptions};

const CYCLES: u64 = 6;
const CLIENTS: u64 = 3;
const STORES: usize = 3;

/// Acknowledged transfers before and after each kill.
const TRANSFERS: u64 = 40;

/// Kills random servers, and starts them again.
async fn kill_and_restart(cluster: &mut Cluster, bank: &Bank, rng: &mut SeededRng, what: &str) {
    match rng.next_u64() % 5 {
        0 => cluster.restart_all(),
        1 => {
            let leader = cluster.leading_scheduler();
            leader.kill();
            leader.start();
        }
        _ => {
            let store = rng.index(STORES);
            cluster.stores[store].kill();
            bank.wait_for_transfers(TRANSFERS, cluster, &format!("{what}: without one store"))
                .await;
            cluster.stores[store].start();
        }
    }
}

/// Accesses all locked keys until no lock is left: first by reads, which resolve the locks of
/// interrupted commits, then by writes, which also remove pessimistic locks.
async fn remove_locks(cluster: &Cluster, bank: &Bank, client: &Client) {
    wait_until(cluster, "reads resolve the locks of interrupted commits", async || {
        bank.verify(client, cluster).await;
        let left = list_locks(client).await?;
        if left.iter().all(is_pessimistic) { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    wait_until(cluster, "writes remove the locks of killed clients", async || {
        let left = list_locks(client).await?;
        if left.is_empty() {
            return Ok(());
        }
        let describe = |error: client::Error| error.to_string();
        let mut writer = client.begin(TxnOptions::pessimistic()).await.map_err(describe)?;
        let keys = left.iter().map(|lock| lock.key.clone()).collect();
        writer.lock_keys(keys).await.map_err(describe)?;
        writer.rollback().await.map_err(describe)?;
        Err(format!("there were locks: {left:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_are_atomic_while_processes_are_killed() {
    let mut cluster = Cluster::start(STORES).await;
    let client = cluster.client(patient()).await;
    let operations = Operations::new(&client, &cluster.endpoints);
    operations.split_until(8).await;
    let bank = Bank::create(&cluster, &client).await;
    bank.check_continuously(&client);
    let mut clients: VecDeque<BankClient> =
        (0..CLIENTS).map(|number| bank.start_client(number)).collect();
    let mut rng = SeededRng::new(env_number("FLOTILLA_CRASH_SEED", 1));
    for cycle in 0..env_number("FLOTILLA_BANK_CYCLES", CYCLES) {
        let what = format!("cycle {cycle}");
        bank.wait_for_transfers(TRANSFERS, &cluster, &format!("{what}: before the kill")).await;
        operations.change_random_region(&mut rng).await;
        // Kills the oldest client in the middle of its transfers.
        clients.pop_front();
        clients.push_back(bank.start_client(CLIENTS + cycle));
        kill_and_restart(&mut cluster, &bank, &mut rng, &what).await;
        bank.wait_for_transfers(TRANSFERS, &cluster, &format!("{what}: after the kill")).await;
        bank.verify(&client, &cluster).await;
    }
    drop(clients);
    let left =
        wait_until(&cluster, "the locks are listed", async || list_locks(&client).await).await;
    assert!(!left.is_empty(), "no client was killed during a commit, so the test proves nothing");
    remove_locks(&cluster, &bank, &client).await;
    bank.verify(&client, &cluster).await;
    check_invariants(&cluster, &client, STORES).await;
    let [committed, failed, undetermined, snapshots] = bank.counts();
    println!(
        "{committed} transfers, {failed} failed, {undetermined} undetermined, {snapshots} snapshots"
    );
    assert!(undetermined <= committed, "{undetermined} undetermined, {committed} acknowledged");
}
