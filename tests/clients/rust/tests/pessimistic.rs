//! Pessimistic transactions of the published client over several regions: locks exclude other
//! writers, waiting ends when a lock is released, deadlocks are resolved, and heartbeats extend
//! locks.
//!
//! The client has three properties that the tests take into account: it does not lock again by
//! itself after a conflict; it retries for about ten seconds while a lock is live, unless told not
//! to resolve locks; and it fails at a lock whose primary another client has just removed, because
//! it does not recognise that response.

use std::time::Duration;

use flotilla_published_client::Playground;
use flotilla_published_client::txn::{
    is_conflict, is_deadlock, is_locked, read, rows, table, write,
};
use tikv_client::transaction::HeartbeatOption;
use tikv_client::{TransactionClient, TransactionOptions};

/// Time to live of the client's pessimistic locks without a heartbeat.
const TTL: Duration = Duration::from_secs(20);

fn pessimistic() -> TransactionOptions {
    TransactionOptions::new_pessimistic()
}

async fn started() -> (Playground, TransactionClient) {
    let playground = Playground::start();
    playground.split(&["g", "m", "t"]);
    let client = TransactionClient::new(playground.endpoints()).await.expect("it connects");
    (playground, client)
}

fn owned(keys: &[&str]) -> Vec<String> {
    keys.iter().map(|key| (*key).to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_exclude_other_writers() {
    let (_playground, client) = started().await;
    let expired = tokio::spawn(heartbeats_keep_locks(client.clone()));
    locked_reads_are_current(&client).await;
    waiting_ends_with_the_lock(&client).await;
    a_deadlock_is_resolved(&client).await;
    a_failed_call_releases_its_locks(&client).await;
    transfers_under_locks(&client).await;
    expired.await.expect("heartbeats");
}

/// get_for_update, batch_get_for_update, lock_keys: return the latest value, even if it is newer
/// than the transaction.
async fn locked_reads_are_current(client: &TransactionClient) {
    let keys = ["a/1", "g/1", "m/1"];
    write(client, pessimistic(), &keys.map(|key| (key, "old"))).await;
    let mut txn = client.begin_pessimistic().await.expect("begin");
    write(client, TransactionOptions::new_optimistic(), &keys.map(|key| (key, "new"))).await;
    assert_eq!(txn.get("a/1".to_owned()).await.expect("get"), Some(b"old".to_vec()));
    let found = txn.get_for_update("a/1".to_owned()).await.expect("get_for_update");
    assert_eq!(found, Some(b"new".to_vec()));
    assert_eq!(txn.get_for_update("t/none".to_owned()).await.expect("get_for_update"), None);
    let asked = owned(&["g/1", "m/1", "t/1"]);
    let found = txn.batch_get_for_update(asked).await.expect("batch_get_for_update");
    assert_eq!(table(found).into_values().collect::<Vec<_>>(), ["new", "new"]);

    // Pessimistic locks block writers but not readers.
    assert_eq!(read(client, "a/1").await.as_deref(), Some("new"));
    let impatient = TransactionOptions::new_optimistic().no_resolve_locks();
    let mut other = client.begin_with_options(impatient).await.expect("begin");
    other.put("m/1".to_owned(), "other".to_owned()).await.expect("put");
    let error = other.commit().await.expect_err("it is locked");
    assert!(is_locked(&error), "{error:?}");
    other.rollback().await.expect("rollback");

    txn.put("a/1".to_owned(), "mine".to_owned()).await.expect("put");
    txn.delete("t/none".to_owned()).await.expect("delete");
    assert!(txn.send_heart_beat().await.expect("send_heart_beat") >= 20_000);
    txn.commit().await.expect("what is locked can be committed");
    assert_eq!(read(client, "a/1").await.as_deref(), Some("mine"));
    assert_eq!(read(client, "m/1").await.as_deref(), Some("new"), "only locked");
}

/// A waiting transaction gets the lock after a rollback. After a commit it gets a conflict and may
/// lock again.
async fn waiting_ends_with_the_lock(client: &TransactionClient) {
    write(client, pessimistic(), &[("g/w", "0")]).await;
    for commit in [false, true] {
        let mut first = client.begin_pessimistic().await.expect("begin");
        first.get_for_update("g/w".to_owned()).await.expect("get_for_update");
        let (begun, has_begun) = tokio::sync::oneshot::channel();
        let waiter = {
            let client = client.clone();
            tokio::spawn(async move {
                let mut txn = client.begin_pessimistic().await.expect("begin");
                begun.send(()).expect("the receiver exists");
                let mut conflicts = 0;
                loop {
                    match txn.get_for_update("g/w".to_owned()).await {
                        Ok(found) => {
                            txn.put("g/w".to_owned(), "waiter".to_owned()).await.expect("put");
                            txn.commit().await.expect("commit");
                            return (found, conflicts);
                        }
                        Err(error) => {
                            assert!(is_conflict(&error), "{error:?}");
                            conflicts += 1;
                        }
                    }
                }
            })
        };
        has_begun.await.expect("the waiter begins");
        // Either order is possible; only the number of conflicts differs.
        tokio::time::sleep(Duration::from_millis(300)).await;
        first.put("g/w".to_owned(), "first".to_owned()).await.expect("put");
        if commit {
            first.commit().await.expect("commit");
        } else {
            first.rollback().await.expect("rollback");
        }
        let (found, conflicts) = waiter.await.expect("the waiter ends");
        let want = if commit { b"first".to_vec() } else { b"0".to_vec() };
        assert_eq!(found, Some(want));
        assert!(conflicts <= u32::from(commit), "{conflicts} conflicts, commit: {commit}");
        write(client, pessimistic(), &[("g/w", "0")]).await;
    }
    // Without retries, waiting ends after the one second of the server, although the lock lives on.
    let mut first = client.begin_pessimistic().await.expect("begin");
    first.lock_keys(owned(&["g/w"])).await.expect("lock_keys");
    let options = pessimistic().no_resolve_locks();
    let mut second = client.begin_with_options(options).await.expect("begin");
    let error = second.get_for_update("g/w".to_owned()).await.expect_err("it is locked");
    assert!(is_locked(&error), "{error:?}");
    second.rollback().await.expect("rollback");
    first.put("g/w".to_owned(), "1".to_owned()).await.expect("put");
    first.commit().await.expect("it still holds the lock");
}

/// Two transactions need each other's locks: one gets a deadlock error, and after its rollback the
/// other one continues.
async fn a_deadlock_is_resolved(client: &TransactionClient) {
    let mut one = client.begin_pessimistic().await.expect("begin");
    let mut other = client.begin_pessimistic().await.expect("begin");
    one.lock_keys(owned(&["a/d"])).await.expect("lock_keys");
    other.lock_keys(owned(&["t/d"])).await.expect("lock_keys");
    let ask = async |txn: &mut tikv_client::Transaction, key: &str| {
        let asked = txn.get_for_update(key.to_owned()).await;
        if asked.is_err() {
            txn.rollback().await.expect("rollback");
        }
        asked
    };
    let (first, second) = tokio::join!(ask(&mut one, "t/d"), ask(&mut other, "a/d"));
    let (failed, mut survivor) = match (first, second) {
        (Ok(_), Err(error)) => (error, one),
        (Err(error), Ok(_)) => (error, other),
        found => panic!("one of the two succeeds: {found:?}"),
    };
    assert!(is_deadlock(&failed), "{failed:?}");
    survivor.put("t/d".to_owned(), "done".to_owned()).await.expect("put");
    survivor.commit().await.expect("commit");
    assert_eq!(read(client, "t/d").await.as_deref(), Some("done"));
}

/// If one of several keys cannot be locked, the call fails and releases the others.
async fn a_failed_call_releases_its_locks(client: &TransactionClient) {
    let mut first = client.begin_pessimistic().await.expect("begin");
    first.lock_keys(owned(&["m/f"])).await.expect("lock_keys");
    let options = pessimistic().no_resolve_locks();
    let mut second = client.begin_with_options(options.clone()).await.expect("begin");
    second.lock_keys(owned(&["a/f", "m/f", "t/f"])).await.expect_err("m/f is locked");
    let mut third = client.begin_with_options(options).await.expect("begin");
    third.lock_keys(owned(&["a/f", "t/f"])).await.expect("they are free");
    for txn in [&mut first, &mut second, &mut third] {
        txn.rollback().await.expect("rollback");
    }
}

/// Four workers transfer money between four accounts in four regions, with locks. The sum is the
/// same in every snapshot.
async fn transfers_under_locks(client: &TransactionClient) {
    const ACCOUNTS: [&str; 4] = ["a/s", "g/s", "m/s", "t/s"];
    write(client, pessimistic(), &ACCOUNTS.map(|key| (key, "100"))).await;
    let work = |worker: usize| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut moved = 0_u32;
            for turn in 0..60_usize {
                let from = (worker + turn) % 4;
                let to = (worker + turn * 3 + 1) % 4;
                if from == to {
                    continue;
                }
                let options =
                    if turn % 2 == 0 { pessimistic() } else { pessimistic().try_one_pc() };
                let mut txn = client.begin_with_options(options).await.expect("begin");
                // Locks are taken in key order, so there are no deadlocks.
                let keys = owned(&[ACCOUNTS[from.min(to)], ACCOUNTS[from.max(to)]]);
                let Ok(found) = txn.batch_get_for_update(keys).await else {
                    txn.rollback().await.expect("rollback");
                    continue;
                };
                let found = table(found);
                let amount = |key: &str| -> i64 { found[key].parse().expect("a number") };
                let less = amount(ACCOUNTS[from]) - 1;
                let more = amount(ACCOUNTS[to]) + 1;
                txn.put(ACCOUNTS[from].to_owned(), less.to_string()).await.expect("put");
                txn.put(ACCOUNTS[to].to_owned(), more.to_string()).await.expect("put");
                txn.commit().await.expect("what is locked can be committed");
                moved += 1;
            }
            moved
        })
    };
    let workers: Vec<_> = (0..4).map(work).collect();
    let mut snapshots = 0;
    while workers.iter().any(|worker| !worker.is_finished()) {
        let now = client.current_timestamp().await.expect("now");
        let mut snapshot = client.snapshot(now, TransactionOptions::new_optimistic());
        if let Ok(found) = snapshot.batch_get(owned(&ACCOUNTS)).await {
            let found = rows(found);
            let sum: i64 = found.iter().map(|row| row.1.parse::<i64>().expect("a number")).sum();
            assert_eq!(sum, 400, "{found:?}");
            snapshots += 1;
        }
    }
    let mut moved = 0;
    for worker in workers {
        moved += worker.await.expect("the worker ends");
    }
    assert!(moved > 20 && snapshots > 5, "{moved} transfers, {snapshots} snapshots");
    println!("{moved} transfers under locks, {snapshots} snapshots read");
}

/// A lock without heartbeats can be removed after its time to live; one with heartbeats cannot
/// (`HeartbeatOption`).
async fn heartbeats_keep_locks(client: TransactionClient) {
    let begin = async |option| {
        let options = pessimistic().heartbeat_option(option);
        client.begin_with_options(options).await.expect("begin")
    };
    let mut kept = begin(HeartbeatOption::FixedTime(Duration::from_secs(5))).await;
    let mut lost = begin(HeartbeatOption::NoHeartbeat).await;
    kept.put("a/kept".to_owned(), "1".to_owned()).await.expect("put");
    kept.put("t/kept".to_owned(), "1".to_owned()).await.expect("put");
    lost.put("a/lost".to_owned(), "1".to_owned()).await.expect("put");
    lost.put("t/lost".to_owned(), "1".to_owned()).await.expect("put");
    tokio::time::sleep(TTL + Duration::from_secs(1)).await;

    // One after the other, because the client fails at a lock whose primary was just removed.
    for key in ["t/lost", "a/lost"] {
        write(&client, TransactionOptions::new_optimistic(), &[(key, "other")]).await;
    }
    lost.commit().await.expect_err("its locks are gone");
    lost.rollback().await.expect("rollback");
    assert_eq!(read(&client, "a/lost").await.as_deref(), Some("other"));
    assert_eq!(read(&client, "t/lost").await.as_deref(), Some("other"));

    let mut other = client.begin_optimistic().await.expect("begin");
    other.put("t/kept".to_owned(), "other".to_owned()).await.expect("put");
    let error = other.commit().await.expect_err("it is locked");
    assert!(is_locked(&error), "{error:?}");
    other.rollback().await.expect("rollback");
    kept.commit().await.expect("its locks are there");
    assert_eq!(read(&client, "a/kept").await.as_deref(), Some("1"));
    assert_eq!(read(&client, "t/kept").await.as_deref(), Some("1"));
}
