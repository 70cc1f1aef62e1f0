//! Checks snapshot isolation by replay: the transactions' timestamps determine what every read must
//! have seen, so one pass over reads and versions suffices.
//!
//! # Terms
//! A *version* is the record of a committed transaction at one key; a transaction that only locked
//! the key leaves one, too. A *locked read* is part of a pessimistic lock request: it returns the
//! newest value at the `for_update_ts` of the lock.
//!
//! # What is checked
//! 1. A read at a timestamp returned the newest value at or below it. Locked reads are checked only
//!    if the transaction committed.
//! 2. Of two committed transactions at one key, the later one started (or locked the key) after the
//!    earlier one was committed. An optimistic serializable one may overlap with a mere lock.
//! 3. A transaction that starts, or requests its commit, after a commit was acknowledged gets a
//!    higher timestamp (real time order).
//! 4. The writes of a transaction were all applied, at one timestamp, or none was.
//! 5. An acknowledged transaction was applied, at the acknowledged timestamp; a failed one was not;
//!    one with an unknown outcome may or may not have been.
//! 6. No key that a serializable transaction has read was changed between that read and its commit.
//!    So it could have run alone at its commit timestamp, which excludes write skew, and the lost
//!    update of a key that is locked after it was read. A scan counts as a read of every key that
//!    its range could have, so this excludes phantoms too. A change at the commit timestamp itself
//!    comes after the transaction, so such changes must not form a circle.

#[cfg(test)]
mod tests;

use super::{Moment, Violation};
use bytes::Bytes;
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub key: Bytes,
    pub at: u64,
    pub value: Option<Bytes>,
    /// Whether the transaction held its own lock on the key.
    pub locked: bool,
}

/// The outcome as the client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Committed(u64),
    Failed,
    /// The outcome is undetermined, or the client has crashed.
    Unknown,
}

/// A transaction as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub start_ts: u64,
    pub is_serializable: bool,
    /// When the client requested the start timestamp.
    pub began: Moment,
    pub reads: Vec<Read>,
    /// Keys locked before the commit, with the `for_update_ts` of each lock.
    pub locked: BTreeMap<Bytes, u64>,
    /// The writes; `None` deletes.
    pub writes: BTreeMap<Bytes, Option<Bytes>>,
    /// When the client requested the commit, or [`Moment::NEVER`].
    pub committing: Moment,
    /// When the client learned the outcome, or [`Moment::NEVER`].
    pub ended: Moment,
    pub end: End,
}

/// What a committed transaction did to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Put(Bytes),
    Delete,
    /// The transaction locked the key without changing it.
    Lock,
}

/// A committed transaction at a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub start_ts: u64,
    pub change: Change,
}

/// Every version that was ever applied, by key and commit timestamp.
pub type Versions = BTreeMap<Bytes, BTreeMap<u64, Version>>;

/// The value that a read of `key` at `at` must see.
pub fn value_at<'a>(versions: &'a Versions, key: &Bytes, at: u64) -> Option<&'a Bytes> {
    let older = versions.get(key)?.range(..=at).rev();
    older.map(|(_, version)| &version.change).find(|change| **change != Change::Lock).and_then(
        |change| match change {
            Change::Put(value) => Some(value),
            Change::Delete | Change::Lock => None,
        },
    )
}

/// The positions in a violation refer to `transactions`.
pub fn check(transactions: &[Transaction], versions: &Versions) -> Result<(), Violation> {
    check_reads(transactions, versions)?;
    check_conflicts(transactions, versions)?;
    check_real_time(transactions)?;
    check_outcomes(transactions, versions)?;
    check_write_skew(transactions, versions)
}

fn format_value(value: Option<&Bytes>) -> String {
    value.map_or("nothing".to_owned(), |value| format!("{value:?}"))
}

fn check_reads(transactions: &[Transaction], versions: &Versions) -> Result<(), Violation> {
    for (index, transaction) in transactions.iter().enumerate() {
        let committed = matches!(transaction.end, End::Committed(_));
        for read in transaction.reads.iter().filter(|read| committed || !read.locked) {
            let expected = value_at(versions, &read.key, read.at);
            if expected != read.value.as_ref() {
                let what = format!(
                    "transaction {} read {} of {:?} at {}, but the value was {}",
                    transaction.start_ts,
                    format_value(read.value.as_ref()),
                    read.key,
                    read.at,
                    format_value(expected),
                );
                return Err(Violation::new(what, vec![index]));
            }
        }
    }
    Ok(())
}

/// First committer wins: at every key, each transaction started (or locked the key) after the
/// commit of the one before it.
fn check_conflicts(transactions: &[Transaction], versions: &Versions) -> Result<(), Violation> {
    let indices: BTreeMap<u64, usize> =
        transactions.iter().enumerate().map(|(index, one)| (one.start_ts, index)).collect();
    for (key, history) in versions {
        for (later, version) in history {
            let index = indices.get(&version.start_ts).copied();
            let locked = index.and_then(|index| transactions[index].locked.get(key).copied());
            let seen = locked.unwrap_or(version.start_ts).max(version.start_ts);
            let is_guarded =
                locked.is_none() && index.is_some_and(|at| transactions[at].is_serializable);
            let mut before = history.range(..later).rev();
            let rival = before.find(|(_, earlier)| !is_guarded || earlier.change != Change::Lock);
            if let Some((earlier, _)) = rival.filter(|(earlier, _)| **earlier > seen) {
                let what = format!(
                    "transaction {} changes {key:?} at {later} and overlaps with the one that \
                     committed at {earlier}",
                    version.start_ts
                );
                return Err(Violation::new(what, index.into_iter().collect()));
            }
        }
    }
    Ok(())
}

fn check_real_time(transactions: &[Transaction]) -> Result<(), Violation> {
    // The highest commit timestamp acknowledged by each moment, and its transaction.
    let mut acknowledged = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate() {
        if let End::Committed(commit_ts) = transaction.end {
            acknowledged.insert(transaction.ended, (commit_ts, index));
        }
    }
    let mut highest = (0, 0);
    for told in acknowledged.values_mut() {
        highest = highest.max(*told);
        *told = highest;
    }
    let known = |at: Moment| acknowledged.range(..at).next_back().map(|(_, told)| *told);
    for (index, transaction) in transactions.iter().enumerate() {
        let begin = (transaction.began, transaction.start_ts, "starts");
        let commit = match transaction.end {
            End::Committed(commit_ts) if !transaction.writes.is_empty() => {
                Some((transaction.committing, commit_ts, "commits"))
            }
            _ => None,
        };
        for (moment, timestamp, action) in [begin].into_iter().chain(commit) {
            let Some((before, other)) = known(moment).filter(|(before, _)| *before > timestamp)
            else {
                continue;
            };
            let what = format!(
                "transaction {} {action} at {timestamp}, after the acknowledged commit at {before}",
                transaction.start_ts
            );
            return Err(Violation::new(what, vec![index, other]));
        }
    }
    Ok(())
}

/// What was applied of one transaction, by key: the commit timestamp and the change.
type AppliedChanges<'a> = BTreeMap<&'a Bytes, (u64, &'a Change)>;

fn check_outcomes(transactions: &[Transaction], versions: &Versions) -> Result<(), Violation> {
    let mut applied: BTreeMap<u64, AppliedChanges<'_>> = BTreeMap::new();
    for (key, history) in versions {
        for (commit_ts, version) in history {
            let of_transaction = applied.entry(version.start_ts).or_default();
            if let Some((other, _)) = of_transaction.insert(key, (*commit_ts, &version.change)) {
                let start_ts = version.start_ts;
                let what = format!(
                    "transaction {start_ts} was applied twice to {key:?}: at {other}, {commit_ts}"
                );
                return Err(Violation::new(what, vec![]));
            }
        }
    }
    let nothing = AppliedChanges::new();
    for (index, transaction) in transactions.iter().enumerate() {
        let applied = applied.get(&transaction.start_ts).unwrap_or(&nothing);
        if let Some(what) = wrong_outcome(transaction, applied) {
            let what = format!("transaction {} {what}", transaction.start_ts);
            return Err(Violation::new(what, vec![index]));
        }
    }
    Ok(())
}

fn wrong_outcome(transaction: &Transaction, applied: &AppliedChanges<'_>) -> Option<String> {
    if applied.is_empty() {
        let lost = matches!(transaction.end, End::Committed(_)) && !transaction.writes.is_empty();
        return lost.then(|| "was acknowledged, but is lost".to_owned());
    }
    if transaction.end == End::Failed {
        return Some(format!("has failed, but was applied: {applied:?}"));
    }
    let commit_ts = applied.values().next().map_or(0, |(commit_ts, _)| *commit_ts);
    if applied.values().any(|(other, _)| *other != commit_ts) {
        return Some(format!("was applied at different timestamps: {applied:?}"));
    }
    if let End::Committed(acknowledged) = transaction.end
        && acknowledged != commit_ts
    {
        return Some(format!("was acknowledged at {acknowledged}, but committed at {commit_ts}"));
    }
    for (key, written) in &transaction.writes {
        let change = written.clone().map_or(Change::Delete, Change::Put);
        if applied.get(key).map(|(_, applied)| *applied) != Some(&change) {
            return Some(format!(
                "was applied in part: {change:?} of {key:?} is missing in {applied:?}"
            ));
        }
    }
    let unexpected = applied.iter().find(|(key, (_, change))| {
        **change != Change::Lock && !transaction.writes.contains_key(**key)
    });
    unexpected.map(|(key, _)| format!("has changed {key:?}, which its client did not write"))
}

fn check_write_skew(transactions: &[Transaction], versions: &Versions) -> Result<(), Violation> {
    // Each of these readers comes before the writer that shares its commit timestamp.
    let mut ties = Vec::new();
    let serializable = transactions.iter().enumerate().filter(|(_, one)| one.is_serializable);
    for (index, transaction) in serializable {
        let Some(commit_ts) = applied_at(transaction, versions) else { continue };
        let start_ts = transaction.start_ts;
        for Read { key, at, .. } in &transaction.reads {
            let Some(history) = versions.get(key) else { continue };
            for (changed_at, version) in
                history.range(at + 1..).take_while(|(ts, _)| **ts <= commit_ts)
            {
                if version.start_ts == start_ts || version.change == Change::Lock {
                    continue;
                }
                if *changed_at == commit_ts {
                    ties.push(Tie { index, reader: start_ts, writer: version.start_ts });
                } else {
                    let is_written = transaction.writes.contains_key(key);
                    let anomaly = if is_written { "lost update" } else { "write skew" };
                    let what = format!(
                        "{anomaly}: the serializable transaction {start_ts} read {key:?}, which \
                         was changed at {changed_at}, and committed at {commit_ts}"
                    );
                    return Err(Violation::new(what, vec![index]));
                }
            }
        }
    }
    check_ties(ties)
}

/// Two transactions with one commit timestamp, of which one has changed what the other has read.
struct Tie {
    /// The index of the reader.
    index: usize,
    reader: u64,
    writer: u64,
}

/// Takes away the readers that can come first, until none is left or they form a circle.
fn check_ties(mut ties: Vec<Tie>) -> Result<(), Violation> {
    loop {
        let writers = Vec::from_iter(ties.iter().map(|tie| tie.writer));
        ties.retain(|tie| writers.contains(&tie.reader));
        match ties.first() {
            None => return Ok(()),
            Some(Tie { reader, .. }) if ties.len() == writers.len() => {
                let what = format!(
                    "write skew: the serializable transaction {reader} and others with its commit \
                     timestamp have changed each other's reads"
                );
                return Err(Violation::new(what, ties.iter().map(|tie| tie.index).collect()));
            }
            Some(_) => {}
        }
    }
}

/// The timestamp at which a transaction's writes were applied, whether its client knows it or not.
fn applied_at(transaction: &Transaction, versions: &Versions) -> Option<u64> {
    let (key, _) = transaction.writes.first_key_value()?;
    let mut later = versions.get(key)?.range(transaction.start_ts + 1..);
    let (commit_ts, _) = later.find(|(_, version)| version.start_ts == transaction.start_ts)?;
    Some(*commit_ts)
}
