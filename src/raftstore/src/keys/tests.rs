//! Round trips, key order, and the pinned storage format.

use proptest::prelude::*;

use super::*;
use proto::codec;

fn any_family() -> impl Strategy<Value = Family> {
    proptest::sample::select(&Family::ALL[..])
}

/// A key in the format of the family.
fn form(family: Family, user_key: &[u8], timestamp: u64) -> Bytes {
    let mut key = match family {
        Family::Raw(_) => return Bytes::copy_from_slice(user_key),
        Family::Default | Family::Lock | Family::Write => codec::encode(user_key).to_vec(),
    };
    if family != Family::Lock {
        key.extend_from_slice(&(!timestamp).to_be_bytes());
    }
    key.into()
}

fn any_key() -> impl Strategy<Value = Key> {
    let number = prop_oneof![Just(0), Just(u64::MAX), any::<u64>()];
    let id = number.clone().prop_map(RegionId::from);
    prop_oneof![
        Just(Key::StoreIdent),
        id.clone().prop_map(Key::RegionState),
        id.clone().prop_map(Key::LostEntries),
        number.clone().prop_map(|store| Key::Incarnation(store.into())),
        Just(Key::Fence),
        number.clone().prop_map(Key::Recovery),
        id.clone().prop_map(Key::PendingSnapshot),
        id.clone().prop_map(Key::ApplyState),
        id.clone().prop_map(Key::HardState),
        (id.clone(), number.clone()).prop_map(|(r, i)| Key::LogEntry(r, LogIndex(i))),
        (id, number).prop_map(|(r, c)| Key::Session(r, ClientId(c))),
        (any_family(), proptest::collection::vec(any::<u8>(), 0..40), any::<u64>())
            .prop_map(|(family, key, ts)| Key::Data(family, form(family, &key, ts))),
    ]
}

fn contains(range: &KeyRange, key: &[u8]) -> bool {
    range.lower.as_ref() <= key && range.upper.as_ref().is_none_or(|upper| key < upper)
}

proptest! {
    #[test]
    fn every_key_survives_a_round_trip(key in any_key()) {
        prop_assert_eq!(Key::decode(key.cf(), &key.encode()), Ok(key));
    }

    #[test]
    fn two_keys_never_share_bytes(a in any_key(), b in any_key()) {
        let same_place = a.cf() == b.cf() && a.encode() == b.encode();
        prop_assert_eq!(same_place, a == b);
    }

    #[test]
    fn decode_accepts_only_what_encode_yields(
        cf in proptest::sample::select(&Cf::ALL[..]),
        bytes in proptest::collection::vec(prop_oneof![0..4_u8, 0xf0..=0xff_u8], 0..20),
    ) {
        if let Ok(key) = Key::decode(cf, &bytes) {
            prop_assert_eq!(key.encode().to_vec(), bytes);
        }
    }

    #[test]
    fn log_order_is_index_order(region in any::<u64>(), a in any::<u64>(), b in any::<u64>()) {
        let key = |index| Key::LogEntry(region.into(), LogIndex(index)).encode();
        prop_assert_eq!(key(a).cmp(&key(b)), a.cmp(&b));
    }

    #[test]
    fn a_regions_ranges_hold_its_own_records_only(
        region in any::<u64>(), other in any::<u64>(), number in any::<u64>(),
    ) {
        let region = RegionId::from(region);
        let other = RegionId::from(other);
        let entry = Key::LogEntry(other, LogIndex(number)).encode();
        prop_assert_eq!(contains(&log_range_all(region), &entry), region == other);
        let session = Key::Session(other, ClientId(number)).encode();
        prop_assert_eq!(contains(&session_range(region), &session), region == other);
    }

    #[test]
    fn a_familys_range_is_the_regions_range(
        users in any::<[Vec<u8>; 3]>(), families in (any_family(), any_family()), ts in any::<u64>(),
    ) {
        let boundary = |user: &[u8]| if user.is_empty() { Bytes::new() } else { codec::encode(user) };
        let start = boundary(&users[0]);
        let end = boundary(&users[1]);
        let key = form(families.1, &users[2], ts);
        let inside = key >= start && (end.is_empty() || key < end);
        let range = families.0.range(&start, &end);
        let engine_key = families.1.engine_key(&key);
        let held = families.0.cf() == families.1.cf() && contains(&range, &engine_key);
        prop_assert_eq!(held, inside && families.0 == families.1);
        prop_assert_eq!(region_key(families.1.cf(), &engine_key), &key[..]);
        let (lower, upper) = families.0.bounds(&start, &end);
        prop_assert_eq!(range, KeyRange::new(lower, upper));
    }

    #[test]
    fn a_boundary_has_all_versions_of_a_key_on_one_side(
        user in any::<Vec<u8>>(), boundary in any::<Vec<u8>>(), times in any::<[u64; 2]>(),
    ) {
        let boundary = codec::encode(&boundary);
        let side = |family, ts| form(family, &user, ts) < boundary;
        let lock = side(Family::Lock, 0);
        for ts in times.into_iter().chain([0, u64::MAX]) {
            prop_assert_eq!(side(Family::Write, ts), lock);
            prop_assert_eq!(side(Family::Default, ts), lock);
        }
    }

    #[test]
    fn a_raw_range_is_the_users_range(
        bounds in any::<[Vec<u8>; 2]>(), key in any::<Vec<u8>>(), tags in (0..3u8, 0..3u8),
    ) {
        let cf = |tag| RawCf::from_tag(tag).expect("three tags");
        let [start, end] = bounds;
        let inside = key >= start && (end.is_empty() || key < end) && tags.0 == tags.1;
        let range = raw_range(cf(tags.0), &start, &end);
        prop_assert_eq!(contains(&range, &raw(cf(tags.1), &key)), inside);
    }
}

#[test]
fn the_layout_on_disk_is_pinned() {
    let region = RegionId::from(0x0102);
    let hex = |key: Key| key.encode().iter().map(|b| format!("{b:02x}")).collect::<String>();
    assert_eq!(hex(Key::StoreIdent), "01");
    assert_eq!(hex(Key::LostEntries(region)), "080000000000000102");
    assert_eq!(hex(Key::Incarnation(3.into())), "090000000000000003");
    assert_eq!(hex(Key::SchedulerCheckpoint), "10");
    assert_eq!(hex(Key::Fence), "0a");
    assert_eq!(hex(Key::Recovery(3)), "0b0000000000000003");
    assert_eq!(hex(Key::RegionState(region)), "020000000000000102");
    assert_eq!(hex(Key::LogEntry(region, LogIndex(5))), "0600000000000001020000000000000005");
    assert_eq!(hex(Key::Session(region, ClientId(9))), "0700000000000001020000000000000009");
    let data = |family| hex(Key::Data(family, form(family, b"k", 5)));
    assert_eq!(data(Family::Raw(RawCf::Write)), "026b");
    assert_eq!(data(Family::Lock), "6b00000000000000f8");
    assert_eq!(data(Family::Write), "6b00000000000000f8fffffffffffffffa");
    assert_eq!(data(Family::Write), data(Family::Default));
    let places: Vec<_> = Family::ALL.map(|family| (family.number(), family.cf())).into();
    let raw = |tag| (tag, Cf::Raw);
    let txn = [(3, Cf::Default), (4, Cf::Lock), (5, Cf::Write)];
    assert_eq!(places, [&[raw(0), raw(1), raw(2)], &txn[..]].concat());
    for family in Family::ALL {
        assert_eq!(Family::from_number(family.number()), Some(family));
    }
    assert_eq!(Family::from_number(6), None);
}

#[test]
fn the_last_region_covers_the_longest_keys() {
    let longest = vec![u8::MAX; proto::limits::KEY_BYTES_MAX];
    let region = metapb::Region { id: 1, ..Default::default() };
    for (family, (cf, range)) in Family::ALL.into_iter().zip(data_ranges(&region)) {
        let key = Key::Data(family, form(family, &longest, 0));
        assert!(cf == key.cf() && contains(&range, &key.encode()), "{family:?}");
        assert!(range.upper.is_some(), "the engine needs an upper bound to delete up to");
    }
    let longer = codec::encode(&[&longest[..], b"12345678"].concat());
    assert!(!Family::Lock.is_well_formed(&longer));
    let malformed = KeyDecodeError { cf: Cf::Lock, key: longer.clone() };
    assert_eq!(Key::decode(Cf::Lock, &longer), Err(malformed));
}
