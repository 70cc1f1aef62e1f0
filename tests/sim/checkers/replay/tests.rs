//! A valid history passes, and each kind of violation is found.

use super::*;

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// Two sequential transactions: the first writes both keys, the second reads them and changes one.
fn valid_history() -> (Vec<Transaction>, Versions) {
    let first = Transaction {
        start_ts: 10,
        is_serializable: false,
        began: Moment(1),
        reads: vec![Read { key: bytes("x"), at: 10, value: None, locked: false }],
        locked: BTreeMap::new(),
        writes: BTreeMap::from([(bytes("x"), Some(bytes("1"))), (bytes("y"), Some(bytes("1")))]),
        committing: Moment(2),
        ended: Moment(3),
        end: End::Committed(20),
    };
    let read = |key, at, locked| Read { key: bytes(key), at, value: Some(bytes("1")), locked };
    let second = Transaction {
        start_ts: 30,
        is_serializable: false,
        began: Moment(4),
        reads: vec![read("y", 30, false), read("x", 35, true)],
        locked: BTreeMap::from([(bytes("x"), 35)]),
        writes: BTreeMap::from([(bytes("x"), None)]),
        committing: Moment(5),
        ended: Moment(6),
        end: End::Committed(40),
    };
    let version = |start_ts, change| Version { start_ts, change };
    let put = Change::Put(bytes("1"));
    let versions = Versions::from([
        (
            bytes("x"),
            BTreeMap::from([(20, version(10, put.clone())), (40, version(30, Change::Delete))]),
        ),
        (bytes("y"), BTreeMap::from([(20, version(10, put))])),
    ]);
    (vec![first, second], versions)
}

#[test]
fn valid_history_passes() {
    let (transactions, versions) = valid_history();
    assert_eq!(check(&transactions, &versions), Ok(()));
    assert_eq!(value_at(&versions, &bytes("x"), 39), Some(&bytes("1")));
    assert_eq!(value_at(&versions, &bytes("x"), 40), None);
}

#[test]
fn unknown_outcome_may_be_applied_or_not() {
    let (mut transactions, mut versions) = valid_history();
    transactions[1].end = End::Unknown;
    assert_eq!(check(&transactions, &versions), Ok(()));
    versions.get_mut(&bytes("x")).expect("there").remove(&40);
    assert_eq!(check(&transactions, &versions), Ok(()));
}

#[test]
fn write_skew_is_a_violation_only_of_a_serializable_transaction() {
    let (mut transactions, mut versions) = valid_history();
    transactions[1].is_serializable = true;
    assert_eq!(check(&transactions, &versions), Ok(()));

    let concurrent = Version { start_ts: 31, change: Change::Delete };
    versions.get_mut(&bytes("y")).expect("there").insert(38, concurrent);
    for end in [End::Committed(40), End::Unknown] {
        transactions[1].end = end;
        assert!(check(&transactions, &versions).unwrap_err().what.contains("write skew"));
    }

    transactions[1].is_serializable = false;
    assert_eq!(check(&transactions, &versions), Ok(()));
}

#[test]
fn transactions_of_one_timestamp_must_have_an_order() {
    let tie = |(reader, writer)| Tie { index: 0, reader, writer };
    assert_eq!(check_ties([(1, 2), (2, 3), (1, 3)].map(tie).into()), Ok(()));
    assert!(check_ties([(1, 2), (2, 3), (3, 2)].map(tie).into()).is_err());
}

#[test]
fn a_change_before_a_lock_is_a_lost_update_only_if_the_key_was_read_before_it() {
    let (mut transactions, mut versions) = valid_history();
    transactions[1].is_serializable = true;
    let concurrent = Version { start_ts: 31, change: Change::Put(bytes("1")) };
    versions.get_mut(&bytes("x")).expect("there").insert(33, concurrent);
    assert_eq!(check(&transactions, &versions), Ok(()));

    transactions[1].reads[1].at = 30;
    assert!(check(&transactions, &versions).unwrap_err().what.contains("lost update"));
}

/// Breaks each rule in every possible way. The texts are parts of the expected messages.
#[test]
fn violations_are_found() {
    type Corrupt = fn(&mut Vec<Transaction>, &mut Versions);
    let violations: [(&str, Corrupt); 13] = [
        ("read nothing", |all, _| all[1].reads[0].value = None),
        ("but the value was nothing", |all, _| all[0].reads[0].value = Some(bytes("1"))),
        ("read nothing", |all, _| all[1].reads[1].value = None),
        // This is a lost update.
        ("overlaps", |all, versions| {
            all[1].locked = BTreeMap::new();
            all[1].reads = vec![];
            all[1].start_ts = 15;
            all[1].began = Moment(1);
            at(versions, "x", 40).start_ts = 15;
        }),
        ("starts at 19", |all, versions| {
            all[1].start_ts = 19;
            all[1].reads = vec![];
            at(versions, "x", 40).start_ts = 19;
        }),
        ("commits at 12", |all, versions| {
            let mut late = all[0].clone();
            late.start_ts = 5;
            late.reads = vec![];
            late.committing = Moment(4);
            late.ended = Moment(7);
            late.end = End::Committed(12);
            late.writes = BTreeMap::from([(bytes("z"), None)]);
            let version = Version { start_ts: 5, change: Change::Delete };
            versions.insert(bytes("z"), BTreeMap::from([(12, version)]));
            all.push(late);
        }),
        ("is lost", |all, _| {
            let mut lost = all[1].clone();
            lost.start_ts = 50;
            lost.end = End::Committed(60);
            lost.reads = vec![];
            all.push(lost);
        }),
        ("has failed, but was applied", |all, _| all[1].end = End::Failed),
        ("was applied in part", |all, versions| {
            drop(versions.remove(&bytes("y")));
            all[1].reads.clear();
        }),
        ("was applied at different timestamps", |all, versions| {
            let y = versions.get_mut(&bytes("y")).expect("there");
            let version = y.remove(&20).expect("there");
            y.insert(21, version);
            all[1].reads.clear();
        }),
        ("was acknowledged at 41", |all, _| all[1].end = End::Committed(41)),
        ("was applied in part", |all, _| {
            all[1].writes.insert(bytes("x"), Some(bytes("2")));
        }),
        ("which its client did not write", |all, _| drop(all[0].writes.remove(&bytes("y")))),
    ];
    for (expected, corrupt) in violations {
        let (mut transactions, mut versions) = valid_history();
        corrupt(&mut transactions, &mut versions);
        let verdict = check(&transactions, &versions).expect_err(expected);
        assert!(verdict.what.contains(expected), "{expected}: {}", verdict.what);
    }
}

fn at<'a>(versions: &'a mut Versions, key: &'static str, commit_ts: u64) -> &'a mut Version {
    let history = versions.get_mut(&bytes(key)).expect("a key of the valid history");
    history.get_mut(&commit_ts).expect("a version of the valid history")
}

/// A lock without a write is a conflict for writers, too.
#[test]
fn lock_conflicts_like_a_write() {
    let (mut transactions, mut versions) = valid_history();
    let lock = Version { start_ts: 25, change: Change::Lock };
    versions.get_mut(&bytes("x")).expect("there").insert(38, lock);
    assert_eq!(value_at(&versions, &bytes("x"), 39), Some(&bytes("1")));
    transactions[1].reads.clear();
    let verdict = check(&transactions, &versions).expect_err("38 is after the lock at 35");
    assert!(verdict.what.contains("overlaps"), "{}", verdict.what);
}
