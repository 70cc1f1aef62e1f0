//! The feed against a model of the stores. Every call that has to wait is dropped.

mod stores;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use client::{Error, RawCf};
use futures::FutureExt;
use futures::channel::oneshot;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use self::stores::{Data, FAMILIES, Stores, is_within};
use super::cut::Cutter;
use super::pass::RESCAN_BYTES;
use super::{RawFeed, RawPage};

/// The keys of the random histories.
const KEYS: [&str; 9] = ["", "a", "b", "b\0", "ba", "bb", "bc", "c", "d"];

fn feed_of<'a>(stores: &'a RefCell<Stores>, prefix: &'static str) -> RawFeed<'a> {
    let source = move |request| {
        let (sender, answer) = oneshot::channel();
        stores.borrow_mut().requests.push((request, sender));
        answer.map(Result::unwrap).boxed_local()
    };
    let timestamps = Box::new(|| async { Ok(1) }.boxed_local());
    let cutter = Cutter::new(|| Box::new(stores.borrow().written.clone()), timestamps);
    RawFeed::of_prefix(Rc::new(source), cutter, prefix.into())
}

#[derive(Debug, Default)]
struct Cost {
    round_trips: usize,
    requests: usize,
    bytes_in_flight_max: usize,
}

/// Answers all requests at once whenever `work` waits.
fn serve<T>(stores: &RefCell<Stores>, work: impl Future<Output = T>) -> (T, Cost) {
    let mut work = pin!(work);
    let mut cost = Cost::default();
    loop {
        if let Some(output) = work.as_mut().now_or_never() {
            return (output, cost);
        }
        cost.round_trips += 1;
        assert!(cost.round_trips < 10_000, "the pass does not end");
        let mut stores = stores.borrow_mut();
        let mut bytes = 0;
        for (request, sender) in std::mem::take(&mut stores.requests) {
            let answer = stores.answer(request);
            bytes += answer.entries.iter().map(|entry| entry.value.len()).sum::<usize>();
            cost.requests += usize::from(sender.send(Ok(answer)).is_ok());
        }
        cost.bytes_in_flight_max = cost.bytes_in_flight_max.max(bytes);
    }
}

async fn entries_of_pass(feed: &mut RawFeed<'_>) -> usize {
    let mut count = 0;
    while let Some(page) = feed.next().await.unwrap() {
        count += page.entries.len();
    }
    count
}

#[test]
fn a_pass_asks_each_written_region_once_and_many_at_a_time() {
    let stores = RefCell::new(Stores::new());
    (1..3_200).for_each(|number| stores.borrow_mut().split(format!("{number:04}").into()));
    stores.borrow_mut().put(RawCf::Default, "old".into(), "1".into());
    let mut feed = feed_of(&stores, "");
    serve(&stores, feed.skip_to_present()).0.unwrap();
    stores.borrow_mut().put(RawCf::Lock, "0007".into(), "2".into());
    let (entries, cost) = serve(&stores, entries_of_pass(&mut feed));
    assert_eq!((entries, cost.requests, cost.round_trips), (1, 3_201, 201), "the first asks all");
    stores.borrow_mut().put(RawCf::Default, "0900".into(), "3".into());
    let (entries, cost) = serve(&stores, entries_of_pass(&mut feed));
    assert_eq!((entries, cost.requests), (1, 1));

    (1..3_200).for_each(|_| stores.borrow_mut().merge(b""));
    serve(&stores, entries_of_pass(&mut feed));
    assert_eq!(feed.spans.len(), 1, "the cursors of merged regions are joined");
}

#[test]
fn the_changes_of_finished_regions_are_read_between_the_rescans_of_the_others() {
    let stores = RefCell::new(Stores::new());
    let value = Bytes::from(vec![7; 512 << 10]);
    for region in 0..40 {
        let mut stores = stores.borrow_mut();
        stores.split(vec![region].into());
        (0..4).for_each(|key| stores.put(RawCf::Default, vec![region, key].into(), value.clone()));
    }
    let mut feed = feed_of(&stores, "");
    serve(&stores, feed.skip_to_present()).0.unwrap();
    stores.borrow_mut().put(RawCf::Default, vec![0, 0].into(), value.clone());
    stores.borrow_mut().lose_notes();
    let mut passes = Vec::new();
    while passes.is_empty() || feed.has_deferred() {
        passes.push(serve(&stores, entries_of_pass(&mut feed)).0);
        stores.borrow_mut().put(RawCf::Default, vec![0, 0].into(), value.clone());
    }
    assert!(passes.iter().all(|entries| entries * value.len() < 3 * RESCAN_BYTES), "{passes:?}");
    assert_eq!(passes.iter().sum::<usize>(), 160 + passes.len() - 1, "no region is scanned twice");
}

#[test]
fn a_pass_has_a_moment_only_without_deferred_rescans_and_current_data() {
    let stores = RefCell::new(Stores::new());
    for region in 0..20 {
        stores.borrow_mut().split(vec![region].into());
        stores.borrow_mut().put(RawCf::Default, vec![region].into(), vec![7; 1 << 19].into());
    }
    let mut feed = feed_of(&stores, "");
    let mut has_moment = |is_from_snapshot| {
        stores.borrow_mut().is_from_snapshot = is_from_snapshot;
        serve(&stores, entries_of_pass(&mut feed));
        feed.moment().is_some()
    };
    assert_eq!([true, true].map(&mut has_moment), [false, true], "the first has deferred rescans");
    stores.borrow_mut().put(RawCf::Default, "a".into(), "1".into());
    assert_eq!([false, false].map(&mut has_moment), [false, true], "the second has no page");
}

#[test]
fn the_largest_values_stay_within_the_memory_for_answers() {
    let stores = RefCell::new(Stores::new());
    let value = Bytes::from(vec![7; proto::limits::VALUE_BYTES_MAX]);
    for region in 0..20 {
        let mut stores = stores.borrow_mut();
        stores.split(vec![region].into());
        (0..5).for_each(|key| stores.put(RawCf::Default, vec![region, key].into(), value.clone()));
    }
    let mut feed = feed_of(&stores, "");
    let all_passes = async {
        let mut entries = entries_of_pass(&mut feed).await;
        while feed.has_deferred() {
            entries += entries_of_pass(&mut feed).await;
        }
        entries
    };
    let (entries, cost) = serve(&stores, all_passes);
    assert_eq!(entries, 100);
    assert!(cost.bytes_in_flight_max <= 3 * value.len(), "{cost:?}");
}

/// Applies the pages of a feed, and checks its guarantees.
struct Follower<'a> {
    stores: &'a RefCell<Stores>,
    feed: RawFeed<'a>,
    prefix: &'static str,
    copy: Data,
    /// The index of the stores at the first call of the current pass.
    pass_began: Option<usize>,
    delivered: BTreeSet<(RawCf, &'static str)>,
}

impl Follower<'_> {
    /// Returns whether a pass has ended.
    async fn read(&mut self) -> bool {
        self.pass_began.get_or_insert(self.stores.borrow().index());
        match self.feed.next().await {
            Ok(Some(page)) => self.apply(page),
            Ok(None) => {
                for key in KEYS.into_iter().filter(|key| key.starts_with(self.prefix)) {
                    FAMILIES.into_iter().for_each(|cf| self.check(cf, key));
                }
                self.pass_began = None;
                self.delivered.clear();
            }
            Err(_) => {}
        }
        self.pass_began.is_none()
    }

    fn apply(&mut self, page: RawPage) {
        let RawPage { section, cleared, deleted, entries } = page;
        assert!(cleared.len() + deleted.len() + entries.len() > 0);
        let cf = section.raw_cf().unwrap();
        for key in KEYS {
            let is_cleared = cleared.iter().any(|(from, to)| is_within(key.as_bytes(), from, to));
            if let Some(entry) = entries.iter().find(|entry| entry.key == key) {
                self.copy.insert((cf, key.into()), entry.clone());
            } else if is_cleared || deleted.contains(&key.into()) {
                self.copy.remove(&(cf, key.into()));
            } else {
                continue;
            }
            assert!(key.starts_with(self.prefix));
            assert!(self.delivered.insert((cf, key)), "{key:?} is in two pages");
            self.check(cf, key);
        }
    }

    fn check(&self, cf: RawCf, key: &'static str) {
        let key = (cf, Bytes::from(key));
        let states = &self.stores.borrow().states[self.pass_began.unwrap()..];
        let copied = self.copy.get(&key);
        let was_real = states.iter().any(|state| state.get(&key) == copied);
        assert!(was_real, "{key:?} was never {copied:?} during the pass");
    }
}

#[derive(Clone, Debug)]
enum Step {
    Put(RawCf, Bytes),
    Delete(RawCf, Bytes),
    DeleteRange(RawCf, Bytes, Bytes),
    Split(Bytes),
    Merge(Bytes),
    LoseNotes,
    Answer { request: usize, fails: bool },
    Read,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || select(KEYS.to_vec()).prop_map(Bytes::from);
    let cf = || select(FAMILIES.to_vec());
    prop_oneof![
        20 => (cf(), key()).prop_map(|(cf, key)| Step::Put(cf, key)),
        3 => (cf(), key()).prop_map(|(cf, key)| Step::Delete(cf, key)),
        3 => (cf(), key(), key()).prop_map(|(cf, from, to)| Step::DeleteRange(cf, from, to)),
        3 => key().prop_map(Step::Split),
        3 => key().prop_map(Step::Merge),
        1 => Just(Step::LoseNotes),
        40 => (0..16_usize, proptest::bool::weighted(0.05))
            .prop_map(|(request, fails)| Step::Answer { request, fails }),
        40 => Just(Step::Read),
    ]
}

fn answer_one(stores: &mut Stores, request: usize, fails: bool) {
    stores.requests.retain(|(_, sender)| !sender.is_canceled());
    let Some(position) = request.checked_rem(stores.requests.len()) else { return };
    let (request, sender) = stores.requests.remove(position);
    let failure = Error::Unreachable("the store is down".to_owned());
    sender.send(if fails { Err(failure) } else { Ok(stores.answer(request)) }).unwrap();
}

fn run(steps: Vec<Step>, prefix: &'static str, page_keys_max: usize) {
    let stores = &RefCell::new(Stores::new());
    stores.borrow_mut().page_keys_max = page_keys_max;
    let mut follower = Follower {
        stores,
        feed: feed_of(stores, prefix),
        prefix,
        copy: Data::new(),
        pass_began: None,
        delivered: BTreeSet::new(),
    };
    for step in steps {
        match step {
            Step::Put(cf, key) => stores.borrow_mut().put(cf, key, Bytes::new()),
            Step::Delete(cf, key) => stores.borrow_mut().delete(cf, key),
            Step::DeleteRange(cf, start, end) => stores.borrow_mut().delete_range(cf, start, end),
            Step::Split(key) => stores.borrow_mut().split(key),
            Step::Merge(key) => stores.borrow_mut().merge(&key),
            Step::LoseNotes => stores.borrow_mut().lose_notes(),
            Step::Answer { request, fails } => answer_one(&mut stores.borrow_mut(), request, fails),
            Step::Read => {
                follower.read().now_or_never();
            }
        }
    }
    // The second pass begins after the last change, so it must yield the final state.
    for _ in 0..2 {
        serve(stores, async { while !follower.read().await {} });
    }
    assert!(follower.feed.spans.len() <= KEYS.len());
}

proptest! {
    #[test]
    fn a_pass_yields_states_that_the_keys_had_during_it(
        steps in vec(step(), 1..300),
        prefix in select(vec!["", "b"]),
        page_keys_max in 1..4_usize,
    ) {
        run(steps, prefix, page_keys_max);
    }
}
