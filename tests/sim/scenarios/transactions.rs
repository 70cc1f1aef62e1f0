//! Scenarios of transactions whose requests are delayed, repeated or invalid.

use super::script::{Result, Scenario, last_index};
use super::scripted_txn::Txn;
use crate::checkers::replay::End;
use crate::config::{SimConfig, TxnConfig};
use crate::run::Run;
use crate::time::Nanos;

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "prewrite-after-collection",
        configure: |_| {},
        script: prewrite_after_collection,
    },
    Scenario {
        name: "commit-repeated-after-collection",
        configure: |_| {},
        script: commit_repeated_after_collection,
    },
    Scenario { name: "lock-lost-after-read", configure: |_| {}, script: lock_lost_after_read },
    Scenario { name: "lock-after-commit", configure: |_| {}, script: lock_after_commit },
    Scenario { name: "one-phase-after-read", configure: |_| {}, script: one_phase_after_read },
    Scenario { name: "one-phase-repeated", configure: |_| {}, script: one_phase_repeated },
    Scenario {
        name: "prewrite-after-rollback",
        configure: |_| {},
        script: prewrite_after_rollback,
    },
    Scenario {
        name: "lock-after-two-rollbacks",
        configure: |_| {},
        script: lock_after_two_rollbacks,
    },
    Scenario { name: "commit-after-read", configure: |_| {}, script: commit_after_read },
    Scenario { name: "read-after-collection", configure: |_| {}, script: read_after_collection },
    Scenario {
        name: "commit-during-range-deletion",
        configure: |_| {},
        script: commit_during_range_deletion,
    },
    Scenario { name: "faulty-clients", configure: with_faulty_clients, script: faulty_clients },
];

/// The record with which a prewrite conflicts was garbage-collected.
fn prewrite_after_collection(run: &mut Run) -> Result {
    let old = Txn::begin(run, Some("old"))?;
    Txn::begin(run, None)?.finish(run)?;
    run.collect_garbage()?;
    old.finish(run)
}

/// The reply to a commit is lost, and its record is garbage-collected before the retry.
fn commit_repeated_after_collection(run: &mut Run) -> Result {
    let mut first = Txn::begin(run, Some("first"))?;
    first.prewrite(run)?;
    let commit_ts = run.timestamp()?;
    first.commit(run, commit_ts)?;
    Txn::begin(run, Some("second"))?.finish(run)?;
    run.collect_garbage()?;
    let end = first.commit(run, commit_ts)?;
    first.record(run, end);
    Ok(())
}

/// Begins a transaction whose one-phase commit could get a timestamp below all that follow.
fn begin_one_phase(run: &mut Run) -> Result<Txn> {
    // The first one-phase commit of a leader raises its `max_ts` to the present.
    Txn::begin(run, Some("first"))?.finish_in_one_phase(run)?;
    let older = Txn::begin(run, Some("older"))?;
    // An unused timestamp leaves a gap for the commit.
    run.timestamp()?;
    Ok(older)
}

/// A transaction reads under a pessimistic lock and loses it. An older one commits in one phase.
fn lock_lost_after_read(run: &mut Run) -> Result {
    let older = begin_one_phase(run)?;
    let mut reader = Txn::begin(run, Some("reader"))?;
    reader.lock(run)?;
    reader.unlock(run)?;
    older.finish_in_one_phase(run)?;
    reader.finish(run)
}

/// The reply to a commit is lost, and the client starts again with the same start timestamp.
fn lock_after_commit(run: &mut Run) -> Result {
    let mut txn = Txn::begin(run, Some("value"))?;
    txn.prewrite(run)?;
    let commit_ts = run.timestamp()?;
    let end = txn.commit(run, commit_ts)?;
    if txn.lock(run)? {
        return txn.finish(run);
    }
    txn.record(run, end);
    Ok(())
}

/// A transaction commits in one phase after a newer one has read the key.
fn one_phase_after_read(run: &mut Run) -> Result {
    let older = begin_one_phase(run)?;
    Txn::begin(run, None)?.finish_with_read(run)?;
    older.finish_in_one_phase(run)
}

/// The reply to a one-phase commit is lost.
fn one_phase_repeated(run: &mut Run) -> Result {
    let mut txn = Txn::begin(run, Some("value"))?;
    txn.send_prewrite(run, true)?;
    txn.finish_in_one_phase(run)
}

/// A prewrite arrives after a reader was told the outcome of its transaction.
fn prewrite_after_rollback(run: &mut Run) -> Result {
    let mut late = Txn::begin(run, Some("late"))?;
    let end = late.check_status(run)?;
    late.prewrite_and_commit(run)?;
    late.record(run, end);
    Ok(())
}

/// A request for a pessimistic lock arrives after its transaction and a newer one were rolled back
/// on the key.
fn lock_after_two_rollbacks(run: &mut Run) -> Result {
    let mut late = Txn::begin(run, Some("late"))?;
    let end = late.check_status(run)?;
    Txn::begin(run, None)?.check_status(run)?;
    if late.lock(run)? {
        late.prewrite_and_commit(run)?;
    }
    late.record(run, end);
    Ok(())
}

/// A commit arrives after a reader with a later timestamp has read past the lock.
fn commit_after_read(run: &mut Run) -> Result {
    let mut writer = Txn::begin(run, Some("value"))?;
    writer.prewrite(run)?;
    let commit_ts = run.timestamp()?;
    let reader = Txn::begin(run, None)?;
    writer.check_status(run)?;
    reader.finish_with_read(run)?;
    match writer.commit(run, commit_ts)? {
        End::Unknown => writer.finish(run)?,
        end => writer.record(run, end),
    }
    Ok(())
}

/// The version that a reader has to see was garbage-collected.
fn read_after_collection(run: &mut Run) -> Result {
    Txn::begin(run, Some("first"))?.finish(run)?;
    let reader = Txn::begin(run, None)?;
    Txn::begin(run, Some("second"))?.finish(run)?;
    run.collect_garbage()?;
    reader.finish_with_read(run)
}

/// A commit arrives while the deletion of its lock and its long value is being replicated.
fn commit_during_range_deletion(run: &mut Run) -> Result {
    let mut txn = Txn::begin(run, Some(&"long".repeat(100)))?;
    txn.prewrite(run)?;
    let commit_ts = run.timestamp()?;
    let before = last_index(&run.cluster, 0);
    run.destroy_range();
    run.until("the deletion is proposed", |cluster| last_index(cluster, 0) > before)?;
    let end = txn.commit(run, commit_ts)?;
    txn.record(run, end);
    Ok(())
}

fn with_faulty_clients(config: &mut SimConfig) {
    config.txn = TxnConfig {
        clients: 1,
        think_time: Nanos::millis(3),
        pessimistic_per_mille: 700,
        probe_per_mille: 1000,
        faulty_per_mille: 100,
        ..TxnConfig::none()
    };
}

/// Most transactions contain an invalid request, and some leave locks that cannot be resolved.
fn faulty_clients(run: &mut Run) -> Result {
    run.until("enough invalid requests", |cluster| cluster.txn_counts().probes >= 40)
}
