//! Transactions of the client library over whole stores and real sockets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Database, Error, ScanOptions, Settings, TxnOptions};
use parking_lot::Mutex;
use proto::flotillapb::add_operator_request::{Split, Wish as OperatorRequest};

use crate::harness::{Cluster, eventually};
use crate::scheduling::add_operator;

const ACCOUNTS: u64 = 10;
const OPENING: i64 = 100;

pub(crate) async fn connect(cluster: &Cluster) -> Client {
    let endpoints = [cluster.scheduler().to_string()];
    let patient = Settings { budget: Duration::from_secs(60), ..Settings::default() };
    Client::connect(&endpoints, patient).await.unwrap()
}

fn account(n: u64) -> Bytes {
    Bytes::from(format!("account{n}"))
}

fn balance(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

async fn open_accounts(client: &Client) {
    let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
    for n in 0..ACCOUNTS {
        txn.put(account(n), OPENING.to_string()).await.unwrap();
    }
    txn.commit().await.unwrap();
}

/// Moves money between accounts, retrying each transaction until it commits.
async fn transfers(client: Client, seed: u64, options: TxnOptions) {
    let db = Database::from(client);
    for round in 0..15 {
        let from = account((seed + round) % ACCOUNTS);
        let to = account((seed * 3 + round * 7 + 1) % ACCOUNTS);
        if from == to {
            continue;
        }
        let moved = db.transact_with(options, async |txn| {
            let source = txn.get_for_update(&from).await?.expect("it was opened");
            let target = txn.get_for_update(&to).await?.expect("it was opened");
            txn.put(&from, (balance(&source) - 1).to_string()).await?;
            txn.put(&to, (balance(&target) + 1).to_string()).await
        });
        moved.await.unwrap();
    }
}

async fn total(client: &Client) -> i64 {
    let timestamp = client.timestamp().await.unwrap();
    let snapshot = client.snapshot(timestamp);
    let pairs = snapshot.scan(ScanOptions::prefix("account")).collect().await.unwrap();
    assert_eq!(pairs.len() as u64, ACCOUNTS);
    pairs.iter().map(|(_, value)| balance(value)).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_keep_the_total_while_regions_split() {
    let cluster = Cluster::start(3).await;
    let client = connect(&cluster).await;
    open_accounts(&client).await;
    let kinds = [
        TxnOptions::optimistic(),
        TxnOptions::optimistic().two_phase(),
        TxnOptions::pessimistic(),
        TxnOptions::pessimistic().two_phase(),
    ];
    let movers: Vec<_> = (0u64..)
        .zip(kinds)
        .map(|(n, options)| tokio::spawn(transfers(client.clone(), n, options)))
        .collect();
    let region_id = cluster.context(b"account0").await.unwrap().region_id;
    let keys = [3, 6].map(|n| proto::codec::encode(&account(n))).to_vec();
    add_operator(&cluster, OperatorRequest::Split(Split { region_id, keys })).await;
    while movers.iter().any(|mover| !mover.is_finished()) {
        assert_eq!(total(&client).await, OPENING * ACCOUNTS as i64);
    }
    for mover in movers {
        mover.await.unwrap();
    }
    eventually("three regions", async || (client.regions().await.ok()?.len() >= 3).then_some(()))
        .await;
    assert_eq!(total(&client).await, OPENING * ACCOUNTS as i64);
    assert!(
        client.wait_for_background_tasks(Duration::from_secs(120)).await,
        "background commits finish"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_reads_its_own_writes_and_its_snapshot() {
    let cluster = Cluster::start(1).await;
    let client = connect(&cluster).await;
    let mut first = client.begin(TxnOptions::optimistic()).await.unwrap();
    first.put("a", "1").await.unwrap();
    first.put("c", "3").await.unwrap();
    let committed = first.commit().await.unwrap();

    let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
    assert!(txn.start_ts() >= committed);
    txn.put("b", "own").await.unwrap();
    txn.delete("c").await.unwrap();
    let mut other = client.begin(TxnOptions::optimistic()).await.unwrap();
    other.put("a", "2").await.unwrap();
    other.put("d", "4").await.unwrap();
    let later = other.commit().await.unwrap();
    let pair = |key: &'static str, value: &'static str| (Bytes::from(key), Bytes::from(value));
    let seen = txn.scan(ScanOptions::default()).collect().await.unwrap();
    assert_eq!(seen, [pair("a", "1"), pair("b", "own")]);
    let backwards = ScanOptions { reverse: true, limit: Some(1), ..ScanOptions::default() };
    assert_eq!(txn.scan(backwards).collect().await.unwrap(), [pair("b", "own")]);
    assert_eq!(txn.batch_get(vec!["c".into(), "a".into()]).await.unwrap(), [pair("a", "1")]);

    let start_ts = txn.start_ts();
    txn.put("a", "own").await.unwrap();
    let Err(Error::Conflict(conflict)) = txn.commit().await else { panic!("a was written since") };
    assert_eq!((&conflict.key[..], conflict.start_ts), (&b"a"[..], start_ts));
    assert_eq!(conflict.other_commit_ts, later);
    assert_eq!(client.snapshot(later).get("a").await.unwrap(), Some("2".into()));
    assert_eq!(client.snapshot(committed).get("a").await.unwrap(), Some("1".into()));

    let mut twice = client.begin(TxnOptions::optimistic()).await.unwrap();
    twice.insert("a", "3").await.unwrap();
    assert_eq!(twice.commit().await, Err(Error::AlreadyExists { key: "a".into() }));
    let mut twice = client.begin(TxnOptions::pessimistic()).await.unwrap();
    let refused = twice.insert("a", "3").await;
    assert_eq!(refused, Err(Error::AlreadyExists { key: "a".into() }));
    twice.insert("e", "5").await.unwrap();
    twice.rollback().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_requests_wait_for_the_holder_and_dropped_transactions_release_locks() {
    let cluster = Cluster::start(1).await;
    let client = connect(&cluster).await;
    let notices = Arc::new(Mutex::new(Vec::new()));
    let heard = Arc::clone(&notices);
    client.on_notice(move |notice| heard.lock().push(notice.to_owned()));

    let mut holder = client.begin(TxnOptions::pessimistic()).await.unwrap();
    holder.put("k", "1").await.unwrap();
    let waiting = tokio::spawn({
        let client = client.clone();
        async move {
            let mut waiter = client.begin(TxnOptions::pessimistic()).await?;
            let seen = waiter.get_for_update("k").await?;
            waiter.put("k", "2").await?;
            waiter.commit().await.map(|_| seen)
        }
    });
    holder.commit().await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), Some("1".into()));

    let mut forgotten = client.begin(TxnOptions::pessimistic()).await.unwrap();
    forgotten.lock_keys(vec!["k".into()]).await.unwrap();
    drop(forgotten);
    assert!(notices.lock().iter().any(|notice| notice.contains("was dropped")), "{notices:?}");
    let mut next = client.begin(TxnOptions::pessimistic()).await.unwrap();
    next.put("k", "3").await.unwrap();
    next.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_transactions_of_a_deadlock_commit_in_the_end() {
    let cluster = Cluster::start(1).await;
    let client = connect(&cluster).await;
    let cross = async |first: &'static str, second: &'static str| -> Result<(), Error> {
        let db = Database::from(client.clone());
        db.transact_with(TxnOptions::pessimistic(), async |txn| {
            txn.put(first, "x").await?;
            tokio::time::sleep(Duration::from_millis(50)).await;
            txn.put(second, "y").await
        })
        .await
    };
    let (one, other) = tokio::join!(cross("a", "b"), cross("b", "a"));
    one.unwrap();
    other.unwrap();
}
