//! The transactions of `Database`: when they are repeated, and what each mode checks.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use client::database::{Error, ErrorKind, Mode, Transaction};
use client::{Database, Settings, TxnOptions};

use crate::grpc_cluster::GrpcCluster;

async fn start() -> (GrpcCluster, Database) {
    let cluster = GrpcCluster::start().await;
    let db = Database::from(cluster.client(Settings::default()).await);
    (cluster, db)
}

async fn put(db: &Database, key: &str, value: &str) {
    db.transact(async |txn| txn.put(key, value).await).await.expect("nobody else writes");
}

#[tokio::test]
async fn a_commit_checks_the_keys_that_were_read_unless_it_has_snapshot_isolation() {
    let conflict = Some(ErrorKind::Conflict);
    let modes = [
        (Mode::SnapshotIsolation, None),
        (Mode::default(), conflict),
        (Mode::Pessimistic, conflict),
    ];
    for (mode, expected) in modes {
        let (_cluster, db) = start().await;
        put(&db, "present", "old").await;
        for (key, is_batch) in [("present", false), ("absent", false), ("missing", true)] {
            let mut txn = db.begin(mode).await.unwrap();
            match is_batch {
                true => drop(txn.get_many([key]).await.unwrap()),
                false => drop(txn.get(key).await.unwrap()),
            }
            txn.put("decision", "yes").await.unwrap();
            put(&db, key, "new").await;
            let kind = txn.commit().await.err().map(|error| error.kind());
            assert_eq!(kind, expected, "{mode:?}, {key}");
        }
    }
}

#[tokio::test]
async fn a_serializable_reader_has_no_conflict() {
    let (_cluster, db) = start().await;
    let txn = db.begin(Mode::Serializable).await.unwrap();
    assert_eq!(txn.get("a").await.unwrap(), None);
    assert_eq!(txn.scan(..).await.unwrap(), []);
    put(&db, "a", "new").await;
    let start_ts = txn.start_ts();
    assert_eq!(txn.commit().await.unwrap(), start_ts);
}

#[tokio::test]
async fn serializable_transactions_that_read_the_same_key_all_commit() {
    let (_cluster, db) = start().await;
    put(&db, "config", "1").await;
    let mut all = Vec::new();
    for own in ["a", "y", "z"] {
        let mut txn = db.begin(Mode::Serializable).await.unwrap();
        txn.get("config").await.unwrap();
        txn.put(own, "value").await.unwrap();
        all.push(txn);
    }
    for txn in all {
        txn.commit().await.unwrap();
    }
}

#[tokio::test]
async fn a_serializable_commit_fails_only_for_a_new_key_within_what_it_has_scanned() {
    let conflict = Some(ErrorKind::Conflict);
    // The range spans both regions, and a scan with a limit ends at its last key.
    for (limit, new_key, expected) in
        [(9, "c", conflict), (9, "x", conflict), (9, "z", None), (1, "c", conflict), (1, "e", None)]
    {
        let (cluster, db) = start().await;
        put(&db, "d", "old").await;
        let mut txn = db.begin(Mode::Serializable).await.unwrap();
        assert_eq!(txn.scan("b".."y").limit(limit).await.unwrap().len(), 1);
        txn.put("count", "1").await.unwrap();
        put(&db, new_key, "new").await;
        let kind = txn.commit().await.err().map(|error| error.kind());
        assert_eq!(kind, expected, "{limit}, {new_key}");
        db.close().await.unwrap();
        assert!(cluster.locked_keys().is_empty());
    }
}

#[tokio::test]
async fn serializable_transactions_that_insert_into_what_they_scan_take_turns() {
    let (_cluster, db) = start().await;
    let db = db.with_timeout(Duration::from_secs(60));
    let count_and_insert = async |number: u32| {
        let inserted = db.transact_with(Mode::Serializable, async |txn| {
            let count = txn.scan(..).await?.len();
            txn.put(format!("key/{number}"), "").await?;
            Ok::<_, Error>(count)
        });
        inserted.await.unwrap()
    };
    let mut counts = futures::future::join_all((0..16).map(count_and_insert)).await;
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(0..16));
}

#[tokio::test]
async fn the_timeout_ends_a_body_that_waits_for_ever() {
    let (cluster, db) = start().await;
    let impatient = db.with_timeout(Duration::from_millis(200));
    let endless = impatient.transact_with(Mode::Pessimistic, async |txn| {
        txn.put("a", "value").await?;
        std::future::pending::<Result<(), Error>>().await
    });
    assert_eq!(endless.await.unwrap_err().kind(), ErrorKind::Unavailable);
    db.close().await.unwrap();
    assert!(cluster.locked_keys().is_empty());
}

#[tokio::test]
async fn a_body_that_borrows_is_repeated_after_a_conflict_in_a_spawned_task() {
    let (_cluster, db) = start().await;
    let task = tokio::spawn(async move {
        let keys = [String::from("a")];
        let runs = AtomicU32::new(0);
        let copy = db.transact(async |txn| {
            let found = txn.get_many(&keys).await?;
            if runs.fetch_add(1, Ordering::SeqCst) == 0 {
                put(&db, &keys[0], "new").await;
            }
            txn.put("z", found.len().to_string()).await?;
            Ok(found.len())
        });
        (copy.await.unwrap(), runs.into_inner())
    });
    assert_eq!(task.await.unwrap(), (1, 2));
}

#[tokio::test]
async fn an_abort_writes_nothing_and_returns_its_cause() {
    let (cluster, db) = start().await;
    let aborted = db.transact_with(Mode::Pessimistic, async |txn| {
        txn.put("a", "value").await?;
        "many".parse::<u32>().map_err(Error::abort)
    });
    let error = aborted.await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Aborted);
    assert!(error.downcast::<std::num::ParseIntError>().is_ok());
    assert!(cluster.locked_keys().is_empty());
    assert_eq!(db.snapshot().await.unwrap().get("a").await.unwrap(), None);
}

#[tokio::test]
async fn a_commit_with_an_unknown_outcome_is_not_repeated() {
    let (cluster, db) = start().await;
    let runs = AtomicU32::new(0);
    cluster.hide_next_commit();
    let hidden = db.transact(async |txn| {
        runs.fetch_add(1, Ordering::SeqCst);
        txn.put("a", "value").await
    });
    assert_eq!(hidden.await.unwrap_err().kind(), ErrorKind::Undetermined);
    assert_eq!(runs.into_inner(), 1);
}

#[tokio::test]
async fn the_default_options_of_a_client_allow_no_write_skew() {
    let (_cluster, db) = start().await;
    for ignores_breaks in [false, true] {
        let mut txn = db.client().begin(TxnOptions::default()).await.unwrap();
        if ignores_breaks {
            txn.ignore_breaks();
        }
        txn.get("west").await.unwrap();
        txn.put("east", "drained").await.unwrap();
        put(&db, "west", "drained").await;
        assert!(matches!(txn.commit().await, Err(Error::Conflict(_))));
    }
}

/// Reads the key `balance` in one of three ways.
async fn read_balance(txn: &Transaction, way: &str) {
    match way {
        "get" => drop(txn.get("balance").await.expect("a read")),
        "get_many" => drop(txn.get_many(["balance"]).await.expect("a read")),
        _ => drop(txn.scan("a".."c").await.expect("a read")),
    }
}

#[tokio::test]
async fn a_pessimistic_write_or_lock_fails_if_its_key_has_changed_since_it_was_read() {
    let (cluster, db) = start().await;
    for read in ["get", "get_many", "scan"] {
        for write in ["put", "insert", "delete", "lock"] {
            let mut txn = db.begin(Mode::Pessimistic).await.unwrap();
            read_balance(&txn, read).await;
            put(&db, "balance", "150").await;
            let outcome = match write {
                "put" => txn.put("balance", "101").await,
                "insert" => txn.insert("balance", "101").await,
                "delete" => txn.delete("balance").await,
                _ => txn.get_many_for_update(["balance", "z"]).await.map(drop),
            };
            let kind = outcome.err().map(|error| error.kind());
            assert_eq!(kind, Some(ErrorKind::Conflict), "{read}, {write}");
            db.clone().close().await.unwrap();
            assert!(cluster.locked_keys().is_empty(), "{read}, {write}");
        }
    }
}

#[tokio::test]
async fn a_pessimistic_write_succeeds_if_its_key_was_not_read_or_has_not_changed() {
    let (_cluster, db) = start().await;
    let mut txn = db.begin(Mode::Pessimistic).await.unwrap();
    txn.get("read").await.unwrap();
    let other = db.transact(async |txn| {
        txn.get_for_update("read").await?;
        txn.put("unread", "new").await
    });
    other.await.unwrap();
    assert_eq!(txn.get_many_for_update(["read", "unread"]).await.unwrap().len(), 1);
    txn.put("read", "own").await.unwrap();
    txn.put("unread", "own").await.unwrap();
    txn.commit().await.unwrap();
}

#[tokio::test]
async fn a_pessimistic_deposit_is_repeated_after_another_one() {
    let (_cluster, db) = start().await;
    put(&db, "balance", "100").await;
    let runs = AtomicU32::new(0);
    let deposit = db.transact_with(Mode::Pessimistic, async |txn| {
        let balance = txn.get("balance").await?.unwrap();
        if runs.fetch_add(1, Ordering::SeqCst) == 0 {
            put(&db, "balance", "150").await;
        }
        let balance: u32 = str::from_utf8(&balance).unwrap().parse().unwrap();
        txn.put("balance", (balance + 1).to_string()).await
    });
    deposit.await.unwrap();
    assert_eq!(db.snapshot().await.unwrap().get("balance").await.unwrap().unwrap(), "151");
}

#[tokio::test]
async fn after_a_lock_a_get_has_the_newest_value_and_an_outdated_scan_fails_the_commit() {
    let (_cluster, db) = start().await;
    for (scans, expected) in [(false, None), (true, Some(ErrorKind::Conflict))] {
        put(&db, "balance", "100").await;
        let mut txn = db.begin(Mode::Pessimistic).await.unwrap();
        put(&db, "balance", "150").await;
        txn.get_for_update("balance").await.unwrap();
        assert_eq!(txn.get("balance").await.unwrap().unwrap(), "150");
        assert_eq!(txn.get_many(["balance"]).await.unwrap()[0].value, "150");
        if scans {
            assert_eq!(txn.scan("balance"..).limit(1).await.unwrap()[0].value, "100");
        }
        txn.put("balance", "151").await.unwrap();
        assert_eq!(txn.commit().await.err().map(|error| error.kind()), expected);
    }
}

#[tokio::test]
async fn a_pessimistic_reader_does_not_commit_an_old_and_a_new_value() {
    let (_cluster, db) = start().await;
    let mut txn = db.begin(Mode::Pessimistic).await.unwrap();
    assert_eq!(txn.get("from").await.unwrap(), None);
    let transfer = db.transact(async |txn| {
        txn.put("from", "-1").await?;
        txn.put("to", "1").await
    });
    transfer.await.unwrap();
    assert_eq!(txn.get_for_update("to").await.unwrap().unwrap(), "1");
    assert_eq!(txn.commit().await.unwrap_err().kind(), ErrorKind::Conflict);
}

#[tokio::test]
async fn a_pessimistic_insert_keeps_the_key_that_it_has_found() {
    let (cluster, db) = start().await;
    put(&db, "taken", "1").await;
    let mut txn = db.begin(Mode::Pessimistic).await.unwrap();
    assert_eq!(txn.insert("taken", "2").await.unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!(cluster.locked_keys().len(), 1, "the transaction may depend on the key");
    txn.rollback().await.unwrap();
}
