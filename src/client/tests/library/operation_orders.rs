//! Runs every short sequence of operations on one key in a transaction, and compares the results
//! and the committed value with a model.

use bytes::Bytes;
use client::{Error, Mode, Settings, Transaction, TxnOptions};
use futures::StreamExt;

use crate::grpc_cluster::GrpcCluster;

/// Longest sequence.
const OPERATIONS_MAX: usize = 4;

/// Transactions that run at the same time.
const CONCURRENCY: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Get,
    Insert,
    Put,
    Delete,
    Lock,
}

const OPERATIONS: [Operation; 5] =
    [Operation::Get, Operation::Insert, Operation::Put, Operation::Delete, Operation::Lock];

/// A transaction on one key.
#[derive(Clone, Debug)]
struct Case {
    mode: Mode,
    key: Bytes,
    /// The value before the transaction.
    stored: Option<Bytes>,
    operations: Vec<Operation>,
}

/// What a transaction has done to its key.
#[derive(Default)]
struct Model {
    /// The written value; `Some(None)` if the key was removed.
    written: Option<Option<Bytes>>,
    /// The commit has to check that the key did not exist.
    must_not_exist: bool,
}

impl Model {
    fn visible(&self, case: &Case) -> Option<Bytes> {
        self.written.clone().unwrap_or(case.stored.clone())
    }

    /// Whether an insert succeeds. A pessimistic one checks the stored value at once, an optimistic
    /// one at the commit.
    fn insert(&mut self, case: &Case, value: Bytes) -> bool {
        let exists = match case.mode {
            Mode::Pessimistic => self.visible(case).is_some(),
            _ => matches!(self.written, Some(Some(_))),
        };
        if !exists {
            self.must_not_exist |= self.written.is_none();
            self.written = Some(Some(value));
        }
        !exists
    }
}

fn sequences() -> Vec<Vec<Operation>> {
    let mut all: Vec<Vec<Operation>> = vec![Vec::new()];
    let mut begin = 0;
    for _ in 0..OPERATIONS_MAX {
        let end = all.len();
        for at in begin..end {
            for operation in OPERATIONS {
                let longer = all[at].iter().copied().chain([operation]).collect();
                all.push(longer);
            }
        }
        begin = end;
    }
    all
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for mode in [Mode::Serializable, Mode::SnapshotIsolation, Mode::Pessimistic] {
        for stored in [None, Some(Bytes::from("stored"))] {
            for operations in sequences() {
                let key = Bytes::from(format!("{:05}", cases.len()));
                cases.push(Case { mode, key, stored: stored.clone(), operations });
            }
        }
    }
    cases
}

/// Runs the operations, and compares what they return with the model.
async fn run_operations(case: &Case, txn: &mut Transaction) -> Model {
    let mut model = Model::default();
    for (at, operation) in case.operations.iter().enumerate() {
        let key = case.key.clone();
        let value = Bytes::from(format!("written {at}"));
        match operation {
            Operation::Get => assert_eq!(txn.get(key).await, Ok(model.visible(case)), "{case:?}"),
            Operation::Put => {
                txn.put(key, value.clone()).await.expect("a put succeeds");
                model.written = Some(Some(value));
            }
            Operation::Delete => {
                txn.delete(key).await.expect("a delete succeeds");
                model.written = Some(None);
            }
            Operation::Lock => txn.lock_keys(vec![key]).await.expect("nobody else locks the key"),
            Operation::Insert => {
                let expected = match model.insert(case, value.clone()) {
                    true => Ok(()),
                    false => Err(Error::AlreadyExists { key: key.clone() }),
                };
                assert_eq!(txn.insert(key, value).await, expected, "{case:?}");
            }
        }
    }
    model
}

/// Returns the value that the key must have afterwards.
async fn run(case: &Case, client: &client::Client) -> Option<Bytes> {
    let options = TxnOptions { mode: case.mode, ..TxnOptions::default() };
    // A serializable rival may come after a lock, because its commit validates all its reads.
    let mut other = client.begin(TxnOptions::snapshot_isolation()).await.expect("it begins");
    let mut txn = client.begin(options).await.expect("it begins");
    let model = run_operations(case, &mut txn).await;
    let outcome = txn.commit().await;
    if model.must_not_exist && case.stored.is_some() {
        assert_eq!(outcome, Err(Error::AlreadyExists { key: case.key.clone() }), "{case:?}");
        return case.stored.clone();
    }
    outcome.unwrap_or_else(|error| panic!("{case:?}: {error}"));
    let value = model.visible(case);
    if case.mode != Mode::Pessimistic && case.operations.contains(&Operation::Lock) {
        other.put(case.key.clone(), "other").await.expect("a put succeeds");
        let outcome = other.commit().await;
        assert!(matches!(outcome, Err(Error::Conflict(_))), "{case:?}: not locked, {outcome:?}");
    }
    value
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_operations_on_a_key_take_effect_in_order() {
    let client = GrpcCluster::start().await.client(Settings::default()).await;
    let cases = cases();
    let mut setup = client.begin(TxnOptions::optimistic()).await.expect("it begins");
    for case in &cases {
        if let Some(value) = &case.stored {
            setup.put(case.key.clone(), value.clone()).await.expect("a put succeeds");
        }
    }
    setup.commit().await.expect("nobody else writes");
    let values = futures::stream::iter(&cases).map(|case| run(case, &client));
    let expected: Vec<Option<Bytes>> = values.buffered(CONCURRENCY).collect().await;
    let end = client.snapshot(client.timestamp().await.expect("it answers"));
    let keys = cases.iter().map(|case| case.key.clone()).collect();
    let pairs = end.batch_get(keys).await.expect("all transactions have ended");
    let found: std::collections::BTreeMap<Bytes, Bytes> = pairs.into_iter().collect();
    for (case, expected) in cases.iter().zip(expected) {
        assert_eq!(found.get(&case.key), expected.as_ref(), "{case:?}");
    }
}
