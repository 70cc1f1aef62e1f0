//! Runs the client core for raw keys against a simulated cluster whose regions split, merge and
//! move. Every caller must see exactly what it would see with a single map.
//!
//! Several callers share one core. Each has its own key prefix, so the expected result of each
//! request is known from a model. The regions do not follow the prefixes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use client::Error;
use client::core::batch::{self, Batch, PartOutput};
use client::core::scan::{self, Missing, Scan};
use client::core::{Core, Instant, Page, Pair, RawWrite, Reply, Request, RouteKey, Settings};

use crate::cluster::driver::RunningCall;
use crate::cluster::{Cluster, Faults, raw, seeds};

const CALLERS: u8 = 4;
const KEYS: u8 = 24;
const CALLS: usize = 60;

fn key(caller: u8, n: u64) -> Bytes {
    Bytes::from(vec![b'a' + caller, b'0' + n as u8])
}

/// The current operation of a caller.
#[expect(clippy::large_enum_variant, reason = "there are four of them")]
enum Operation {
    None,
    One(RunningCall),
    Batch {
        batch: Batch,
        calls: Vec<RunningCall>,
        write: Vec<RawWrite>,
        keys: Vec<Bytes>,
    },
    Scan {
        scan: Scan,
        page: Option<Page>,
        call: Option<RunningCall>,
        seen: Vec<Pair>,
        wanted: Vec<Pair>,
    },
}

struct Caller {
    prefix: u8,
    operation: Operation,
    left: usize,
    model: BTreeMap<Bytes, Bytes>,
    /// Keys with a write whose outcome is unknown.
    uncertain: BTreeSet<Bytes>,
}

/// Number of calls by outcome.
#[derive(Debug, Default)]
struct Counts {
    answered: u32,
    undetermined: u32,
    failed: u32,
}

struct Run {
    cluster: Cluster,
    core: Core,
    now: Instant,
    counts: Counts,
}

impl Run {
    fn start(&self, request: Arc<Request>) -> RunningCall {
        RunningCall::new(
            request,
            &self.core.settings,
            self.now,
            self.now + self.core.settings.budget,
        )
    }

    /// Runs one step of a call. Returns its outcome if it has ended.
    fn advance(&mut self, call: &mut RunningCall) -> Option<Result<PartOutput, Error>> {
        call.step(&mut self.cluster, &mut self.core, &mut self.now)
    }

    fn begin(&mut self, caller: &Caller) -> Operation {
        let prefix = caller.prefix;
        let some = |cluster: &mut Cluster| key(prefix, cluster.below(u64::from(KEYS)));
        let value = Bytes::from(format!("{}", self.cluster.below(1_000_000)));
        let put = |key| RawWrite::Put { key, value: value.clone() };
        let count = self.cluster.below(12) + 1;
        let any = some(&mut self.cluster);
        let mut span = [some(&mut self.cluster), some(&mut self.cluster)];
        span.sort();
        let [start, end] = span;
        match self.cluster.below(10) {
            0 => Operation::One(self.start(Arc::new(Request::Get { key: any }))),
            1 => {
                // The expected value is correct in most cases.
                let known = caller.model.get(&any).cloned();
                let expected = if self.cluster.below(3) == 0 { None } else { known };
                let swap = RawWrite::CompareAndSwap { key: any, expected, value, ttl_seconds: 0 };
                Operation::One(self.start(Arc::new(Request::Write(vec![swap]))))
            }
            2 | 3 => {
                let append = RawWrite::Append { key: any, suffix: "x".into() };
                Operation::One(self.start(Arc::new(Request::Write(vec![append]))))
            }
            4 => Operation::One(self.start(Arc::new(Request::Write(vec![put(any)])))),
            5 | 6 => {
                let keys: BTreeSet<Bytes> = (0..count).map(|_| some(&mut self.cluster)).collect();
                let delete = self.cluster.below(4) == 0;
                let write = keys.into_iter().map(|key| match delete {
                    true => RawWrite::Delete { key },
                    false => put(key),
                });
                self.begin_batch(write.collect(), Vec::new())
            }
            7 if start < end => {
                self.begin_batch(vec![RawWrite::DeleteRange { start, end }], Vec::new())
            }
            8 => {
                let keys: BTreeSet<Bytes> = (0..count).map(|_| some(&mut self.cluster)).collect();
                self.begin_batch(Vec::new(), keys.into_iter().collect())
            }
            _ => {
                let reverse = self.cluster.below(2) == 0;
                let limit = (self.cluster.below(2) == 0).then_some(count);
                let most = limit.map_or(usize::MAX, |limit| limit as usize);
                let wanted = raw::range(&caller.model, &start, &end, reverse, most);
                let scan = Scan::new(start, end, limit).reverse(reverse);
                Operation::Scan { scan, page: None, call: None, seen: Vec::new(), wanted }
            }
        }
    }

    fn begin_batch(&self, write: Vec<RawWrite>, keys: Vec<Bytes>) -> Operation {
        let request = match keys.is_empty() {
            true => Request::Write(write.clone()),
            false => Request::BatchGet { keys: keys.clone() },
        };
        Operation::Batch { batch: Batch::new(request), calls: Vec::new(), write, keys }
    }

    /// Runs one step of the caller's operation.
    fn step(&mut self, caller: &mut Caller) {
        self.now = Instant(self.now.0 + 50_000);
        match std::mem::replace(&mut caller.operation, Operation::None) {
            Operation::None if caller.left == 0 => {}
            Operation::None => {
                caller.left -= 1;
                caller.operation = self.begin(caller);
            }
            Operation::One(mut call) => match self.advance(&mut call) {
                None => caller.operation = Operation::One(call),
                Some(outcome) => self.check_one(caller, &call.request, outcome),
            },
            Operation::Batch { batch, calls, write, keys } => {
                self.step_batch(caller, batch, calls, (write, keys));
            }
            Operation::Scan { scan, page, call, seen, wanted } => {
                self.step_scan(caller, (scan, page, call), seen, wanted);
            }
        }
    }

    fn step_batch(
        &mut self,
        caller: &mut Caller,
        mut batch: Batch,
        mut calls: Vec<RunningCall>,
        (write, keys): (Vec<RawWrite>, Vec<Bytes>),
    ) {
        match batch.next(&mut self.core.regions) {
            batch::Next::Missing(wanted) => {
                let regions = self.cluster.scan_regions(&wanted);
                self.core.update_regions(regions);
            }
            batch::Next::Part(part) => calls.push(self.start(part)),
            batch::Next::Running => {
                let at = self.cluster.below(calls.len() as u64) as usize;
                if let Some(outcome) = self.advance(&mut calls[at]) {
                    let call = calls.swap_remove(at);
                    batch.on_part(call.request, outcome);
                }
            }
            batch::Next::Finished => {
                return self.check_batch(caller, batch.finish(), &write, &keys);
            }
        }
        caller.operation = Operation::Batch { batch, calls, write, keys };
    }

    fn step_scan(
        &mut self,
        caller: &mut Caller,
        (mut scan, mut page, mut call): (Scan, Option<Page>, Option<RunningCall>),
        mut seen: Vec<Pair>,
        wanted: Vec<Pair>,
    ) {
        if let Some(mut running) = call.take() {
            match self.advance(&mut running) {
                None => call = Some(running),
                Some(Ok(PartOutput::Regroup)) => page = None,
                Some(Ok(PartOutput::Reply(Reply::Pairs(pairs)))) => {
                    scan.on_page(&page.take().expect("a page was requested"), &pairs);
                    seen.extend(pairs);
                }
                Some(Ok(other)) => panic!("{other:?} is no answer to a scan"),
                Some(Err(error)) => {
                    assert!(error.is_retryable(), "{error}");
                    self.counts.failed += 1;
                    return;
                }
            }
        } else {
            match scan.next(&mut self.core.regions) {
                scan::Next::Page(next) => {
                    call = Some(self.start(Arc::new(Request::Scan(next.clone()))));
                    page = Some(next);
                }
                scan::Next::Missing(Missing::Ahead(wanted)) => {
                    let regions = self.cluster.scan_regions(&wanted);
                    self.core.update_regions(regions);
                }
                scan::Next::Missing(Missing::Below(end)) => {
                    let found = self.cluster.locate(&RouteKey::Before(end));
                    self.core.update_regions(found);
                }
                scan::Next::Finished => {
                    let sure = |pairs: Vec<Pair>| -> Vec<Pair> {
                        pairs.into_iter().filter(|(k, _)| !caller.uncertain.contains(k)).collect()
                    };
                    // Uncertain keys may or may not count towards the limit.
                    if caller.uncertain.is_empty() {
                        assert_eq!(seen, wanted);
                    } else {
                        let seen = sure(seen);
                        let wanted = sure(wanted);
                        let both = seen.len().min(wanted.len());
                        assert_eq!(seen[..both], wanted[..both]);
                    }
                    self.counts.answered += 1;
                    return;
                }
            }
        }
        caller.operation = Operation::Scan { scan, page, call, seen, wanted };
    }

    fn check_one(
        &mut self,
        caller: &mut Caller,
        request: &Request,
        outcome: Result<PartOutput, Error>,
    ) {
        let reply = match outcome {
            Ok(PartOutput::Reply(reply)) => reply,
            Ok(PartOutput::Regroup) => panic!("one key always lies in one region"),
            Err(error) => {
                let Request::Write(mutations) = request else {
                    assert!(error.is_retryable(), "{error}");
                    self.counts.failed += 1;
                    return;
                };
                return self.on_error(caller, mutations, &error);
            }
        };
        self.counts.answered += 1;
        match request {
            Request::Get { key } if caller.uncertain.contains(key) => {}
            Request::Get { key } => {
                assert_eq!(reply, Reply::Value(caller.model.get(key).cloned()), "{key:?}");
            }
            Request::Write(mutations) => {
                let expected = raw::write(&mut caller.model, mutations);
                if !caller.uncertain.contains(mutations[0].key()) {
                    assert_eq!(reply, expected, "{mutations:?}");
                }
            }
            other => panic!("{other:?} is no request of one key"),
        }
    }

    fn check_batch(
        &mut self,
        caller: &mut Caller,
        outcome: client::Result<Vec<Reply>>,
        write: &[RawWrite],
        keys: &[Bytes],
    ) {
        let replies = match outcome {
            Ok(replies) => replies,
            Err(error) => return self.on_error(caller, write, &error),
        };
        self.counts.answered += 1;
        if keys.is_empty() {
            raw::write(&mut caller.model, write);
            return;
        }
        let mut found = BTreeMap::new();
        for reply in replies {
            let Reply::Pairs(pairs) = reply else { panic!("{reply:?} is no answer to a read") };
            for (key, value) in pairs {
                assert!(found.insert(key, value).is_none(), "a key came twice");
            }
        }
        for key in keys.iter().filter(|key| !caller.uncertain.contains(*key)) {
            assert_eq!(found.get(key), caller.model.get(key), "{key:?}");
        }
    }

    /// Handles a failed write. After a definite failure nothing was applied; after `Undetermined`
    /// the keys are not compared any more.
    fn on_error(&mut self, caller: &mut Caller, write: &[RawWrite], error: &Error) {
        if error.is_retryable() {
            self.counts.failed += 1;
            return;
        }
        assert!(matches!(error, Error::Undetermined(_)), "{error}");
        self.counts.undetermined += 1;
        for mutation in write {
            match mutation {
                RawWrite::DeleteRange { start, end } => {
                    let all = (0..u64::from(KEYS)).map(|n| key(caller.prefix, n));
                    caller.uncertain.extend(all.filter(|key| key >= start && key < end));
                }
                other => {
                    caller.uncertain.insert(other.key().clone());
                }
            }
        }
    }
}

fn run(seed: u64, faults: Faults) -> (Counts, [u32; 4]) {
    let boundaries = (0..CALLERS)
        .flat_map(|caller| (0..u64::from(KEYS)).step_by(2).map(move |n| key(caller, n)));
    let mut run = Run {
        cluster: Cluster::new(seed, faults, boundaries.collect()),
        core: Core::new(Settings::default(), seed),
        now: Instant(0),
        counts: Counts::default(),
    };
    let caller = |prefix| Caller {
        prefix,
        operation: Operation::None,
        left: CALLS,
        model: BTreeMap::new(),
        uncertain: BTreeSet::new(),
    };
    let mut callers: Vec<Caller> = (0..CALLERS).map(caller).collect();
    let is_busy = |caller: &Caller| caller.left > 0 || !matches!(caller.operation, Operation::None);
    let mut steps = 0;
    while callers.iter().any(is_busy) {
        let at = run.cluster.below(u64::from(CALLERS)) as usize;
        run.step(&mut callers[at]);
        steps += 1;
        assert!(steps < 2_000_000, "seed {seed}: the calls do not end");
    }
    for caller in &callers {
        let sure = |(key, _): &(&Bytes, &Bytes)| {
            key[0] == b'a' + caller.prefix && !caller.uncertain.contains(*key)
        };
        let applied: Vec<_> = run.cluster.data.iter().filter(sure).collect();
        let expected: Vec<_> = caller.model.iter().filter(sure).collect();
        assert_eq!(applied, expected, "seed {seed}: the final data differs");
    }
    (run.counts, run.cluster.changes)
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
