//! Debian's package index under one prefix, on five stores with regions of 4 MiB. It must split and
//! spread evenly, while the published raw and transactional clients read and write under that
//! prefix and a store is killed and started again. Every result is compared with a model.
//!
//! The index is that of this machine's apt lists. `make real-input` runs the test.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use flotilla_published_client::Playground;
use flotilla_published_client::txn::{is_locked, rows};
use serde_json::{Value, json};
use tikv_client::{CheckLevel, Error, RawClient, TransactionClient, TransactionOptions};

const PREFIX: &str = "debian/packages/";
const REGION_BYTES: usize = 4 << 20;
const STORES: usize = 5;
/// Largest difference between two stores. The scheduler moves no peer for a difference of less than
/// three average regions, and counts their bytes.
const LEADERS_APART_MAX: u64 = 2;
const PEERS_APART_MAX: u64 = 4;
/// Rounds that each client completes in each stage.
const ROUNDS_MIN: usize = 50;
const WAIT_MAX: Duration = Duration::from_secs(180);
/// Rows of one scan, which fit into the client's largest message.
const PAGE_ROWS: u32 = 500;
const NEIGHBOURS: u32 = 20;

type Rows = BTreeMap<String, String>;
type Page = Vec<(String, String)>;

#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
enum Stage {
    /// Every other package is loaded.
    #[default]
    Loading,
    Splitting,
    /// A store is dead, and the other packages are loaded.
    Outage,
    Spreading,
    Done,
}

/// What the clients and the thread that drives the cluster share.
#[derive(Default)]
struct Shared {
    index: Vec<(String, String)>,
    stage: Mutex<Stage>,
    /// The raw rows that were acknowledged.
    raw_rows: Mutex<Rows>,
    /// Of the raw and of the transactional client.
    rounds: [AtomicUsize; 2],
    /// Errors of the clients that the killed store does not explain.
    errors: Mutex<Vec<String>>,
}

/// Ends the clients and the waits when its thread ends, also by a panic.
struct Finish<'a>(&'a Shared);

impl Drop for Finish<'_> {
    fn drop(&mut self) {
        *self.0.stage.lock().expect("no panic under this lock") = Stage::Done;
    }
}

impl Shared {
    fn stage(&self) -> Stage {
        *self.stage.lock().expect("no panic under this lock")
    }

    fn enter(&self, stage: Stage) {
        let mut current = self.stage.lock().expect("no panic under this lock");
        if *current < stage {
            *current = stage;
        }
    }

    /// Packages in a fixed order that covers the whole index.
    fn package(&self, number: usize) -> &(String, String) {
        &self.index[number * 7_919 % self.index.len()]
    }

    /// Repeats a call until it succeeds. The client gives up after 1.5 s without a leader, does not
    /// repeat a scan on a broken connection, and may meet the locks of its own failed commit.
    async fn retry<T>(&self, mut call: impl AsyncFnMut() -> Result<T, Error>) -> T {
        let started = Instant::now();
        loop {
            let before = self.stage();
            let error = match call().await {
                Ok(result) => return result,
                Err(error) => error,
            };
            assert!(started.elapsed() < WAIT_MAX, "a call keeps failing: {error:?}");
            let is_aftermath =
                matches!(error, Error::Grpc(_) | Error::GrpcAPI(_)) || is_locked(&error);
            if self.stage() < Stage::Outage || (before > Stage::Outage && !is_aftermath) {
                self.errors.lock().expect("a lock").push(format!("{before:?}: {error:?}"));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    fn wait_for(&self, mut check: impl FnMut() -> Result<(), String>) {
        let started = Instant::now();
        while let Err(state) = check() {
            assert!(self.stage() != Stage::Done, "a client has failed");
            assert!(
                started.elapsed() < WAIT_MAX,
                "{:?}, after {WAIT_MAX:?}: {state}",
                self.stage()
            );
            std::thread::sleep(Duration::from_millis(500));
        }
        println!("{:?}: waited {:.1?}", self.stage(), started.elapsed());
    }

    fn wait_for_rounds(&self) {
        let rounds = || self.rounds.each_ref().map(|rounds| rounds.load(SeqCst));
        let before = rounds();
        self.wait_for(|| {
            let done = [0, 1].map(|client| rounds()[client] - before[client]);
            require(done.iter().all(|done| *done >= ROUNDS_MIN), format!("rounds: {done:?}"))
        });
    }
}

fn require(holds: bool, state: String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(state) }
}

/// The key and the stanza of each package, in key order.
fn package_index() -> Vec<(String, String)> {
    let dump = Command::new("apt-cache").arg("dumpavail").output().expect("apt-cache runs");
    let row = |stanza: &str| {
        let name = stanza.lines().find_map(|line| line.strip_prefix("Package: "))?;
        Some((format!("{PREFIX}{name}"), stanza.to_owned()))
    };
    let index: Rows = String::from_utf8_lossy(&dump.stdout).split("\n\n").filter_map(row).collect();
    assert!(index.len() >= 30_000, "apt lists {} packages: run `apt-get update`", index.len());
    index.into_iter().collect()
}

/// The keys under the prefix, from `start` on.
fn range_from(start: &str) -> std::ops::Range<String> {
    start.to_owned()..format!("{}0", PREFIX.trim_end_matches('/'))
}

fn rows_from(model: &Rows, start: &str, limit: u32) -> Page {
    let rows = model.range(range_from(start)).take(limit as usize);
    rows.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Compares all rows under the prefix with the model.
async fn check_all(model: &Rows, scan: impl AsyncFn(&str) -> Page) {
    let mut start = PREFIX.to_owned();
    loop {
        let page = scan(&start).await;
        assert!(page == rows_from(model, &start, PAGE_ROWS), "the rows from {start:?}");
        let Some((last, _)) = page.last() else { return };
        start = format!("{last}\0");
    }
}

async fn raw_scan(shared: &Shared, client: &RawClient, start: &str, limit: u32) -> Page {
    rows(shared.retry(async || client.scan(range_from(start), limit).await).await)
}

/// Writes a new row after that of a package, and reads both and their neighbours.
async fn use_raw(shared: &Shared, client: &RawClient) {
    for round in (0..).take_while(|_| shared.stage() != Stage::Done) {
        let stage = shared.stage();
        let (package, stanza) = shared.package(round);
        let key = format!("{package}/download-{round}");
        let value = round.to_string();
        shared.retry(async || client.put(key.clone(), value.clone()).await).await;
        let (is_loaded, expected) = {
            let mut model = shared.raw_rows.lock().expect("a lock");
            model.insert(key.clone(), value.clone());
            (model.contains_key(package), rows_from(&model, package, NEIGHBOURS))
        };
        let found = shared.retry(async || client.get(key.clone()).await).await;
        assert_eq!(found, Some(value.into_bytes()), "{key}");
        match shared.retry(async || client.get(package.clone()).await).await {
            Some(found) => assert!(found == stanza.as_bytes(), "{package} has a wrong value"),
            None => assert!(!is_loaded, "{package} is missing"),
        }
        // During a load, a scan also returns rows that the model does not have yet.
        let is_right = raw_scan(shared, client, package, NEIGHBOURS).await == expected;
        let is_exact = matches!(stage, Stage::Splitting | Stage::Spreading);
        assert!(is_right || !is_exact || shared.stage() != stage, "the raw scan from {package}");
        shared.rounds[0].fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn options() -> TransactionOptions {
    TransactionOptions::new_optimistic().drop_check(CheckLevel::None)
}

async fn txn_scan(shared: &Shared, client: &TransactionClient, start: &str, limit: u32) -> Page {
    let scan = async || {
        let mut snapshot = client.snapshot(client.current_timestamp().await?, options());
        Ok(rows(snapshot.scan(range_from(start), limit).await?))
    };
    shared.retry(scan).await
}

/// Writes three packages that are far apart in one transaction, and scans from each. The keys are
/// those of the raw rows. Returns the rows that were committed.
async fn use_transactions(shared: &Shared, client: &TransactionClient) -> Rows {
    let mut model = Rows::new();
    for round in (0..).take_while(|_| shared.stage() != Stage::Done) {
        // The second and the third package are overwritten.
        let keys = [round, round / 2, round / 5].map(|number| &shared.package(number).0);
        let value = format!("installed in round {round}");
        let write = async || {
            let mut txn = client.begin_with_options(options()).await?;
            for key in keys {
                txn.put(key.clone(), value.clone()).await?;
            }
            let outcome = txn.commit().await;
            // The client cannot resolve a lock whose primary was never written. A rollback is
            // safe even after a commit, because all three keys are written again.
            for _ in 0..5 {
                if outcome.is_ok() || txn.rollback().await.is_ok() {
                    break;
                }
            }
            outcome
        };
        shared.retry(write).await;
        model.extend(keys.map(|key| (key.clone(), value.clone())));
        for key in keys {
            let found = txn_scan(shared, client, key, NEIGHBOURS).await;
            assert_eq!(found, rows_from(&model, key, NEIGHBOURS), "the scan from {key}");
        }
        shared.rounds[1].fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    model
}

/// Loads every other package, from the one with the index `first`.
fn load_half(playground: &Playground, shared: &Shared, first: usize) {
    let half = || shared.index.iter().skip(first).step_by(2);
    let line =
        |(key, value): &(String, String)| json!({ "key": key, "value": value }).to_string() + "\n";
    let file = playground.dir().join("packages.jsonl");
    std::fs::write(&file, half().map(line).collect::<String>()).expect("the file is written");
    assert!(playground.run(&["load", file.to_str().expect("text")]), "the load fails");
    shared.raw_rows.lock().expect("a lock").extend(half().cloned());
}

/// Fails unless there are enough regions for this share of the index.
fn check_split(playground: &Playground, shared: &Shared, divisor: usize) -> Result<(), String> {
    let bytes: usize = shared.index.iter().map(|(key, value)| key.len() + value.len()).sum();
    // The last region of a cluster is above all keys.
    let found = playground.regions().len() - 1;
    let needed = (bytes / divisor).div_ceil(REGION_BYTES);
    require(found >= needed, format!("{found} regions, but the data need {needed}"))
}

/// Fails unless the stores have about the same number of leaders, and of peers.
fn check_spread(playground: &Playground) -> Result<String, String> {
    let stores = playground.json(&["store", "ls"]);
    let [leaders, peers] = ["leaders", "regions"].map(|name| {
        let count = |store: &Value| store[name].as_str().and_then(|text| text.parse().ok());
        stores.as_array().expect("a list").iter().filter_map(count).collect::<Vec<u64>>()
    });
    let within = |counts: &[u64], apart: u64| {
        counts.len() == STORES && counts.iter().all(|a| counts.iter().all(|b| *a <= b + apart))
    };
    let is_settled = playground.run(&["status"]) && playground.json(&["op", "ls"]) == json!([]);
    let is_even = within(&leaders, LEADERS_APART_MAX) && within(&peers, PEERS_APART_MAX);
    let state = format!("leaders {leaders:?}, peers {peers:?}, settled: {is_settled}");
    require(is_even && is_settled, state.clone()).map(|()| state)
}

fn drive_cluster(playground: &Playground, shared: &Shared) {
    load_half(playground, shared, 0);
    shared.enter(Stage::Splitting);
    shared.wait_for(|| check_split(playground, shared, 2));
    shared.wait_for_rounds();

    let store = playground.store_name(playground.leading_store_pid());
    shared.enter(Stage::Outage);
    assert!(playground.run(&["playground", "kill", &store]), "{store} is not killed");
    load_half(playground, shared, 1);
    shared.wait_for_rounds();
    assert!(playground.run(&["playground", "start", &store]), "{store} does not start");

    shared.enter(Stage::Spreading);
    shared.wait_for(|| check_split(playground, shared, 1));
    shared.wait_for_rounds();
    shared.wait_for(|| check_spread(playground).map(|state| println!("{state}")));
}

#[test]
fn the_package_index_splits_and_spreads_under_both_clients_and_a_killed_store() {
    let shared = &Shared { index: package_index(), ..Shared::default() };
    let size = format!("{}MiB", REGION_BYTES >> 20);
    let playground = &Playground::start_with(STORES, &["--region-max-size", &size]);
    let clients = async {
        let _finish = Finish(shared);
        let raw = RawClient::new(playground.endpoints()).await.expect("it connects");
        let txn = TransactionClient::new(playground.endpoints()).await.expect("it connects");
        let ((), txn_rows) = tokio::join!(use_raw(shared, &raw), use_transactions(shared, &txn));
        (raw, txn, txn_rows)
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (raw, txn, txn_rows) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let _finish = Finish(shared);
            drive_cluster(playground, shared);
        });
        runtime.block_on(clients)
    });

    let raw_rows = shared.raw_rows.lock().expect("a lock").clone();
    runtime.block_on(async {
        check_all(&raw_rows, async |start| raw_scan(shared, &raw, start, PAGE_ROWS).await).await;
        check_all(&txn_rows, async |start| txn_scan(shared, &txn, start, PAGE_ROWS).await).await;
    });
    let packages = shared.index.len();
    let regions = playground.regions().len();
    let raw_count = raw_rows.len();
    let txn_count = txn_rows.len();
    println!("{packages} packages in {regions} regions");
    println!("{raw_count} raw and {txn_count} transactional rows are right");
    assert_eq!(*shared.errors.lock().expect("a lock"), Vec::<String>::new());
}
