//! Compare-and-swap, and values that expire. The command contains the time that decides.

use super::*;
use crate::raw_value;

fn expiring(key: &'static str, value: &'static str, expires_at: u64) -> RegionWrite {
    let expires_at = UnixMs(expires_at);
    RegionWrite::PutExpiring {
        cf: RawCf::Default,
        key: key.into(),
        value: value.into(),
        expires_at,
    }
}

fn swap(
    key: &'static str,
    expected: Option<&'static str>,
    value: &'static str,
    now: u64,
) -> RegionWrite {
    RegionWrite::CompareAndSwap {
        cf: RawCf::Default,
        key: key.into(),
        expected: expected.map(Bytes::from),
        value: value.into(),
        expires_at: None,
        now: UnixMs(now),
    }
}

fn swapped(swapped: bool, previous: Option<&'static str>) -> WriteResult {
    WriteResult::Swapped { swapped, previous: previous.map(Bytes::from) }
}

#[test]
fn a_failed_swap_cancels_its_whole_request() {
    let mut fixture = Fixture::new();
    let one = |mutation| mutate(vec![mutation]);
    assert_eq!(fixture.one(one(swap("k", Some("x"), "1", 0))), swapped(false, None));
    assert_eq!(fixture.one(one(swap("k", None, "1", 0))), swapped(true, None));
    let both = |expected| mutate(vec![put("l", "beside"), swap("k", Some(expected), "2", 0)]);
    assert_eq!(fixture.one(both("x")), swapped(false, Some("1")));
    assert_eq!((fixture.get("k").as_deref(), fixture.get("l")), (Some("1"), None));
    assert_eq!(fixture.one(both("1")), swapped(true, Some("1")));
    assert_eq!(
        (fixture.get("k").as_deref(), fixture.get("l").as_deref()),
        (Some("2"), Some("beside"))
    );
    // Two requests in one entry see each other's effects.
    let racing = vec![one(swap("k", Some("2"), "3", 0)), one(swap("k", Some("2"), "4", 0))];
    assert_eq!(
        fixture.write(racing),
        [Ok(swapped(true, Some("2"))), Ok(swapped(false, Some("3")))]
    );
}

#[test]
fn expiry_is_decided_by_the_time_in_the_command() {
    let mut fixture = Fixture::new();
    let one = |mutation| mutate(vec![mutation]);
    let append_at = |now| RegionWrite::Append {
        cf: RawCf::Default,
        key: "k".into(),
        value: "+".into(),
        now: UnixMs(now),
    };
    let stored = |fixture: &Fixture| {
        let stored = fixture.engine.get(Cf::Raw, &keys::raw(RawCf::Default, b"k")).expect("get");
        let found = raw_value::decode(stored?).expect("a value");
        Some((String::from_utf8(found.value.to_vec()).expect("text"), found.expires_at))
    };
    fixture.one(one(expiring("k", "v", 100)));
    assert_eq!(fixture.one(one(append_at(99))), WriteResult::Appended { value_bytes: 2 });
    assert_eq!(stored(&fixture), Some(("v+".to_owned(), Some(UnixMs(100)))), "it keeps its expiry");
    let remove =
        |now| RegionWrite::DeleteExpired { cf: RawCf::Default, key: "k".into(), now: UnixMs(now) };
    fixture.one(one(remove(99)));
    assert!(stored(&fixture).is_some(), "not yet");
    assert_eq!(fixture.one(one(append_at(100))), WriteResult::Appended { value_bytes: 1 });
    assert_eq!(stored(&fixture), Some(("+".to_owned(), None)), "a new value");
    fixture.one(one(remove(u64::MAX)));
    assert!(stored(&fixture).is_some(), "it stays for ever");
    fixture.one(one(expiring("k", "v", 100)));
    assert_eq!(fixture.one(one(swap("k", Some("v"), "w", 100))), swapped(false, None));
    fixture.one(one(remove(100)));
    assert_eq!(stored(&fixture), None);
}

#[test]
fn a_swap_that_keeps_an_expiry_fails_for_any_other() {
    for (stored, expected) in [(99, false), (100, true), (101, false)] {
        let mut fixture = Fixture::new();
        fixture.one(mutate(vec![expiring("k", "1", stored)]));
        let keeping = mutate(vec![RegionWrite::CompareAndSwap {
            cf: RawCf::Default,
            key: "k".into(),
            expected: Some("1".into()),
            value: "2".into(),
            expires_at: Some(UnixMs(100)),
            now: UnixMs::MAX,
        }]);
        assert_eq!(fixture.one(keeping), swapped(expected, expected.then_some("1")), "{stored}");
    }
}

#[test]
fn a_retried_swap_gets_its_first_result() {
    let mut fixture = Fixture::new();
    fixture.one(open_session(1));
    fixture.one(mutate(vec![put("k", "1")]));
    let won = || once(1, 1, swap("k", Some("1"), "2", 0));
    assert_eq!(fixture.one(won()), swapped(true, Some("1")));
    fixture.one(mutate(vec![put("k", "1")]));
    assert_eq!(fixture.one(won()), swapped(true, Some("1")), "not done again");
    assert_eq!(fixture.get("k").as_deref(), Some("1"));
    let lost = || once(1, 2, swap("k", Some("x"), "3", 0));
    assert_eq!(fixture.one(lost()), swapped(false, Some("1")));
    fixture.one(mutate(vec![put("k", "x")]));
    assert_eq!(fixture.one(lost()), swapped(false, Some("1")), "it stays lost");
    assert_eq!(fixture.get("k").as_deref(), Some("x"));
    // A session stores no large value; a retry is told so.
    let large: &'static str = "0".repeat(5000).leak();
    fixture.one(mutate(vec![put("k", large)]));
    let lost = || once(1, 3, swap("k", Some("x"), "4", 0));
    assert_eq!(fixture.one(lost()), swapped(false, Some(large)));
    let WriteResult::Refused { reason } = fixture.one(lost()) else {
        panic!("the value is stored")
    };
    assert!(reason.contains("nothing was changed"), "{reason}");
    let won = || once(1, 4, swap("k", Some(large), "5", 0));
    assert_eq!(fixture.one(won()), swapped(true, Some(large)));
    assert_eq!(fixture.one(won()), swapped(true, Some(large)), "the repetition says it again");
    assert_eq!(fixture.get("k").as_deref(), Some("5"));
}
