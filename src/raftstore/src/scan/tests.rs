//! Split keys, sizes and data hashes of regions.

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine, WriteBatch};
use proptest::prelude::*;
use proto::boundary::boundary_between;
use proto::ids::RegionId;
use proto::{codec, metapb};
use std::sync::Arc;

use super::*;
use crate::command::ClientId;
use crate::keys::{self, Key, RawCf};
use crate::msg::{SplitCheck, SplitChecked};
use crate::raw_value::{self, UnixMs};

fn region(start: &[u8], end: &[u8]) -> metapb::Region {
    let boundary = |key: &[u8]| if key.is_empty() { Bytes::new() } else { codec::encode(key) };
    metapb::Region {
        id: 2,
        start_key: boundary(start),
        end_key: boundary(end),
        ..Default::default()
    }
}

fn engine_with<'a>(pairs: impl IntoIterator<Item = (RawCf, &'a [u8], usize)>) -> MemEngine {
    let engine = MemEngine::new();
    let mut batch = WriteBatch::new();
    for (cf, key, value_bytes) in pairs {
        batch.put(Cf::Raw, keys::raw(cf, key), vec![7; value_bytes]);
    }
    engine.write(&batch).expect("write");
    engine
}

fn check(region: metapb::Region, part_bytes: u64, engine: &MemEngine) -> SplitChecked {
    let check =
        SplitCheck { region: Arc::new(region), part_bytes, part_keys: 0, plausible_bytes_min: 0 };
    measure(check, engine.snapshot().as_ref()).expect("measure")
}

#[test]
fn boundaries_between_raw_keys_are_short_and_encodings_if_possible() {
    let between = |a: &str, b: &str| boundary_between(a.as_bytes(), b.as_bytes());
    assert_eq!(between("apple", "banana"), Some(codec::encode(b"b")));
    assert_eq!(between("user0001x", "user0002x"), Some(codec::encode(b"user0001")));
    assert_eq!(between("user0001a/x", "user0001b/x"), Some("user0001b".into()));
    assert_eq!(between("a", "a"), None);
    assert_eq!(
        boundary_between(b"12345678\xff\x01", b"12345679"),
        Some(codec::encode(b"12345678\x01"))
    );
}

#[test]
fn transactional_keys_are_split_between_user_keys() {
    let key = |user: &str, timestamp: u64| {
        let mut key = codec::encode(user.as_bytes()).to_vec();
        key.extend_from_slice(&(!timestamp).to_be_bytes());
        keys::position(Cf::Write, &key).to_vec()
    };
    let a = key("account-0001", 9);
    let b = key("account-0002", 9);
    assert_eq!(boundary_between(&a, &b), Some(codec::encode(b"account-0002")));
    assert_eq!(boundary_between(&key("account-0001", 9), &key("account-0001", 8)), None);
}

#[test]
fn all_families_of_a_region_and_no_other_keys_are_measured() {
    let put = |cf, key: &'static str| (cf, key.as_bytes(), 10);
    let engine = engine_with([
        put(RawCf::Default, "a"),
        put(RawCf::Default, "n"),
        put(RawCf::Lock, "o"),
        put(RawCf::Write, "p"),
        put(RawCf::Write, "z"),
    ]);
    let checked = check(region(b"m", b"y"), 0, &engine);
    assert_eq!((checked.bytes, checked.keys), (33, 3));
    assert_eq!(checked.split_keys, [codec::encode(b"n")], "a split key divides all families");
}

#[test]
fn one_check_finds_split_keys_for_several_equal_parts() {
    let keys: Vec<String> = (0..20_000).map(|i| format!("{i:08}user")).collect();
    let engine = engine_with(keys.iter().map(|key| (RawCf::Default, key.as_bytes(), 88)));
    let checked = check(region(b"", b""), 250_000, &engine);
    assert_eq!((checked.bytes, checked.keys), (2_000_000, 20_000));
    assert_eq!(checked.split_keys.len(), 7);
    let mut parts = vec![0_u64; 8];
    for key in &keys {
        parts[checked.split_keys.partition_point(|split_key| &split_key[..] <= key.as_bytes())] +=
            100;
    }
    assert!(parts.iter().all(|part| (240_000..=260_000).contains(part)), "{parts:?}");
    for (at, before) in checked.amounts_before.iter().enumerate() {
        let bytes: u64 = parts[..=at].iter().sum();
        assert_eq!((before.bytes, before.keys), (bytes, bytes / 100));
    }
}

#[test]
fn keys_with_a_common_prefix_are_divided_evenly() {
    let keys: Vec<String> = (0..1000).map(|i| format!("constant-prefix-{i:04}")).collect();
    let engine = engine_with(keys.iter().map(|key| (RawCf::Default, key.as_bytes(), 100)));
    let quarters = ["025", "05", "075"].map(|number| format!("constant-prefix-{number}"));
    assert_eq!(check(region(b"", b""), 30_000, &engine).split_keys, quarters);
}

#[test]
fn an_encoding_near_the_even_division_is_preferred() {
    let split_keys = |first_group: usize| {
        let key = |n: usize| format!("group-{:02}/{n:04}", usize::from(n >= first_group));
        let keys: Vec<String> = (0..1000).map(key).collect();
        let engine = engine_with(keys.iter().map(|key| (RawCf::Default, key.as_bytes(), 100)));
        check(region(b"", b""), 0, &engine).split_keys
    };
    assert_eq!(split_keys(400), [codec::encode(b"group-00")]);
    assert_eq!(split_keys(100), ["group-01/05"]);
}

#[test]
fn a_sample_is_halved_at_a_valid_split_key() {
    let halve = |keys: &[&'static str]| {
        split_key_of_sample(keys.iter().copied().map(Bytes::from).collect(), |_| true)
    };
    assert_eq!(halve(&["d", "a", "c", "b"]), Some(codec::encode(b"b")));
    assert_eq!(halve(&["a", "z", "z", "z", "z", "z", "z", "z"]), None, "one hot key");
    assert_eq!(halve(&[]), None);
    let prefixed = ["customers/1", "customers/2", "customers/3", "customers/4"];
    assert_eq!(halve(&prefixed), Some("customers/3".into()));
}

#[test]
fn the_data_hash_covers_every_byte_and_every_session() {
    let pairs = [(RawCf::Default, &b"a"[..], 3), (RawCf::Lock, &b"b"[..], 4)];
    let region = region(b"", b"x");
    let engine = engine_with(pairs);
    let hash = |engine: &MemEngine| data_hash(&region, engine.snapshot().as_ref()).expect("hash");
    let before = hash(&engine);
    assert_eq!(before, hash(&engine_with(pairs)));
    let write = |cf, key: Bytes, value: &'static [u8]| {
        let mut batch = WriteBatch::new();
        batch.put(cf, key, value);
        engine.write(&batch).expect("write");
        hash(&engine)
    };
    assert_eq!(write(Cf::Raw, keys::raw(RawCf::Default, b"y"), b"1"), before, "another region's");
    assert_ne!(write(Cf::Raw, keys::raw(RawCf::Default, b"a"), &[7, 7, 6]), before);
    assert_eq!(write(Cf::Raw, keys::raw(RawCf::Default, b"a"), &[7, 7, 7]), before);
    let session = Key::Session(RegionId::from(2), ClientId(9)).encode();
    assert_ne!(write(Cf::Raft, session, b"s"), before);
}

#[test]
fn the_data_hash_distinguishes_families() {
    let region = region(b"", b"");
    let engine = MemEngine::new();
    let hash = || data_hash(&region, engine.snapshot().as_ref()).expect("hash");
    let key = [&codec::encode(b"k")[..], &[0xff; 8]].concat();
    let mut seen = vec![hash()];
    for from in [Cf::Default, Cf::Lock, Cf::Write] {
        let mut batch = WriteBatch::new();
        batch.put(from, key.clone(), "v");
        engine.write(&batch).expect("write");
        seen.push(hash());
        batch.clear();
        batch.delete(from, key.clone());
        engine.write(&batch).expect("write");
    }
    let distinct: std::collections::BTreeSet<_> = seen.iter().collect();
    assert_eq!(distinct.len(), 4, "{seen:?}");
}

#[test]
fn expired_values_are_found_in_batches_inside_the_region() {
    let engine = MemEngine::new();
    let mut batch = WriteBatch::new();
    let mut put = |cf, key: &str, expires_at: Option<u64>| {
        let value = raw_value::encode(Bytes::from(vec![7; 500]), expires_at.map(UnixMs));
        batch.put(Cf::Raw, keys::raw(cf, key.as_bytes()), value);
    };
    for number in 0..5000_u64 {
        let expires_at = [None, Some(100), Some(200)][(number % 3) as usize];
        put(RawCf::Default, &format!("n{number:05}"), expires_at);
    }
    put(RawCf::Write, "n", Some(99));
    put(RawCf::Lock, "n", Some(150));
    put(RawCf::Default, "a", Some(1));
    put(RawCf::Default, "z", Some(1));
    engine.write(&batch).expect("write");
    let region = region(b"m", b"y");
    let mut found = Vec::new();
    let mut earliest = None;
    let mut pieces = 0;
    let mut from = None;
    loop {
        let piece = find_expired(&region, from, UnixMs(100), engine.snapshot().as_ref());
        let piece = piece.expect("engine");
        assert!(piece.expired.len() <= 256);
        found.extend(piece.expired);
        earliest = earliest.into_iter().chain(piece.later.iter().map(|(at, _)| *at)).min();
        pieces += 1;
        from = piece.rest;
        if from.is_none() {
            break;
        }
    }
    assert!(pieces >= 8, "{pieces}");
    assert_eq!((found.len(), earliest), (1667 + 1, Some(UnixMs(150))));
    assert!(found.is_sorted_by(|a, b| a < b) && found.contains(&(RawCf::Write, "n".into())));
}

/// Keys with common prefixes and with bytes at the edges of the value range.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(0_u8), Just(b'a'), Just(b'b'), Just(0xfe), Just(0xff)];
    prop::collection::vec(byte, 0..12)
}

proptest! {
    #[test]
    fn any_two_keys_have_a_boundary_between_them(a in key(), b in key()) {
        let previous = a.clone().min(b.clone());
        let next = a.max(b);
        let boundary = boundary_between(&previous, &next);
        prop_assert_eq!(boundary.is_some(), previous != next);
        prop_assert!(boundary.is_none_or(|found| previous[..] < found[..] && found[..] <= next[..]));
    }

    #[test]
    fn keys_that_differ_early_have_an_encoding_between_them(a in key(), b in key()) {
        let previous = a.clone().min(b.clone());
        let next = a.max(b);
        let differ = previous.len() >= 8 && next.len() >= 8 && previous[..8] != next[..8];
        if differ && previous.get(8) != Some(&0xff) {
            prop_assert!(codec::is_boundary(&boundary_between(&previous, &next).expect("they differ")));
        }
    }

    #[test]
    fn a_split_key_never_divides_the_versions_of_a_key(
        raw in prop::collection::btree_set(key(), 0..10),
        users in prop::collection::btree_map(key(), 1_u64..20, 1..20),
        part_bytes in 0_u64..400,
    ) {
        let engine = MemEngine::new();
        let mut batch = WriteBatch::new();
        for key in &raw {
            batch.put(Cf::Raw, keys::raw(RawCf::Default, key), "v");
        }
        let mut count = raw.len() as u64;
        for (user, versions) in &users {
            let key = codec::encode(user);
            batch.put(Cf::Lock, key.clone(), "lock");
            for version in 0..*versions {
                let key = [&key[..], &(!version).to_be_bytes()].concat();
                batch.put(Cf::Write, key.clone(), "write");
                batch.put(Cf::Default, key, "a long value");
            }
            count += 1 + 2 * versions;
        }
        engine.write(&batch).expect("write");
        let region = region(b"", b"");
        let checked = check(region.clone(), part_bytes, &engine);
        prop_assert_eq!(checked.keys, count);
        prop_assert!(checked.split_keys.is_sorted_by(|a, b| a < b));
        for split_key in &checked.split_keys {
            prop_assert!(is_valid_split_key(&region, split_key));
            for (user, versions) in &users {
                let lock = codec::encode(user);
                let oldest = [&lock[..], &[0xff; 8]].concat();
                let newest = [&lock[..], &(!versions).to_be_bytes()].concat();
                let below = [&lock[..], &oldest, &newest].map(|key| key < &split_key[..]);
                prop_assert!(below == [true; 3] || below == [false; 3]);
            }
        }
        // There is always a boundary between two user keys of transactions.
        prop_assert!(part_bytes > 0 || users.len() < 2 || !checked.split_keys.is_empty());
    }

    #[test]
    fn split_keys_are_valid_inside_the_region_and_in_order(
        keys in prop::collection::btree_set(key(), 0..200),
        start in key(), end in key(),
        part_bytes in 0_u64..200,
    ) {
        let region = region(&start.clone().min(end.clone()), &start.max(end));
        let engine = engine_with(keys.iter().map(|key| (RawCf::Default, &key[..], 9)));
        let checked = check(region.clone(), part_bytes, &engine);
        prop_assert!(checked.split_keys.iter().all(|key| is_valid_split_key(&region, key)));
        prop_assert!(checked.split_keys.is_sorted_by(|a, b| a < b));
        let inside = |key: &&Vec<u8>| {
            key[..] >= region.start_key[..]
                && (region.end_key.is_empty() || key[..] < region.end_key[..])
        };
        prop_assert_eq!(checked.keys, keys.iter().filter(inside).count() as u64);
        // No part is empty, and a part is too large only if it cannot be split.
        let mut part = 0_u64;
        let mut split_keys = checked.split_keys.iter().peekable();
        let mut previous: Option<&Vec<u8>> = None;
        for key in keys.iter().filter(inside) {
            if let Some(split_key) = split_keys.next_if(|split_key| split_key[..] <= key[..]) {
                prop_assert!(part > 0 && previous.is_some_and(|before| before[..] < split_key[..]));
                part = 0;
            }
            part += 1;
            previous = Some(key);
        }
        prop_assert!(split_keys.next().is_none() && (part > 0 || checked.keys == 0));
    }
}

/// A snapshot whose default raw family has a sample of 100 rows of 10 bytes at each of `keys`.
struct Sampled {
    rows: Arc<dyn engine::Snapshot>,
    keys: &'static [&'static str],
}

impl engine::Snapshot for Sampled {
    fn get(&self, cf: Cf, key: &[u8]) -> engine::Result<Option<Bytes>> {
        self.rows.get(cf, key)
    }

    fn iter(&self, cf: Cf, range: engine::KeyRange) -> Box<dyn engine::Iter + '_> {
        self.rows.iter(cf, range)
    }

    fn sample(
        &self,
        cf: Cf,
        range: &engine::KeyRange,
        _: u64,
        _: u64,
    ) -> engine::Result<Option<Vec<engine::Sample>>> {
        let sample_at = |key: &&str| {
            let mut sample = engine::Sample::default();
            sample.key = keys::raw(RawCf::Default, key.as_bytes());
            sample.rows = 100;
            sample.row_bytes_max = 11;
            sample.bytes = 1100;
            sample
        };
        let is_sampled = cf == Cf::Raw && range.contains(&[RawCf::Default.tag()]);
        Ok(is_sampled.then(|| self.keys.iter().map(sample_at).collect()))
    }
}

fn check_sampled(engine: &MemEngine, keys: &'static [&str], part_bytes: u64) -> SplitChecked {
    let check = SplitCheck {
        region: Arc::new(region(b"", b"")),
        part_bytes,
        part_keys: 1000,
        plausible_bytes_min: 0,
    };
    measure(check, &Sampled { rows: engine.snapshot(), keys }).expect("measure")
}

#[test]
fn samples_of_one_family_count_beside_the_rows_of_another() {
    let engine = engine_with([(RawCf::Lock, &b"z"[..], 1999)]);
    let checked = check_sampled(&engine, &["a", "b", "c", "d"], 3000);
    assert_eq!((checked.bytes, checked.keys), (6000, 401));
    assert_eq!(checked.split_keys, [boundary_between(b"c", b"d").unwrap()]);
}

#[test]
fn a_large_region_is_read_if_its_samples_have_no_split_key() {
    let engine = engine_with([(RawCf::Default, &b"a"[..], 999), (RawCf::Default, b"b", 9)]);
    let checked = check_sampled(&engine, &["a"], 600);
    assert_eq!(checked.split_keys, [boundary_between(b"a", b"b").unwrap()]);
}

#[test]
fn a_region_is_read_if_its_samples_lack_what_was_written() {
    let engine = engine_with([(RawCf::Default, &b"a"[..], 999), (RawCf::Default, b"b", 3999)]);
    let estimated = check_sampled(&engine, &["a"], 9000);
    assert_eq!(estimated.bytes, 1000);
    let check = SplitCheck { plausible_bytes_min: 3000, ..estimated.check };
    let checked = measure(check, &Sampled { rows: engine.snapshot(), keys: &["a"] }).unwrap();
    assert_eq!(checked.bytes, 5000);
}
