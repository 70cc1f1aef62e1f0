//! Runs a client for raw keys against a simulated cluster whose regions split, merge and
//! move. Every caller must see exactly what it would see with a single map.
//!
//! Several callers share one client. Each has its own key prefix, so the expected result of each
//! request is known from a model. The regions do not follow the prefixes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::core::Reply;
use client::{Client, Error, Pair, RawWrite, Result, ScanOptions, Settings};
use futures::future::join_all;

use crate::cluster::network::Reachable;
use crate::cluster::{Cluster, Faults, raw, seeds};
use crate::test_network::Network;

const CALLERS: u8 = 4;
const KEYS: u8 = 24;
const CALLS: usize = 60;

fn key(caller: u8, n: u64) -> Bytes {
    Bytes::from(vec![b'a' + caller, b'0' + n as u8])
}

/// Number of calls by outcome.
#[derive(Debug, Default)]
struct Counts {
    answered: u32,
    undetermined: u32,
    failed: u32,
}

struct Caller<'a> {
    client: &'a Client,
    cluster: &'a RefCell<Cluster>,
    counts: &'a RefCell<Counts>,
    prefix: u8,
    model: BTreeMap<Bytes, Bytes>,
    /// Keys with a write whose outcome is unknown. They are not compared any more.
    uncertain: BTreeSet<Bytes>,
}

impl Caller<'_> {
    fn below(&self, limit: u64) -> u64 {
        self.cluster.borrow_mut().below(limit)
    }

    fn any_key(&self) -> Bytes {
        key(self.prefix, self.below(u64::from(KEYS)))
    }

    async fn run(mut self) -> Self {
        for _ in 0..CALLS {
            let outcome = self.any_call().await;
            let mut counts = self.counts.borrow_mut();
            match outcome {
                Ok(()) => counts.answered += 1,
                Err(Error::Undetermined(_)) => counts.undetermined += 1,
                Err(error) if error.is_retryable() => counts.failed += 1,
                Err(error) => panic!("{error}"),
            }
        }
        self
    }

    async fn any_call(&mut self) -> Result<()> {
        let value = Bytes::from(self.below(1_000_000).to_string());
        let count = self.below(12) + 1;
        let key = self.any_key();
        let keys = BTreeSet::from_iter((0..count).map(|_| self.any_key()));
        let mut span = [self.any_key(), self.any_key()];
        span.sort();
        let [start, end] = span;
        let writes = match self.below(10) {
            0 => {
                let found = self.client.get(key.clone()).await?;
                assert!(self.uncertain.contains(&key) || found.as_ref() == self.model.get(&key));
                return Ok(());
            }
            1 => {
                // The expected value is correct in most cases.
                let expected = self.model.get(&key).cloned().filter(|_| self.below(3) > 0);
                vec![RawWrite::CompareAndSwap { key, expected, value, ttl_seconds: 0 }]
            }
            2 | 3 => vec![RawWrite::Append { key, suffix: "x".into() }],
            4 => vec![RawWrite::Put { key, value }],
            5 | 6 if self.below(4) == 0 => {
                keys.into_iter().map(|key| RawWrite::Delete { key }).collect()
            }
            5 | 6 => {
                keys.into_iter().map(|key| RawWrite::Put { key, value: value.clone() }).collect()
            }
            7 if start < end => vec![RawWrite::DeleteRange { start, end }],
            8 => {
                let found = self.client.batch_get(keys.iter().cloned().collect()).await?;
                let wanted = self.model.clone().into_iter().filter(|(key, _)| keys.contains(key));
                assert_eq!(self.certain(found), self.certain(wanted));
                return Ok(());
            }
            _ => {
                let limit = (self.below(2) == 0).then_some(count);
                let reverse = self.below(2) == 0;
                return self
                    .scan(ScanOptions { start, end, limit, reverse, keys_only: false })
                    .await;
            }
        };
        self.write(writes).await
    }

    fn certain(&self, pairs: impl IntoIterator<Item = Pair>) -> Vec<Pair> {
        pairs.into_iter().filter(|(key, _)| !self.uncertain.contains(key)).collect()
    }

    async fn scan(&self, options: ScanOptions) -> Result<()> {
        let most = options.limit.map_or(usize::MAX, |limit| limit as usize);
        let wanted = raw::range(&self.model, &options.start, &options.end, options.reverse, most);
        let mut wanted = self.certain(wanted);
        let mut seen = self.certain(self.client.scan(options).collect().await?);
        // Uncertain keys may or may not count towards the limit.
        if !self.uncertain.is_empty() {
            seen.truncate(wanted.len());
            wanted.truncate(seen.len());
        }
        assert_eq!(seen, wanted);
        Ok(())
    }

    /// After a definite failure nothing was applied.
    async fn write(&mut self, writes: Vec<RawWrite>) -> Result<()> {
        let client = self.client;
        let outcome = match writes[0].clone() {
            RawWrite::CompareAndSwap { key, expected, value, .. } => {
                let swap = client.compare_and_swap(key, expected, value, 0).await;
                swap.map(|(swapped, previous)| Reply::Swapped { swapped, previous })
            }
            RawWrite::Append { key, suffix } => client
                .append(key, suffix)
                .await
                .map(|length_bytes| Reply::Appended { length_bytes }),
            _ => client.write(writes.clone()).await.map(|()| Reply::Written),
        };
        if let Err(Error::Undetermined(_)) = outcome {
            let all = (0..u64::from(KEYS)).map(|number| key(self.prefix, number));
            let touches = |write: &RawWrite, key: &Bytes| match write {
                RawWrite::DeleteRange { start, end } => key >= start && key < end,
                other => other.key() == key,
            };
            self.uncertain.extend(all.filter(|key| writes.iter().any(|write| touches(write, key))));
        }
        let reply = outcome?;
        let expected = raw::write(&mut self.model, &writes);
        assert!(self.uncertain.contains(writes[0].key()) || reply == expected, "{writes:?}");
        Ok(())
    }
}

fn run(seed: u64, faults: Faults) -> (Counts, [u32; 4]) {
    let boundaries = (0..CALLERS)
        .flat_map(|caller| (0..u64::from(KEYS)).step_by(2).map(move |n| key(caller, n)));
    let cluster = &RefCell::new(Cluster::new(seed, faults, boundaries.collect()));
    let counts = &RefCell::default();
    let network = Network::default();
    let (client, _) = &network.client(Settings::default(), seed);
    let callers = (0..CALLERS).map(|prefix| {
        let (model, uncertain) = Default::default();
        Caller { client, cluster, counts, prefix, model, uncertain }.run()
    });
    let mut servers = Reachable { cluster, latency_us: 1..1_000 };
    for caller in network.run(&mut servers, join_all(callers)) {
        let all = cluster.borrow().data.clone();
        let applied = all.into_iter().filter(|(key, _)| key[0] == b'a' + caller.prefix);
        let expected = caller.certain(caller.model.clone());
        assert_eq!(caller.certain(applied), expected, "seed {seed}: the final data differs");
    }
    (counts.take(), cluster.borrow().changes)
}

fn all(seeds: std::ops::Range<u64>, faults: Faults) -> Counts {
    let mut total = Counts::default();
    let mut changes = [0; 4];
    for seed in seeds.clone() {
        let (counts, changed) = run(seed, faults);
        total.answered += counts.answered;
        total.undetermined += counts.undetermined;
        total.failed += counts.failed;
        changes = std::array::from_fn(|n| changes[n] + changed[n]);
    }
    let runs = u32::try_from(seeds.count()).expect("few");
    assert!(changes.iter().all(|count| *count > 5 * runs), "too few changes: {changes:?}");
    total
}

#[test]
fn no_outcome_is_unknown_while_no_message_is_lost() {
    let faults = Faults { reshape: 250, loss: 0, refusal: 50, sessions_max: 1_000 };
    let total = all(seeds(150), faults);
    assert_eq!((total.undetermined, total.failed), (0, 0), "{total:?}");
}

#[test]
fn results_are_exact_when_messages_get_lost() {
    let faults = Faults { reshape: 175, loss: 100, refusal: 50, sessions_max: 1_000 };
    let total = all(seeds(150), faults);
    assert!(total.undetermined * 50 < total.answered, "too many unknown outcomes: {total:?}");
    assert!(total.undetermined > 0, "no outcome was ever unknown: {total:?}");
}

#[test]
fn results_are_exact_when_regions_forget_sessions() {
    let faults = Faults { reshape: 180, loss: 100, refusal: 50, sessions_max: 3 };
    let total = all(seeds(150), faults);
    assert!(total.answered > 20 * total.undetermined, "{total:?}");
}
