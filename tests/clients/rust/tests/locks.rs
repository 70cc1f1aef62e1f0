//! Locks that published clients leave behind when they end in the middle of a commit, and the calls
//! that remove them.
//!
//! The client has failpoints for this: `after-prewrite` ends a commit after all locks are written,
//! `before-commit-secondary` after the primary is committed. Failpoints apply to the whole process,
//! so all steps are in one test.
//!
//! Readers of this client retry for 1.5 seconds, and the locks of a commit live for 3 seconds. So a
//! read may fail once or twice before it succeeds; one that succeeds at once did not wait for the
//! end of a lock. Async-commit locks are left out: this client
//! never resolves them in reads, and its maintenance calls decide their outcome without regard to
//! the `min_commit_ts` of the primary.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_published_client::Playground;
use flotilla_published_client::txn::{read, write};
use tikv_client::transaction::ResolveLocksOptions;
use tikv_client::{
    Backoff, BoundRange, Error, ProtoLockInfo, Timestamp, TimestampExt, TransactionClient,
    TransactionOptions,
};

/// Time to live that the client gives to the locks of a commit.
const TTL: Duration = Duration::from_secs(3);
const KEYS: [&str; 4] = ["a/1", "g/1", "m/1", "t/1"];

fn optimistic() -> TransactionOptions {
    TransactionOptions::new_optimistic()
}

/// The client commits secondary keys in the background. So this failpoint stays until the locks
/// have been resolved.
const PRIMARY_ONLY: &str = "before-commit-secondary";

async fn commit(client: &TransactionClient, keys: &[&str], value: &str) -> Result<(), Error> {
    let mut txn = client.begin_optimistic().await.expect("begin");
    for key in keys {
        txn.put((*key).to_owned(), value.to_owned()).await.expect("put");
    }
    txn.commit().await.map(drop)
}

/// Leaves the locks of a commit that ended before its primary key was committed.
async fn prewrite(client: &TransactionClient, keys: &[&str], value: &str) {
    fail::cfg("after-prewrite", "return(0)").expect("a failpoint");
    commit(client, keys, value).await.expect_err("it ends at the failpoint");
    fail::remove("after-prewrite");
}

/// Leaves the locks of the secondary keys. The caller removes the failpoint [`PRIMARY_ONLY`].
async fn commit_primary(client: &TransactionClient, keys: &[&str], value: &str) {
    fail::cfg(PRIMARY_ONLY, "return(0)").expect("a failpoint");
    commit(client, keys, value).await.expect("the primary is committed");
}

/// scan_locks without duplicates: after a leader change the client scans that region and all later
/// ones again.
async fn list(
    client: &TransactionClient,
    safe_point: &Timestamp,
    range: impl Into<BoundRange>,
) -> Vec<ProtoLockInfo> {
    let found = client.scan_locks(safe_point, range, 1024).await.expect("scan_locks");
    let by_key: BTreeMap<_, _> = found.into_iter().map(|lock| (lock.key.clone(), lock)).collect();
    by_key.into_values().collect()
}

/// The keys of all locks.
async fn locked(client: &TransactionClient) -> Vec<String> {
    let now = client.current_timestamp().await.expect("now");
    let locks = list(client, &now, ..).await;
    locks.into_iter().map(|lock| String::from_utf8(lock.key).expect("ours")).collect()
}

/// Reads a key until the read succeeds.
async fn read_on(client: &TransactionClient, key: &str) -> Option<String> {
    for _ in 0..5 {
        let now = client.current_timestamp().await.expect("now");
        let mut snapshot = client.snapshot(now, optimistic());
        match snapshot.get(key.to_owned()).await {
            Ok(found) => return found.map(|v| String::from_utf8(v).expect("ours")),
            Err(Error::ResolveLockError(_)) => {}
            Err(error) => panic!("{error:?}"),
        }
    }
    panic!("{key} stays locked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_of_ended_clients_are_resolved() {
    let playground = Playground::start();
    playground.split(&["g", "m", "t"]);
    let client = TransactionClient::new(playground.endpoints()).await.expect("it connects");
    write(&client, optimistic(), &KEYS.map(|key| (key, "old"))).await;

    readers_roll_back_after_the_ttl(&client).await;
    readers_roll_forward_at_once(&client).await;
    locks_are_listed(&client).await;
    named_locks_are_resolved(&client).await;
    cleanup_removes_all_locks(&client).await;
    gc_moves_the_safe_point(&client).await;
    ranges_are_destroyed(&client).await;
}

async fn readers_roll_back_after_the_ttl(client: &TransactionClient) {
    prewrite(client, &KEYS, "never").await;
    assert_eq!(locked(client).await, KEYS);
    let now = client.current_timestamp().await.expect("now");
    let lock = list(client, &now, ..).await.remove(0);
    // The old version is read after the rollback.
    assert_eq!(read_on(client, "t/1").await.as_deref(), Some("old"));
    let end = client.current_timestamp().await.expect("now").physical;
    let start = Timestamp::from_version(lock.lock_version).physical;
    let ttl = i64::try_from(lock.lock_ttl).expect("a few seconds");
    assert!(end - start >= ttl, "rolled back after {} of {ttl} ms", end - start);
    // The transaction is rolled back now, so its other keys can be read at the first attempt.
    for key in KEYS {
        assert_eq!(read(client, key).await.as_deref(), Some("old"));
    }
    assert_eq!(locked(client).await, Vec::<String>::new());
    // Writers resolve such locks as well.
    prewrite(client, &KEYS, "never").await;
    tokio::time::sleep(TTL).await;
    write(client, optimistic(), &KEYS.map(|key| (key, "written"))).await;
    assert_eq!(read(client, "a/1").await.as_deref(), Some("written"));
}

async fn readers_roll_forward_at_once(client: &TransactionClient) {
    commit_primary(client, &KEYS, "committed").await;
    assert_eq!(locked(client).await, KEYS[1..], "the primary is committed");
    for key in KEYS {
        assert_eq!(read(client, key).await.as_deref(), Some("committed"));
    }
    assert_eq!(locked(client).await, Vec::<String>::new());

    // Commits about half of the secondary keys.
    fail::cfg(PRIMARY_ONLY, "return(50)").expect("a failpoint");
    write(client, optimistic(), &KEYS.map(|key| (key, "half"))).await;
    for key in KEYS.iter().rev() {
        assert_eq!(read(client, key).await.as_deref(), Some("half"));
    }
    fail::remove(PRIMARY_ONLY);
}

/// scan_locks: by range and by timestamp, with all fields that are needed to resolve a lock.
async fn locks_are_listed(client: &TransactionClient) {
    let before = client.current_timestamp().await.expect("now");
    prewrite(client, &KEYS, "never").await;
    let mut pessimistic = client.begin_pessimistic().await.expect("begin");
    pessimistic.lock_keys(["m/2".to_owned()]).await.expect("lock_keys");
    let now = client.current_timestamp().await.expect("now");

    assert!(list(client, &before, ..).await.is_empty());
    let range = "g".to_owned().."n".to_owned();
    let found = list(client, &now, range).await;
    let keys: Vec<_> = found.iter().map(|lock| lock.key.as_slice()).collect();
    assert_eq!(keys, [b"g/1", b"m/1", b"m/2"]);
    let prewritten = &found[1];
    assert_eq!(prewritten.primary_lock, b"a/1");
    assert!(prewritten.lock_version > before.version() && prewritten.lock_version < now.version());
    assert!(prewritten.lock_ttl >= 3000 && !prewritten.use_async_commit);
    assert_eq!((prewritten.lock_type, found[2].lock_type), (0, 5), "a put and a pessimistic lock");
    assert_eq!(found[2].primary_lock, b"m/2");
    pessimistic.rollback().await.expect("rollback");
    assert_eq!(locked(client).await, KEYS);
}

/// resolve_locks: returns the locks of live transactions and resolves those of all others.
async fn named_locks_are_resolved(client: &TransactionClient) {
    let mut alive = client.begin_pessimistic().await.expect("begin");
    alive.lock_keys(["g/2".to_owned()]).await.expect("lock_keys");
    tokio::time::sleep(TTL).await;
    let now = client.current_timestamp().await.expect("now");
    let found = list(client, &now, ..).await;
    assert_eq!(found.len(), 5);
    let left =
        client.resolve_locks(found, now, Backoff::no_backoff()).await.expect("resolve_locks");
    let left: Vec<_> = left.iter().map(|lock| lock.key.as_slice()).collect();
    assert_eq!(left, [b"g/2"]);
    assert_eq!(locked(client).await, ["g/2"]);
    alive.rollback().await.expect("rollback");
    for key in KEYS {
        assert_eq!(read(client, key).await.as_deref(), Some("half"));
    }
}

/// cleanup_locks: removes all locks in the range, live or not. It scans ten locks at a time and
/// resolves all others of their transactions in the region with them, so it counts ten in each
/// region.
async fn cleanup_removes_all_locks(client: &TransactionClient) {
    let keys: Vec<String> = ["a", "g", "m", "t"]
        .iter()
        .flat_map(|r| (0..25).map(move |i| format!("{r}/c{i:02}")))
        .collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    prewrite(client, &keys, "never").await;
    commit_primary(client, &KEYS, "cleaned").await;
    assert_eq!(locked(client).await.len(), 100 + 3);
    let now = client.current_timestamp().await.expect("now");
    let options = ResolveLocksOptions { batch_size: 10, ..Default::default() };
    let range = "g".to_owned().."n".to_owned();
    let cleaned = client.cleanup_locks(range, &now, options).await.expect("cleanup_locks");
    assert!(cleaned.resolved_locks >= 10 + 10, "{cleaned:?}");
    // Outside of the range: t/1, and the locks of the others except for the primary, which was
    // rolled back first.
    assert_eq!(locked(client).await.len(), 1 + 50 - 1);
    client.cleanup_locks(.., &now, options).await.expect("cleanup_locks");
    assert_eq!(locked(client).await, Vec::<String>::new());
    for key in KEYS {
        assert_eq!(read(client, key).await.as_deref(), Some("cleaned"));
    }
    for key in keys {
        assert_eq!(read(client, key).await, None);
    }
    fail::remove(PRIMARY_ONLY);
}

/// gc: resolves old locks and advances the safe point, which never goes back.
async fn gc_moves_the_safe_point(client: &TransactionClient) {
    let early = client.current_timestamp().await.expect("now");
    prewrite(client, &KEYS, "never").await;
    let late = client.current_timestamp().await.expect("now");
    assert!(client.gc(late.clone()).await.expect("gc"), "the safe point is the requested one");
    assert_eq!(locked(client).await, Vec::<String>::new());
    assert!(!client.gc(early).await.expect("gc"), "the safe point does not go back");
    for key in KEYS {
        assert_eq!(read(client, key).await.as_deref(), Some("cleaned"));
    }
    write(client, optimistic(), &KEYS.map(|key| (key, "after gc"))).await;
    let mut snapshot = client.snapshot(late, optimistic());
    let found = snapshot.get("m/1".to_owned()).await.expect("a read at the safe point");
    assert_eq!(found, Some(b"cleaned".to_vec()));
}

/// unsafe_destroy_range: removes all keys in the range, over several regions, and no others.
async fn ranges_are_destroyed(client: &TransactionClient) {
    let range = "a".to_owned().."n".to_owned();
    client.unsafe_destroy_range(range).await.expect("it is served");
    for key in KEYS {
        let left = (key >= "n").then_some("after gc");
        assert_eq!(read(client, key).await.as_deref(), left, "{key}");
    }
}
