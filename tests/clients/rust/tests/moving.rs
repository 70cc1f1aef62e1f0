//! The published client's raw client over many regions that split, merge, move and change leaders
//! meanwhile. Every result is compared with a model.
//!
//! Each worker has its own part of the key space, so the expected result of every call is known.
//! Two things that this client cannot do over several regions are left out: reverse scans (they
//! stay within one region here), and scans up to the end of the key space (the last region has no
//! keys and does not change).
//!
//! `FLOTILLA_PUBLISHED_SECONDS` sets how long it runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flotilla_published_client::{Playground, boundary};
use tikv_client::{KvPair, RawClient};

const WORKERS: usize = 4;
const GROUPS: u32 = 200;
const REGIONS_MIN: usize = 50;
const SECONDS: u64 = 30;
/// Calls of each worker, without which the test shows little. A slow machine gets more time for
/// them, and for every kind of region change.
const CALLS_MIN: u64 = 125;

/// The keys of half of the workers have a long common prefix.
fn has_prefix(worker: usize) -> bool {
    worker % 2 == 1
}

/// The start of the keys of a group, which are always in one region.
fn group_start(worker: usize, group: u32) -> String {
    format!("w{worker}{}{group:06}", if has_prefix(worker) { "/customers/" } else { "" })
}

fn key(worker: usize, group: u32, n: u32) -> String {
    format!("{}/{n}", group_start(worker, group))
}

/// A boundary beside a group: an encoding, if there is one.
fn cut(worker: usize, group: u32) -> String {
    let start = group_start(worker, group);
    if has_prefix(worker) { start } else { boundary(&start) }
}

/// The next random number (splitmix64).
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut bits = *state;
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

fn below(state: &mut u64, n: u32) -> u32 {
    u32::try_from(next_random(state) % u64::from(n)).expect("it is below a small number")
}

type Model = BTreeMap<String, String>;

fn plain(pairs: Vec<KvPair>) -> Vec<(String, String)> {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("ours");
    pairs.into_iter().map(|p| (text(p.0.into()), text(p.1))).collect()
}

fn owned<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<(String, String)> {
    pairs.map(|(k, v)| (k.clone(), v.clone())).collect()
}

/// The results of a worker.
#[derive(Debug, Default)]
struct Results {
    calls: u64,
    /// Errors that remained after the client's own retries, by call.
    errors: Vec<String>,
}

struct Worker {
    number: usize,
    client: RawClient,
    seed: u64,
    model: Model,
    results: Results,
}

impl Worker {
    fn key(&mut self) -> String {
        let group = below(&mut self.seed, GROUPS);
        let n = below(&mut self.seed, 3);
        key(self.number, group, n)
    }

    fn value(&mut self) -> String {
        format!("{:x}", next_random(&mut self.seed)).repeat(4)
    }

    /// A random range of the worker's keys, over at most `groups` groups.
    fn span(&mut self, groups: u32) -> (String, String) {
        let start = below(&mut self.seed, GROUPS);
        let end = start + below(&mut self.seed, groups) + 1;
        (key(self.number, start, 0), group_start(self.number, end))
    }

    /// Records an error. A failed read is not repeated; a failed write is, until it is
    /// acknowledged.
    fn failed(&mut self, call: &str, error: &tikv_client::Error) {
        self.results.errors.push(format!("{call}: {error}"));
    }

    async fn turn(&mut self) {
        self.results.calls += 1;
        match below(&mut self.seed, 16) {
            0..=2 => self.get().await,
            3..=6 => self.put().await,
            7 => self.delete().await,
            8 | 9 => self.batch_put().await,
            10 => self.batch_get().await,
            11 => self.batch_delete().await,
            12 => self.delete_range().await,
            13 => self.scan().await,
            14 => self.batch_scan().await,
            _ => self.scan_reverse().await,
        }
    }

    async fn get(&mut self) {
        let key = self.key();
        match self.client.get(key.clone()).await {
            Ok(found) => {
                let want = self.model.get(&key).map(|value| value.clone().into_bytes());
                assert_eq!(found, want, "get {key}");
            }
            Err(error) => self.failed("get", &error),
        }
    }

    async fn put(&mut self) {
        let key = self.key();
        let value = self.value();
        while let Err(error) = self.client.put(key.clone(), value.clone()).await {
            self.failed("put", &error);
        }
        self.model.insert(key, value);
    }

    async fn delete(&mut self) {
        let key = self.key();
        while let Err(error) = self.client.delete(key.clone()).await {
            self.failed("delete", &error);
        }
        self.model.remove(&key);
    }

    async fn batch_put(&mut self) {
        let count = below(&mut self.seed, 60) + 1;
        let pairs: Model = (0..count).map(|_| (self.key(), self.value())).collect();
        while let Err(error) = self.client.batch_put(pairs.clone()).await {
            self.failed("batch_put", &error);
        }
        self.model.extend(pairs);
    }

    async fn batch_get(&mut self) {
        let keys: Vec<String> = (0..40).map(|_| self.key()).collect();
        match self.client.batch_get(keys.clone()).await {
            Ok(found) => {
                let found: Model = plain(found).into_iter().collect();
                let known = |key: &String| Some((key.clone(), self.model.get(key)?.clone()));
                let want: Model = keys.iter().filter_map(known).collect();
                assert_eq!(found, want, "batch_get");
            }
            Err(error) => self.failed("batch_get", &error),
        }
    }

    async fn batch_delete(&mut self) {
        let keys: Vec<String> = (0..20).map(|_| self.key()).collect();
        while let Err(error) = self.client.batch_delete(keys.clone()).await {
            self.failed("batch_delete", &error);
        }
        keys.iter().for_each(|key| drop(self.model.remove(key)));
    }

    async fn delete_range(&mut self) {
        let (start, end) = self.span(20);
        while let Err(error) = self.client.delete_range(start.clone()..end.clone()).await {
            self.failed("delete_range", &error);
        }
        self.model.retain(|key, _| *key < start || *key >= end);
    }

    async fn scan(&mut self) {
        let (start, end) = self.span(80);
        match self.client.scan(start.clone()..end.clone(), 10_240).await {
            Ok(found) => {
                let want = owned(self.model.range(start.clone()..end.clone()));
                assert_eq!(plain(found), want, "scan {start}..{end}");
            }
            Err(error) => self.failed("scan", &error),
        }
        let (start, end) = self.span(80);
        match self.client.scan_keys(start.clone()..end.clone(), 7).await {
            Ok(found) => {
                let found: Vec<Vec<u8>> = found.into_iter().map(Into::into).collect();
                let want = self.model.range(start.clone()..end.clone()).take(7);
                let want: Vec<Vec<u8>> = want.map(|(k, _)| k.clone().into_bytes()).collect();
                assert_eq!(found, want, "scan_keys {start}..{end}");
            }
            Err(error) => self.failed("scan_keys", &error),
        }
    }

    async fn batch_scan(&mut self) {
        let (start, end) = self.span(30);
        let ranges = vec![start.clone()..end.clone()];
        match self.client.batch_scan(ranges, 10_240).await {
            Ok(found) => {
                let want = owned(self.model.range(start.clone()..end.clone()));
                assert_eq!(plain(found), want, "batch_scan {start}..{end}");
            }
            Err(error) => self.failed("batch_scan", &error),
        }
    }

    /// Within one group, which is always in one region.
    async fn scan_reverse(&mut self) {
        let group = below(&mut self.seed, GROUPS);
        let start = key(self.number, group, 0);
        let end = key(self.number, group, 9);
        match self.client.scan_reverse(start.clone()..end.clone(), 100).await {
            Ok(found) => {
                let want = owned(self.model.range(start.clone()..end.clone()).rev());
                assert_eq!(plain(found), want, "scan_reverse {start}..{end}");
            }
            Err(error) => self.failed("scan_reverse", &error),
        }
    }
}

async fn work(
    number: usize,
    client: RawClient,
    until: Instant,
    has_changed: Arc<AtomicBool>,
) -> Results {
    let model = Model::new();
    let results = Results::default();
    let mut worker = Worker { number, client, seed: number as u64 + 1, model, results };
    while Instant::now() < until
        || !has_changed.load(Ordering::Relaxed)
        || worker.results.calls < CALLS_MIN
    {
        worker.turn().await;
    }
    worker.results
}

/// All boundaries between groups.
fn boundaries() -> Vec<String> {
    let inner = (0..WORKERS).flat_map(|w| (0..GROUPS).step_by(14).map(move |g| cut(w, g)));
    inner.chain([boundary("zzzzzzzz")]).collect()
}

/// Requests random region changes until `stop` is set, and sets `has_changed` after one of each
/// kind. Returns how many the scheduler accepted, by kind.
fn change_regions(
    playground: &Playground,
    stop: &AtomicBool,
    has_changed: &AtomicBool,
) -> [u32; 4] {
    let mut seed = 99;
    let mut agreed = [0; 4];
    while !stop.load(Ordering::Relaxed) {
        let regions = playground.regions();
        // The last region, above all keys, is not changed.
        let at = below(&mut seed, u32::try_from(regions.len() - 1).expect("few")) as usize;
        let region = &regions[at];
        let from = region.stores[below(&mut seed, 3) as usize].clone();
        let stores = regions.iter().flat_map(|region| &region.stores);
        let elsewhere = stores.cloned().find(|store| !region.stores.contains(store));
        let few = regions.len() <= REGIONS_MIN + 4;
        let (kind, done) = match below(&mut seed, 8) {
            0 | 1 if few => {
                let cut = cut(below(&mut seed, 4) as usize, below(&mut seed, GROUPS));
                (0, playground.run(&["region", "split", "--at", &cut, "--no-wait"]))
            }
            0..=3 if at + 2 < regions.len() && !few => {
                let target = &regions[at + 1].id;
                (1, playground.run(&["region", "merge", &region.id, target, "--no-wait"]))
            }
            4 | 5 if elsewhere.is_some() => {
                let to = elsewhere.expect("just looked at");
                let args =
                    ["region", "move", &region.id, "--from", &from, "--to", &to, "--no-wait"];
                (2, playground.run(&args))
            }
            _ => {
                (3, playground.run(&["region", "transfer-leader", &region.id, &from, "--no-wait"]))
            }
        };
        agreed[kind] += u32::from(done);
        has_changed.store(agreed.iter().all(|count| *count > 0), Ordering::Relaxed);
    }
    agreed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_result_is_right_while_regions_split_merge_and_move() {
    let playground = Arc::new(Playground::start_with(5, &[]));
    let mut split = vec!["region".to_owned(), "split".to_owned()];
    split.extend(boundaries().into_iter().flat_map(|cut| ["--at".to_owned(), cut]));
    let split: Vec<&str> = split.iter().map(String::as_str).collect();
    assert!(playground.run(&split), "the first splits");
    let started = Instant::now();
    while playground.regions().len() < REGIONS_MIN {
        assert!(started.elapsed() < Duration::from_secs(180), "{:?}", playground.regions().len());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let seconds = std::env::var("FLOTILLA_PUBLISHED_SECONDS").ok();
    let seconds = seconds.and_then(|text| text.parse().ok()).unwrap_or(SECONDS);
    let until = Instant::now() + Duration::from_secs(seconds);
    let client = RawClient::new(playground.endpoints()).await.expect("the client connects");
    let stop = Arc::new(AtomicBool::new(false));
    let has_changed = Arc::new(AtomicBool::new(false));
    let worker = |n| tokio::spawn(work(n, client.clone(), until, has_changed.clone()));
    let workers: Vec<_> = (0..WORKERS).map(worker).collect();
    let changer = {
        let playground = Arc::clone(&playground);
        let stop = Arc::clone(&stop);
        std::thread::spawn(move || change_regions(&playground, &stop, &has_changed))
    };
    let mut total = Results::default();
    for worker in workers {
        let results = worker.await.expect("all results were right");
        total.calls += results.calls;
        total.errors.extend(results.errors);
    }
    stop.store(true, Ordering::Relaxed);
    let agreed = changer.join().expect("the changer ends");
    let regions = playground.regions().len();
    println!(
        "{} calls over {regions} regions, {} errors; splits, merges, moves, transfers: {agreed:?}",
        total.calls,
        total.errors.len()
    );
    assert!(regions >= REGIONS_MIN - 10, "{regions} regions are left");
    assert!(total.errors.is_empty(), "{:#?}", total.errors);
}
