//! Transactions of the published client over several regions: reads, writes, snapshots, conflicts,
//! one-phase commit, async commit, keyspaces, and raw data in the same cluster.
//!
//! Together with `locks.rs`, `pessimistic.rs` and `bank.rs` this uses every call of
//! `TransactionClient`, `Transaction` and `Snapshot` that a store or a scheduler serves.
//!
//! Known errors of the client itself are avoided:
//! - a reverse scan stays within one region;
//! - readers never resolve the async-commit locks of a client that has ended;
//! - an error of a commit does not tell the outcome unless a store reported a conflict;
//! - a key that a transaction inserts and deletes must not be its first one: the client would make
//!   it the primary, which has no lock then.

use flotilla_published_client::Playground;
use flotilla_published_client::txn::{
    is_already_exist, is_conflict, is_locked, read, rows, table, write,
};
use tikv_client::transaction::Mutation;
use tikv_client::{Config, Error, RawClient, TimestampExt, TransactionClient, TransactionOptions};

const KINDS: [fn() -> TransactionOptions; 2] =
    [TransactionOptions::new_optimistic, TransactionOptions::new_pessimistic];

/// A cluster whose keys `a…`, `g…`, `m…` and `t…` lie in four regions.
async fn four_regions() -> (Playground, TransactionClient) {
    let playground = Playground::start();
    playground.split(&["g", "m", "t"]);
    let client = TransactionClient::new(playground.endpoints()).await.expect("it connects");
    (playground, client)
}

fn owned(rows: &[(&str, &str)]) -> Vec<(String, String)> {
    rows.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn span(start: &str, end: &str) -> std::ops::Range<String> {
    start.to_owned()..end.to_owned()
}

fn names(keys: impl Iterator<Item = tikv_client::Key>) -> Vec<String> {
    keys.map(|key| String::from_utf8(key.into()).expect("ours")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_and_writes_over_four_regions() {
    let (_playground, client) = four_regions().await;
    for (n, kind) in KINDS.into_iter().enumerate() {
        reads_and_writes(&client, n, kind).await;
    }
    insert_and_check_not_exists(&client).await;
    snapshots_of_old_timestamps(&client).await;
    optimistic_conflicts(&client).await;
    large_transactions(&client).await;
}

/// get, batch_get, key_exists, scan, scan_keys, scan_reverse, scan_keys_reverse, put, delete,
/// batch_mutate, commit, rollback, start_timestamp.
async fn reads_and_writes(client: &TransactionClient, n: usize, kind: fn() -> TransactionOptions) {
    let key = |name: &str| format!("{name}{n}");
    let mut empty = client.begin_with_options(kind()).await.expect("begin");
    assert!(empty.commit().await.expect("commit").is_none(), "nothing to commit");

    let all = ["a/1/", "a/2/", "g/1/", "m/1/", "t/1/"].map(key);
    let mut txn = client.begin_with_options(kind()).await.expect("begin");
    for name in &all {
        txn.put(name.clone(), format!("first {name}")).await.expect("put");
    }
    assert_eq!(
        txn.get(all[2].clone()).await.expect("get"),
        Some(format!("first {}", all[2]).into())
    );
    assert_eq!(read(client, &all[2]).await, None, "not visible before the commit");
    let start = txn.start_timestamp().version();
    let commit = txn.commit().await.expect("commit").expect("something").version();
    assert!(start < commit && commit < client.current_timestamp().await.expect("now").version());

    let mut txn = client.begin_with_options(kind()).await.expect("begin");
    assert!(txn.key_exists(all[0].clone()).await.expect("key_exists"));
    assert!(!txn.key_exists("a/none".to_owned()).await.expect("key_exists"));
    let asked = all.iter().cloned().chain(["m/none".to_owned(), "z".to_owned()]);
    let found = table(txn.batch_get(asked).await.expect("batch_get"));
    let want = all.iter().map(|name| (name.clone(), format!("first {name}"))).collect();
    assert_eq!(found, want, "batch_get gives the found keys");
    txn.rollback().await.expect("rollback of a transaction that wrote nothing");

    // Scans include the transaction's own writes.
    let mut txn = client.begin_with_options(kind()).await.expect("begin");
    txn.delete(all[2].clone()).await.expect("delete");
    let changes = [
        Mutation::Put(key("m/0/").into(), b"new".to_vec()),
        Mutation::Delete(all[1].clone().into()),
    ];
    txn.batch_mutate(changes).await.expect("batch_mutate");
    let ours = |found: Vec<String>| -> Vec<String> {
        found.into_iter().filter(|name| name.ends_with(&format!("/{n}"))).collect()
    };
    let found = ours(names(txn.scan_keys(span("a", "z"), 100).await.expect("scan_keys")));
    assert_eq!(found, [all[0].clone(), key("m/0/"), all[3].clone(), all[4].clone()]);
    let found = rows(txn.scan(span("m", "t"), 1).await.expect("scan"));
    assert_eq!(found.len(), 1, "no more than asked for");
    let commit = txn.commit().await.expect("commit").expect("something").version();
    assert!(commit > start);

    let mut txn = client.begin_with_options(kind()).await.expect("begin");
    let found = rows(txn.scan_reverse(span("m", "n"), 100).await.expect("scan_reverse"));
    let found: Vec<String> = found.into_iter().map(|row| row.0).collect();
    assert_eq!(ours(found), [all[3].clone(), key("m/0/")]);
    let found = txn.scan_keys_reverse(span("m", "n"), 100).await.expect("scan_keys_reverse");
    assert_eq!(ours(names(found)), [all[3].clone(), key("m/0/")]);
    let found = rows(txn.scan(span("a", "z"), 100).await.expect("scan"));
    let found: Vec<String> = found.into_iter().map(|row| row.0).collect();
    assert_eq!(ours(found), [all[0].clone(), key("m/0/"), all[3].clone(), all[4].clone()]);
    // A rollback removes all writes.
    txn.put(all[0].clone(), "given up".to_owned()).await.expect("put");
    txn.delete(all[4].clone()).await.expect("delete");
    txn.rollback().await.expect("rollback");
    assert_eq!(read(client, &all[0]).await, Some(format!("first {}", all[0])));
    assert_eq!(read(client, &all[4]).await, Some(format!("first {}", all[4])));
    assert!(matches!(txn.commit().await, Err(Error::OperationAfterCommitError)));
}

/// insert: of an existing key, of a missing key, and followed by a delete (`CheckNotExists` in the
/// protocol).
async fn insert_and_check_not_exists(client: &TransactionClient) {
    write(client, KINDS[0](), &[("g/there", "1")]).await;

    let mut txn = client.begin_optimistic().await.expect("begin_optimistic");
    txn.insert("g/there".to_owned(), "2".to_owned()).await.expect("the commit checks it");
    txn.put("t/beside".to_owned(), "2".to_owned()).await.expect("put");
    let error = txn.commit().await.expect_err("the key exists");
    assert!(is_already_exist(&error), "{error:?}");
    txn.rollback().await.expect("rollback");
    assert_eq!(read(client, "t/beside").await, None, "all or nothing");

    let mut txn = client.begin_pessimistic().await.expect("begin_pessimistic");
    let error = txn.insert("g/there".to_owned(), "2".to_owned()).await.expect_err("the key exists");
    assert!(is_already_exist(&error), "{error:?}");
    txn.insert("g/fresh".to_owned(), "2".to_owned()).await.expect("insert");
    txn.commit().await.expect("commit");
    assert_eq!(read(client, "g/fresh").await.as_deref(), Some("2"));

    let mut txn = client.begin_optimistic().await.expect("begin");
    txn.insert("g/there".to_owned(), "3".to_owned()).await.expect("insert");
    txn.delete("g/there".to_owned()).await.expect("delete");
    txn.put("m/here".to_owned(), "3".to_owned()).await.expect("put");
    let error = txn.commit().await.expect_err("the key exists");
    assert!(is_already_exist(&error), "{error:?}");
    txn.rollback().await.expect("rollback");

    let mut txn = client.begin_optimistic().await.expect("begin");
    txn.put("m/here".to_owned(), "3".to_owned()).await.expect("put");
    txn.insert("g/nowhere".to_owned(), "3".to_owned()).await.expect("insert");
    txn.delete("g/nowhere".to_owned()).await.expect("delete");
    txn.commit().await.expect("commit");
    assert_eq!(read(client, "g/nowhere").await, None);
    assert_eq!(read(client, "m/here").await.as_deref(), Some("3"));
}

/// Snapshot: get, key_exists, batch_get, scan, scan_keys, scan_reverse, scan_keys_reverse, each at
/// five timestamps.
async fn snapshots_of_old_timestamps(client: &TransactionClient) {
    let now = async || client.current_timestamp().await.expect("current_timestamp");
    let mut times = vec![(now().await, vec![])];
    write(client, KINDS[0](), &[("g/s/a", "1"), ("m/s/a", "1"), ("m/s/b", "1")]).await;
    times.push((now().await, vec![("g/s/a", "1"), ("m/s/a", "1"), ("m/s/b", "1")]));
    write(client, KINDS[1](), &[("m/s/a", "2"), ("t/s/a", "2")]).await;
    let rows_now = vec![("g/s/a", "1"), ("m/s/a", "2"), ("m/s/b", "1"), ("t/s/a", "2")];
    times.push((now().await, rows_now));
    let mut txn = client.begin_optimistic().await.expect("begin");
    txn.delete("m/s/b".to_owned()).await.expect("delete");
    txn.delete("g/s/a".to_owned()).await.expect("delete");
    txn.commit().await.expect("commit");
    times.push((now().await, vec![("m/s/a", "2"), ("t/s/a", "2")]));
    write(client, KINDS[0](), &[("m/s/b", &"long ".repeat(1000))]).await;
    let long = "long ".repeat(1000);
    times.push((now().await, vec![("m/s/a", "2"), ("m/s/b", &long), ("t/s/a", "2")]));

    let keys = ["g/s/a", "m/s/a", "m/s/b", "t/s/a"];
    for (ts, want) in times {
        let want = owned(&want);
        let by_key = want.iter().cloned().collect();
        let snapshot = || client.snapshot(ts.clone(), TransactionOptions::new_optimistic());
        let mut view = snapshot();
        for key in keys {
            let found = view.get(key.to_owned()).await.expect("get");
            let expected =
                want.iter().find(|row| row.0 == key).map(|row| row.1.clone().into_bytes());
            assert_eq!(found, expected, "{key} at {ts:?}");
            assert_eq!(view.key_exists(key.to_owned()).await.expect("key_exists"), found.is_some());
        }
        let found = snapshot().batch_get(keys.map(str::to_owned)).await.expect("batch_get");
        assert_eq!(table(found), by_key);
        // The range spans all four regions.
        let mut found = rows(snapshot().scan(span("a", "z"), 100).await.expect("scan"));
        found.retain(|row| row.0[1..].starts_with("/s/"));
        assert_eq!(found, want);
        let mut found = names(snapshot().scan_keys(span("a", "z"), 100).await.expect("scan_keys"));
        found.retain(|key| key[1..].starts_with("/s/"));
        assert_eq!(found, want.iter().map(|row| row.0.clone()).collect::<Vec<_>>());
        let down: Vec<_> =
            want.iter().filter(|row| row.0.starts_with('m')).rev().cloned().collect();
        let found = snapshot().scan_reverse(span("m/s", "m/t"), 100).await.expect("scan_reverse");
        assert_eq!(rows(found), down);
        let found = snapshot().scan_keys_reverse(span("m/s", "m/t"), 1).await;
        let found = names(found.expect("scan_keys_reverse"));
        assert_eq!(found, down.iter().take(1).map(|row| row.0.clone()).collect::<Vec<_>>());
    }
}

/// Of two transactions that write the same key the second one gets a conflict. A transaction that
/// only reads it does not, unless it locks the key (lock_keys, get_for_update).
async fn optimistic_conflicts(client: &TransactionClient) {
    write(client, KINDS[0](), &[("a/c", "0"), ("t/c", "0")]).await;
    let mut slow = client.begin_optimistic().await.expect("begin");
    assert_eq!(slow.get("a/c".to_owned()).await.expect("get"), Some(b"0".to_vec()));
    let fast = write(client, KINDS[0](), &[("a/c", "fast")]).await;
    assert_eq!(
        slow.get("a/c".to_owned()).await.expect("get"),
        Some(b"0".to_vec()),
        "it reads from its snapshot"
    );
    slow.put("a/c".to_owned(), "slow".to_owned()).await.expect("put");
    slow.put("t/c".to_owned(), "slow".to_owned()).await.expect("put");
    let error = slow.commit().await.expect_err("another transaction committed first");
    assert!(is_conflict(&error), "{error:?}");
    let key_errors = flotilla_published_client::txn::key_errors(&error);
    let key_errors =
        key_errors.iter().find_map(|error| error.conflict.as_ref()).expect("a conflict");
    assert_eq!(
        (key_errors.key.as_slice(), key_errors.conflict_commit_ts),
        (b"a/c".as_slice(), fast)
    );
    slow.rollback().await.expect("rollback");
    assert_eq!(read(client, "a/c").await.as_deref(), Some("fast"));
    assert_eq!(read(client, "t/c").await.as_deref(), Some("0"), "all or nothing");

    // Write skew: each transaction reads a key that the other one writes. Both may commit, unless
    // they lock the keys they read.
    for lock in [false, true] {
        let mut one = client.begin_optimistic().await.expect("begin");
        let mut other = client.begin_optimistic().await.expect("begin");
        if lock {
            assert!(one.get_for_update("t/c".to_owned()).await.expect("get_for_update").is_some());
            other.lock_keys(["a/c".to_owned()]).await.expect("lock_keys");
            let found = other.batch_get_for_update(["a/c".to_owned()]).await;
            assert_eq!(found.expect("batch_get_for_update").len(), 1);
        } else {
            one.get("t/c".to_owned()).await.expect("get");
            other.get("a/c".to_owned()).await.expect("get");
        }
        one.put("a/c".to_owned(), "one".to_owned()).await.expect("put");
        other.put("t/c".to_owned(), "other".to_owned()).await.expect("put");
        one.commit().await.expect("the first one commits");
        let second = other.commit().await;
        assert_eq!(second.is_err(), lock, "{second:?}");
        if let Err(error) = second {
            assert!(is_conflict(&error), "{error:?}");
            other.rollback().await.expect("rollback");
        }
    }
}

/// 400 pairs, which are several 16 KiB batches per region, are written, overwritten and deleted in
/// one transaction each.
async fn large_transactions(client: &TransactionClient) {
    let key = |i: usize| format!("{}/large/{i:04}", ["a", "g", "m", "t"][i % 4]);
    for (round, kind) in KINDS.into_iter().enumerate() {
        let mut txn = client.begin_with_options(kind()).await.expect("begin");
        let changes = (0..400).map(|i| {
            Mutation::Put(key(i).into(), format!("{round}{}", "x".repeat(500)).into_bytes())
        });
        txn.batch_mutate(changes.collect::<Vec<_>>()).await.expect("batch_mutate");
        txn.commit().await.expect("commit");
        let now = client.current_timestamp().await.expect("now");
        let mut snapshot = client.snapshot(now, KINDS[0]());
        let found = table(snapshot.batch_get((0..400).map(key)).await.expect("batch_get"));
        assert_eq!(found.len(), 400);
        assert!(found.values().all(|value| value.starts_with(&round.to_string())));
    }
    let mut txn = client.begin_optimistic().await.expect("begin");
    for i in 0..400 {
        txn.delete(key(i)).await.expect("delete");
    }
    txn.commit().await.expect("commit");
    let mut txn = client.begin_optimistic().await.expect("begin");
    for region in ["a", "g", "m", "t"] {
        let range = span(&format!("{region}/large/"), &format!("{region}/large0"));
        assert_eq!(txn.scan(range, 500).await.expect("scan").count(), 0);
    }
    txn.rollback().await.expect("rollback");
}

/// `TransactionOptions::try_one_pc` and `use_async_commit`, separately and together, optimistic and
/// pessimistic, in one region and over four. Commits are visible at once, from their timestamp on,
/// and a second writer gets a conflict.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_phase_and_async_commits() {
    let (_playground, client) = four_regions().await;
    let commit_options: [fn(TransactionOptions) -> TransactionOptions; 3] =
        [TransactionOptions::try_one_pc, TransactionOptions::use_async_commit, |options| {
            options.try_one_pc().use_async_commit()
        }];
    let mut round = 0;
    for with_options in commit_options {
        for kind in KINDS {
            for keys in [&["g/1"][..], &["m/1", "m/2", "m/3"], &["a/1", "g/1", "m/1", "t/1"]] {
                round += 1;
                let value = round.to_string();
                let rows: Vec<_> = keys.iter().map(|key| (*key, value.as_str())).collect();
                commit_in_one_phase(&client, with_options(kind()), &rows).await;
            }
        }
        // A transaction that began before a commit of the same key gets a conflict.
        let mut slow = client.begin_with_options(with_options(KINDS[0]())).await.expect("begin");
        slow.put("m/1".to_owned(), "slow".to_owned()).await.expect("put");
        write(&client, with_options(KINDS[1]()), &[("m/1", "fast")]).await;
        let error = slow.commit().await.expect_err("another transaction committed first");
        assert!(is_conflict(&error), "{error:?}");
        assert_eq!(read(&client, "m/1").await.as_deref(), Some("fast"));
    }
    counters(&client).await;
}

async fn commit_in_one_phase(
    client: &TransactionClient,
    options: TransactionOptions,
    rows: &[(&str, &str)],
) {
    let before = client.current_timestamp().await.expect("now");
    let keys = || rows.iter().map(|row| row.0.to_owned());
    let mut snapshot = client.snapshot(before.clone(), KINDS[0]());
    let old = table(snapshot.batch_get(keys()).await.expect("batch_get"));

    let commit = write(client, options, rows).await;
    assert!(commit > before.version(), "a commit is later than reads before it");
    let mut reader = client.begin_optimistic().await.expect("begin");
    assert!(
        commit < reader.start_timestamp().version(),
        "a commit is earlier than later transactions"
    );
    let found = table(reader.batch_get(keys()).await.expect("batch_get"));
    assert_eq!(found, owned(rows).into_iter().collect(), "later transactions see it");
    reader.rollback().await.expect("rollback");

    for (at, want) in [(commit, owned(rows).into_iter().collect()), (commit - 1, old)] {
        let at = tikv_client::Timestamp::from_version(at);
        let mut snapshot = client.snapshot(at, KINDS[0]());
        let found = table(snapshot.batch_get(keys()).await.expect("batch_get"));
        assert_eq!(found, want, "at the commit timestamp, and just before it");
    }
}

/// Four workers increment three counters in three regions, each with other commit options. No
/// increment may be lost.
async fn counters(client: &TransactionClient) {
    let work = |worker: usize| {
        let client = client.clone();
        tokio::spawn(async move {
            let options = [
                TransactionOptions::new_optimistic().try_one_pc().use_async_commit(),
                TransactionOptions::new_optimistic().use_async_commit(),
                TransactionOptions::new_optimistic().try_one_pc(),
                TransactionOptions::new_optimistic(),
            ];
            let mut counted = 0_u32;
            for turn in 0..200 {
                let mut txn =
                    client.begin_with_options(options[worker].clone()).await.expect("begin");
                // Alternates between one counter and all three.
                let names = if turn % 2 == 0 { vec!["g/n"] } else { vec!["a/n", "g/n", "t/n"] };
                let mut failed = None;
                for name in &names {
                    match txn.get((*name).to_owned()).await {
                        Ok(found) => {
                            let n: u32 = found.map_or(0, |value| {
                                String::from_utf8(value).expect("ours").parse().expect("a number")
                            });
                            let value = (n + 1).to_string();
                            txn.put((*name).to_owned(), value).await.expect("put");
                        }
                        Err(error) => failed = Some(error),
                    }
                }
                if failed.is_none() {
                    failed = txn.commit().await.err();
                }
                match failed {
                    None if names.len() == 1 => counted += 1,
                    None => counted += 1 << 16,
                    Some(error) => {
                        assert!(is_conflict(&error) || is_locked(&error), "{error:?}");
                        txn.rollback().await.expect("rollback");
                    }
                }
            }
            (counted >> 16, counted & 0xffff)
        })
    };
    let workers: Vec<_> = (0..4).map(work).collect();
    let mut all = 0;
    let mut one = 0;
    for worker in workers {
        let counted = worker.await.expect("the worker ends");
        all += counted.0;
        one += counted.1;
    }
    assert!(all > 20 && one > 20, "{all} and {one} commits");
    assert_eq!(read(client, "a/n").await, Some(all.to_string()));
    assert_eq!(read(client, "g/n").await, Some((all + one).to_string()));
    assert_eq!(read(client, "t/n").await, Some(all.to_string()));
}

/// `Config::with_keyspace`, `TransactionClient::new_with_config`,
/// `new_with_config_api_v2_no_prefix`: raw and transactional data, with and without a keyspace, are
/// separate in one cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyspaces_and_raw_data_side_by_side() {
    let playground = Playground::start();
    playground.split(&["g", "m", "x\0\0\0g", "x\0\0\0m"]);
    let endpoints = || playground.endpoints();
    let config = || Config::default().with_keyspace("DEFAULT");
    let raw = RawClient::new(endpoints()).await.expect("it connects");
    let raw_v2 = RawClient::new_with_config(endpoints(), config()).await.expect("it connects");
    let txn = TransactionClient::new(endpoints()).await.expect("it connects");
    let txn_v2 =
        TransactionClient::new_with_config(endpoints(), config()).await.expect("it connects");
    let bare = TransactionClient::new_with_config_api_v2_no_prefix(endpoints(), Config::default());
    let bare = bare.await.expect("it connects");
    let none = Config::default().with_keyspace("no such keyspace");
    let none = TransactionClient::new_with_config(endpoints(), none).await;
    let error = none.err().expect("there is no such keyspace").to_string();
    assert!(error.contains("no such keyspace"), "{error}");

    for key in ["a/1", "g/1", "m/1"] {
        raw.put(key.to_owned(), "raw".to_owned()).await.expect("put");
        raw_v2.put(key.to_owned(), "raw in DEFAULT".to_owned()).await.expect("put");
    }
    write(&txn, KINDS[0](), &[("a/1", "txn"), ("g/1", "txn"), ("m/1", "txn")]).await;
    for kind in KINDS {
        write(&txn_v2, kind(), &[("a/1", "v2"), ("g/1", "v2"), ("m/1", "v2")]).await;
    }
    let mut locked = txn_v2.begin_pessimistic().await.expect("begin");
    locked.lock_keys(["a/1", "g/1", "m/1"].map(str::to_owned)).await.expect("lock_keys");

    for key in ["a/1", "g/1", "m/1"] {
        assert_eq!(raw.get(key.to_owned()).await.expect("get"), Some(b"raw".to_vec()));
        let found = raw_v2.get(key.to_owned()).await.expect("get");
        assert_eq!(found, Some(b"raw in DEFAULT".to_vec()));
        assert_eq!(read(&txn, key).await.as_deref(), Some("txn"));
        assert_eq!(read(&txn_v2, key).await.as_deref(), Some("v2"));
        assert_eq!(read(&bare, &format!("x\0\0\0{key}")).await.as_deref(), Some("v2"));
        // A raw delete does not affect the transactional key with the same name.
        raw.delete(key.to_owned()).await.expect("delete");
        assert_eq!(read(&txn, key).await.as_deref(), Some("txn"));
    }
    locked.rollback().await.expect("rollback");

    let mut txn_in = txn_v2.begin_optimistic().await.expect("begin");
    let want = owned(&[("a/1", "v2"), ("g/1", "v2"), ("m/1", "v2")]);
    assert_eq!(rows(txn_in.scan(span("a", "z"), 10).await.expect("scan")), want);
    let all = txn_in.scan(.., 10).await.expect("scan of the whole keyspace");
    assert_eq!(rows(all), want, "the scan stays within the keyspace");
    let found = txn_in.batch_get(["a/1", "m/1"].map(str::to_owned)).await.expect("batch_get");
    assert_eq!(rows(found).len(), 2);
    txn_in.rollback().await.expect("rollback");
    let mut txn_out = txn.begin_optimistic().await.expect("begin");
    let found = rows(txn_out.scan(span("a", "n"), 10).await.expect("scan"));
    assert_eq!(found, owned(&[("a/1", "txn"), ("g/1", "txn"), ("m/1", "txn")]));
    txn_out.rollback().await.expect("rollback");
}
