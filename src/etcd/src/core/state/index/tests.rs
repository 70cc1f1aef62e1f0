//! Compares the index with a list of all states, under random writes, scans and budgets.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::core::state::stored::{StoredEvent, StoredKv};

const KEYS: u8 = 24;

#[derive(Clone, Debug)]
enum Step {
    /// One revision, which puts or deletes each of some keys.
    Write(Vec<(u8, bool)>),
    /// A scan of a base that is some records old.
    Scan {
        start: u8,
        end: u8,
        age: usize,
        has_values: bool,
    },
    Compact {
        age: i64,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let scan = (0..KEYS, 0..=KEYS, 0..4usize, any::<bool>());
    let step = prop_oneof![
        6 => prop::collection::vec((0..KEYS, prop::bool::weighted(0.7)), 1..4).prop_map(Step::Write),
        3 => scan.prop_map(|(start, end, age, has_values)| Step::Scan { start, end, age, has_values }),
        1 => (0..8i64).prop_map(|age| Step::Compact { age }),
    ];
    prop::collection::vec(step, 0..50)
}

fn row(key: u8) -> Bytes {
    keys::value(&[key])
}

/// The head and the keys after a record.
#[derive(Clone)]
struct State {
    head: Head,
    keys: BTreeMap<u8, StoredKv>,
}

impl State {
    fn rows(&self, start: u8, end: u8) -> Vec<(Bytes, Version)> {
        self.keys
            .range(start..end.max(start))
            .map(|(key, kv)| (row(*key), Version::of(kv)))
            .collect()
    }

    fn write(&mut self, changes: &[(u8, bool)]) -> Vec<StoredEvent> {
        self.head.revision += 1;
        let mod_revision = self.head.revision;
        let mut events = Vec::new();
        for &(key, is_put) in changes {
            let prev_kv = self.keys.remove(&key);
            let mut kv = StoredKv { key: vec![key].into(), mod_revision, ..StoredKv::default() };
            if is_put {
                kv.version = prev_kv.as_ref().map_or(1, |old| old.version + 1);
                self.keys.insert(key, kv.clone());
            }
            if is_put || prev_kv.is_some() {
                events.push(StoredEvent { is_delete: !is_put, kv, prev_kv });
            }
        }
        events
    }
}

fn take(step: &Step, index: &mut Index, states: &mut Vec<State>) {
    let mut next = states[states.len() - 1].clone();
    let mut record = Record::default();
    match *step {
        Step::Write(ref changes) => record.events = next.write(changes),
        Step::Compact { age } => next.head.compacted = next.head.revision - age,
        Step::Scan { start, end, age, has_values } => {
            let base = &states[states.len().saturating_sub(1 + age)];
            let scanned = |(row, version)| (row, has_values.then_some(version));
            let rows = Vec::from_iter(base.rows(start, end).into_iter().map(scanned));
            return index.learn(&base.head, (row(start), row(end)), &rows);
        }
    }
    next.head.sequence += 1;
    record.head = next.head;
    index.follow(&Arc::new(record));
    index.forget_records(next.head.sequence.saturating_sub(2));
    states.push(next);
}

/// Checks whatever the index tells about a range, and returns whether that is all.
fn check(index: &Index, state: &State, start: u8, end: u8) -> bool {
    let revision = state.head.revision;
    let bounds = (&row(start), &row(end));
    let expected = state.rows(start, end);
    let before = |bound: &Bytes| &expected[..expected.partition_point(|(row, _)| row < bound)];

    let (listed, rest) = index.list(bounds, revision, usize::MAX);
    let listed = Vec::from_iter(listed.into_iter().map(|found| (found.row, found.version)));
    assert_eq!(listed, before(&rest));
    let PartialCount { rows, unknown } = index.count(bounds, revision);
    assert_eq!(rows as usize, before(unknown.as_ref().map_or(bounds.1, |own| &own.0)).len());
    if let Some(found) = index.version(bounds.0, revision) {
        assert_eq!(found.map(|(version, _)| version), state.keys.get(&start).map(Version::of));
    }
    rest == bounds.1 && unknown.is_none()
}

fn new_index(index_weight: u64, index_segment_rows: usize) -> (Index, Vec<State>) {
    let head = Head::initial();
    let limits = Limits { index_weight, index_segment_rows, ..Limits::default() };
    (Index::new(&head, &limits), vec![State { head, keys: BTreeMap::new() }])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn all_that_the_index_tells_is_true(
        steps in steps(),
        weight in prop::sample::select(vec![800, 2_000, 4_000, 100_000]),
        segment_rows in 1..5usize,
        ranges in prop::collection::vec((0..KEYS, 1..KEYS), 3),
    ) {
        let (mut index, mut states) = new_index(weight, segment_rows);
        for step in &steps {
            take(step, &mut index, &mut states);
            prop_assert_eq!(index.weight, index.segments.iter().map(Segment::weight).sum::<u64>());
            prop_assert!(index.weight <= weight);
            for state in &states {
                check(&index, state, 0, KEYS);
                ranges.iter().for_each(|(start, len)| _ = check(&index, state, *start, start + len));
            }
        }
    }

    #[test]
    fn a_large_index_tells_every_revision_that_is_not_compacted(steps in steps()) {
        let (mut index, mut states) = new_index(1 << 20, 2);
        index.learn(&states[0].head, (row(0), row(KEYS)), &[]);
        steps.iter().for_each(|step| take(step, &mut index, &mut states));
        let compacted = states.iter().map(|state| state.head.compacted).max().unwrap_or(0);
        for state in states.iter().filter(|state| state.head.revision >= compacted) {
            prop_assert!(check(&index, state, 0, KEYS));
        }
    }
}

#[test]
fn a_compaction_frees_the_entries_of_deleted_keys() {
    let (mut index, mut states) = new_index(1 << 20, 2);
    index.learn(&states[0].head, (row(0), row(KEYS)), &[]);
    let empty_weight = index.weight;
    for is_put in [true, false] {
        take(&Step::Write((0..KEYS).map(|key| (key, is_put)).collect()), &mut index, &mut states);
    }
    take(&Step::Compact { age: 0 }, &mut index, &mut states);
    assert_eq!(index.weight, empty_weight);
}

#[test]
fn a_page_of_long_keys_ends_at_its_size() {
    let (mut index, states) = new_index(1 << 30, 256);
    let version = Some(Version { number: 1, ..Version::default() });
    let rows = Vec::from_iter((0..200).map(|key| (keys::value(&[key; 8_000]), version)));
    let (start, end) = keys::all('k');
    index.learn(&states[0].head, (start.clone(), end.clone()), &rows);
    let (page, rest) = index.list((&start, &end), 1, usize::MAX);
    assert_eq!(page.len(), HELD_KEY_BYTES.div_ceil(rows[0].0.len()));
    assert_eq!(rest, rows[page.len()].0);
}
