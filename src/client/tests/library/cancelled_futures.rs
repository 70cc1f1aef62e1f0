//! Futures that are dropped before their end: every transaction ends, and no lock is left behind.
//! The tests also check what `Database::transact` and `Client::wait_for_background_tasks` report.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Database, Error, Settings, TxnOptions};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::grpc_cluster::GrpcCluster;

/// A test that waits longer has failed. The clock of the cluster stands still, so locks that are
/// left behind never expire.
const TIMEOUT: Duration = Duration::from_secs(120);

fn settings() -> Settings {
    Settings { budget: TIMEOUT, attempt_timeout: TIMEOUT / 2, ..Settings::default() }
}

/// Long enough for a request to arrive at the store.
const PAUSE: Duration = Duration::from_millis(5);

/// Polls a future `polls` times, lets its requests run for `pause`, and drops it. Returns its
/// output if it has ended.
async fn drop_after<T>(polls: usize, pause: Duration, work: impl Future<Output = T>) -> Option<T> {
    let mut work = Box::pin(work);
    let mut left = polls;
    let output = poll_fn(|context| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match work.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    });
    let output = output.await;
    if output.is_none() {
        sleep(pause).await;
    }
    output
}

async fn assert_no_locks(cluster: &GrpcCluster, client: &Client, what: &str) {
    assert!(client.wait_for_background_tasks(TIMEOUT).await, "{what}: tasks are still running");
    let locked = cluster.locked_keys();
    assert!(locked.is_empty(), "{what}: locked keys {locked:?}");
}

/// Writes `value` to a key in each region, and uses every call that takes locks.
async fn write(client: Client, options: TxnOptions, value: Bytes) -> client::Result<()> {
    let mut txn = client.begin(options).await?;
    txn.put("a", value.clone()).await?;
    txn.lock_keys(vec!["b".into(), "y".into()]).await?;
    txn.get_for_update("c").await?;
    txn.insert(value.clone(), "new").await?;
    txn.delete("d").await?;
    txn.put("z", value).await?;
    txn.commit().await.map(drop)
}

async fn roll_back(client: Client) -> client::Result<()> {
    let mut txn = client.begin(TxnOptions::pessimistic()).await?;
    txn.lock_keys(vec!["a".into(), "z".into()]).await?;
    txn.rollback().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_transaction_is_committed_or_rolled_back() {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(settings()).await;
    let modes = [TxnOptions::pessimistic(), TxnOptions::optimistic()];
    for options in modes.into_iter().flat_map(|options| [options, options.two_phase()]) {
        for pause in [Duration::ZERO, PAUSE] {
            for polls in 0.. {
                let what = format!("{options:?} dropped after {polls} polls and {pause:?}");
                let value = Bytes::from(what.clone());
                let work = write(client.clone(), options, value);
                let ended = drop_after(polls, pause, work).await;
                assert_no_locks(&cluster, &client, &what).await;
                let now = client.snapshot(client.timestamp().await.expect("it answers"));
                let pairs = now.batch_get(vec!["a".into(), "z".into()]).await.expect("no locks");
                assert!(
                    pairs.is_empty() || (pairs.len() == 2 && pairs[0].1 == pairs[1].1),
                    "{what}: only a part was committed: {pairs:?}"
                );
                if let Some(outcome) = ended {
                    assert_eq!(outcome, Ok(()), "{what}");
                    break;
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_rollback_is_completed() {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(settings()).await;
    for polls in 0.. {
        let ended = drop_after(polls, Duration::ZERO, roll_back(client.clone())).await;
        assert_no_locks(&cluster, &client, &format!("after {polls} polls")).await;
        if let Some(outcome) = ended {
            assert_eq!(outcome, Ok(()));
            break;
        }
    }
}

/// The transaction continues, and locks the same key again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_can_continue_after_a_dropped_call() {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(settings()).await;
    for polls in 0.. {
        let what = format!("after {polls} polls");
        let mut txn = client.begin(TxnOptions::pessimistic()).await.expect("it begins");
        let keys = vec!["a".into(), "z".into()];
        let ended = drop_after(polls, PAUSE, txn.lock_keys(keys)).await;
        txn.put("z", what.clone()).await.expect("nobody else locks the key");
        txn.commit().await.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_no_locks(&cluster, &client, &what).await;
        if ended.is_some() {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_granted_to_a_dropped_call_is_released() {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(settings()).await;
    for continues in [false, true] {
        let mut holder = client.begin(TxnOptions::pessimistic()).await.expect("it begins");
        holder.put("k", "held").await.expect("nobody else locks the key");
        let mut waiting = client.begin(TxnOptions::pessimistic()).await.expect("it begins");
        tokio::select! {
            ended = waiting.put("k", "waited") => panic!("the key is locked: {ended:?}"),
            () = cluster.lock_wait() => {}
        }
        let waiting = continues.then_some(waiting);
        let is_idle = || client.wait_for_background_tasks(Duration::ZERO);
        assert_eq!(
            tokio::join!(is_idle(), is_idle()),
            (false, false),
            "the request for the lock is in flight"
        );
        holder.rollback().await.expect("it answers");

        let mut next = client.begin(TxnOptions::pessimistic()).await.expect("it begins");
        next.put("k", "next").await.expect("the key gets free");
        next.commit().await.expect("it holds the lock");
        assert_no_locks(&cluster, &client, "after the wait").await;
        drop(waiting);
    }
}

/// The transaction `rival` holds `a` and waits for `b`, so a deadlock ends the request of the body
/// for `a`. The body handles that and commits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undetermined_commit_is_not_repeated_after_a_handled_deadlock() {
    let cluster = GrpcCluster::start().await;
    let client = cluster.client(settings()).await;
    let mut rival = client.begin(TxnOptions::pessimistic()).await.expect("it begins");
    rival.put("a", "rival").await.expect("nobody else locks the key");
    let rival = Mutex::new(Some(rival));
    let runs = AtomicU32::new(0);
    let db = Database::from(client);
    let outcome = db.transact_with(TxnOptions::pessimistic(), async |txn| {
        runs.fetch_add(1, Ordering::SeqCst);
        let rival = rival.lock().take();
        txn.put("b", "body").await?;
        if let Some(mut rival) = rival {
            tokio::spawn(async move { rival.put("b", "rival").await });
            cluster.lock_wait().await;
            let refused = txn.put("a", "body").await;
            assert!(matches!(refused, Err(Error::Deadlock { .. })), "{refused:?}");
            cluster.hide_next_commit();
        }
        Ok(())
    });
    let outcome = outcome.await;
    assert!(matches!(outcome, Err(Error::Undetermined(_))), "{outcome:?}");
    assert_eq!(runs.load(Ordering::SeqCst), 1, "the first commit has taken effect");
}
