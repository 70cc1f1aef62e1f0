//! Helpers for transaction tests: extracting key errors, and pairs as text.
//!
//! The client wraps key errors of stores in nested lists whose type depends on the call. Only the
//! key errors matter here.

use std::collections::BTreeMap;

use tikv_client::{Error, KvPair, ProtoKeyError, TransactionClient, TransactionOptions};

/// All key errors within an error.
#[must_use]
pub fn key_errors(error: &Error) -> Vec<&ProtoKeyError> {
    match error {
        Error::KeyError(found) => vec![found],
        Error::ExtractedErrors(list) | Error::MultipleKeyErrors(list) => {
            list.iter().flat_map(key_errors).collect()
        }
        Error::PessimisticLockError { inner, .. } | Error::UndeterminedError(inner) => {
            key_errors(inner)
        }
        _ => Vec::new(),
    }
}

/// Whether a store reported a write conflict.
#[must_use]
pub fn is_conflict(error: &Error) -> bool {
    key_errors(error).iter().any(|error| error.conflict.is_some())
}

/// Whether the client gave up waiting for a lock of another transaction, before it committed
/// anything.
///
/// A lock whose primary does not exist (yet) ends a call at once: the client intends to check the
/// transaction again, but looks for the key error in the wrong kind of list.
#[must_use]
pub fn is_locked(error: &Error) -> bool {
    match error {
        Error::ResolveLockError(_) => true,
        Error::PessimisticLockError { inner, .. } => is_locked(inner),
        error => {
            let found = key_errors(error);
            found.iter().any(|error| error.locked.is_some() || error.txn_not_found.is_some())
        }
    }
}

/// Whether a store reported that a key already exists.
#[must_use]
pub fn is_already_exist(error: &Error) -> bool {
    key_errors(error).iter().any(|error| error.already_exist.is_some())
}

/// Whether a store reported a deadlock.
#[must_use]
pub fn is_deadlock(error: &Error) -> bool {
    key_errors(error).iter().any(|error| error.deadlock.is_some())
}

/// Converts pairs to text, in the same order.
///
/// # Panics
/// When a key or value is no UTF-8.
#[must_use]
pub fn rows(pairs: impl IntoIterator<Item = KvPair>) -> Vec<(String, String)> {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("ours");
    pairs.into_iter().map(|pair| (text(pair.0.into()), text(pair.1))).collect()
}

/// Converts pairs to text, by key.
#[must_use]
pub fn table(pairs: impl IntoIterator<Item = KvPair>) -> BTreeMap<String, String> {
    rows(pairs).into_iter().collect()
}

/// Writes pairs in one transaction. Returns the commit timestamp.
///
/// # Panics
/// When the transaction fails.
pub async fn write(
    client: &TransactionClient,
    options: TransactionOptions,
    rows: &[(&str, &str)],
) -> u64 {
    use tikv_client::TimestampExt as _;
    let mut txn = client.begin_with_options(options).await.expect("begin");
    for (key, value) in rows {
        txn.put((*key).to_owned(), (*value).to_owned()).await.expect("put");
    }
    txn.commit().await.expect("commit").expect("there was something to commit").version()
}

/// Reads the current value of a key.
///
/// # Panics
/// When the read fails.
pub async fn read(client: &TransactionClient, key: &str) -> Option<String> {
    let now = client.current_timestamp().await.expect("current_timestamp");
    let mut snapshot = client.snapshot(now, TransactionOptions::new_optimistic());
    let found = snapshot.get(key.to_owned()).await.expect("get");
    found.map(|value| String::from_utf8(value).expect("ours"))
}
