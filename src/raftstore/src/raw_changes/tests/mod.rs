//! What queries cost, with real appliers. `model` checks the answers in random histories.

mod model;
mod replicas;

use std::time::Duration;

use bytes::Bytes;

use self::replicas::{Cost, Reader, Replicas};
use super::PageRequest;
use super::followed::QUERY_PERIOD;
use super::page::PAGE_BYTES_MAX;
use crate::command::RegionWrite;
use crate::keys::RawCf;

const AMPLE_BYTES: usize = 16 << 20;

fn key(number: usize) -> Bytes {
    format!("key{number:05}").into()
}

fn cost(reader: &Reader, replicas: &Replicas, store: usize) -> Cost {
    reader.check(&replicas.view(store), RawCf::Default, 1_000)
}

fn without_rescan(keys: usize) -> Cost {
    Cost { keys, rescan_pages: 0 }
}

#[test]
fn the_work_of_the_engine_follows_the_changes() {
    let mut replicas = Replicas::new(AMPLE_BYTES);
    (0..3_000).for_each(|number| replicas.put(key(number), "old"));
    for distance in [30, 1] {
        let reader = Reader::new(replicas.view(0), "");
        (0..3_000).for_each(|write| replicas.put(key(write % 100 * distance), write.to_string()));
        let deletion = RegionWrite::Delete { cf: RawCf::Default.into(), key: key(50 * distance) };
        replicas.write(b"", vec![deletion]);
        assert_eq!(cost(&reader, &replicas, 0), without_rescan(100));
        let before = replicas.stores[0].engine.read_cost();
        assert_eq!(replicas.view(0).page(&reader.request).0.unchanged_families, 0b110);
        let steps = (replicas.stores[0].engine.read_cost() - before).steps;
        assert!(steps <= 200, "{steps} steps for 100 keys at a distance of {distance}");
    }
}

#[test]
fn splits_and_another_leader_cost_no_rescan() {
    let mut replicas = Replicas::new(AMPLE_BYTES);
    (0..100).for_each(|number| replicas.put(key(number), "old"));
    replicas.restart(1, AMPLE_BYTES);
    let reader = Reader::new(replicas.view(0), "");
    for number in [20, 40, 60, 10] {
        replicas.split(key(number));
        replicas.put(key(number + 25), "new");
    }
    assert_eq!(cost(&reader, &replicas, 0), without_rescan(4));
    assert_eq!(cost(&reader, &replicas, 1), without_rescan(4));
}

#[test]
fn a_range_that_was_split_off_and_merged_again_is_rescanned() {
    let mut replicas = Replicas::new(AMPLE_BYTES);
    let reader = Reader::new(replicas.view(0), "");
    replicas.put("a", "1");
    replicas.split("m");
    replicas.put("x", "2");
    replicas.merge(b"a");
    assert_eq!(cost(&reader, &replicas, 0), Cost { keys: 2, rescan_pages: 1 });
}

#[test]
fn a_busy_region_does_not_evict_the_note_of_a_quiet_one() {
    let bytes_max = 16 << 10;
    let mut replicas = Replicas::new(bytes_max);
    replicas.split("q");
    let busy = Reader::new(replicas.view(0), "");
    let quiet = Reader::new(replicas.view(0), "q");
    replicas.put("quiet", "1");
    for round in 0..5 {
        let recent = Reader::new(replicas.view(0), "");
        (0..200).for_each(|number| replicas.put(key(round * 200 + number), "v"));
        assert_eq!(cost(&recent, &replicas, 0), without_rescan(200));
        assert!(replicas.stores[0].notes.size_bytes() <= bytes_max);
    }
    assert_eq!(cost(&busy, &replicas, 0), Cost { keys: 1_000, rescan_pages: 1 });
    assert_eq!(cost(&quiet, &replicas, 0), without_rescan(1));
}

#[test]
fn keys_are_noted_only_while_the_scheduler_or_a_query_asks_for_them() {
    let mut replicas = Replicas::new(AMPLE_BYTES);
    let notes = replicas.stores[0].notes.clone();
    notes.follow(&["b".into()], Duration::ZERO);
    replicas.put("a", "1");
    replicas.put("c", "1");
    assert_eq!(notes.size_bytes(), 0);
    replicas.put("b", "1");
    assert!(notes.size_bytes() > 0);

    let first = Reader::new(replicas.view(0), "x");
    notes.follow(&[], QUERY_PERIOD);
    replicas.put("x", "1");
    let second = Reader::new(replicas.view(0), "");
    replicas.put("y", "1");
    assert_eq!(cost(&first, &replicas, 0), without_rescan(2));
    assert_eq!(cost(&second, &replicas, 0), without_rescan(1));

    notes.follow(&[], 2 * QUERY_PERIOD);
    notes.follow(&[], 3 * QUERY_PERIOD);
    replicas.put("z", "1");
    assert_eq!(notes.size_bytes(), 0);
}

#[test]
fn a_region_with_very_many_followed_prefixes_is_noted_as_a_whole() {
    let mut replicas = Replicas::new(AMPLE_BYTES);
    let prefixes: Vec<Bytes> = (0..40).map(|number| key(2 * number)).collect();
    replicas.stores[1].notes.follow(&prefixes, Duration::ZERO);
    let reader = Reader::new(replicas.view(0), "");
    replicas.put(key(78), "1");
    assert_eq!(cost(&reader, &replicas, 1), without_rescan(1));
}

#[test]
fn a_value_above_the_size_of_a_page_comes_only_alone() {
    let mut replicas = Replicas::new(AMPLE_BYTES);
    let mut reader = Reader::new(replicas.view(0), "");
    for (key, bytes) in [("", PAGE_BYTES_MAX + 1), ("a", 1), ("b", PAGE_BYTES_MAX), ("c", 1)] {
        replicas.put(key, vec![7; bytes]);
    }
    for since in [reader.request.query.since.clone(), "no cursor".into()] {
        reader.request.query.since = since;
        let read = |start: &'static str, limit| {
            let request = PageRequest { start: start.into(), limit, ..reader.request.clone() };
            let (page, pairs) = replicas.view(0).page(&request);
            (pairs.len(), page.next_key)
        };
        assert_eq!(read("", 9), (1, "a".into()));
        assert_eq!(read("a", 9), (1, "b".into()));
        assert_eq!(read("b", 9), (0, "b".into()));
        assert_eq!(read("b", 1), (1, "c".into()));
    }
}

#[test]
fn many_deleted_ranges_take_several_pages() {
    let mut replicas = Replicas::new(AMPLE_BYTES);
    (0..100).for_each(|number| replicas.put(key(number), "old"));
    let reader = Reader::new(replicas.view(0), "");
    for start in (0..100).map(key) {
        let end = [&start[..], &[1; 2_000]].concat().into();
        replicas
            .write(b"", vec![RegionWrite::DeleteRange { cf: RawCf::Default.into(), start, end }]);
    }
    replicas.put(key(70), "new");
    assert!(replicas.view(0).page(&reader.request).0.deleted_ranges.len() < 50);
    assert_eq!(cost(&reader, &replicas, 0), without_rescan(1));
}
