//! Error texts of invalid requests, and the response shapes that clients rely on.

use bytes::Bytes;
use proto::errorpb::Cause;
use proto::kvrpcpb::prewrite_request::{self, ForUpdateTsConstraint};
use proto::kvrpcpb::*;
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::validation::KEYS_MAX;
use super::{ParsedRequest, Rpc, key_error};
use crate::command::{Command, PessimisticAction, Reply, TxnStatus};
use crate::key::Key;
use crate::key_error::ConflictReason;
use crate::key_error::{Assertion as Claim, KeyError as Error};
use crate::read::Read;
use crate::record::{Lock, LockKind};
use crate::time_stamp::TimeStamp;

fn key() -> Bytes {
    Bytes::from_static(b"k")
}

/// The error text, which begins with the name of the field.
#[track_caller]
fn assert_refused<R: Rpc>(request: R, field: &str) {
    let refusal = request.parse().expect_err("it should be refused").to_string();
    assert!(refusal.starts_with(field), "{refusal:?} does not name {field}");
}

fn put() -> Mutation {
    Mutation { op: Op::Put.into(), key: key(), value: key(), ..Mutation::default() }
}

fn prewrite(mutation: Mutation) -> PrewriteRequest {
    PrewriteRequest {
        mutations: vec![mutation],
        primary_lock: key(),
        start_version: 10,
        lock_ttl: 100,
        ..PrewriteRequest::default()
    }
}

#[test]
fn an_invalid_prewrite_names_the_field() {
    let with = |change: &dyn Fn(&mut PrewriteRequest)| {
        let mut request = prewrite(put());
        change(&mut request);
        request
    };
    type MutationOp<'a> = &'a dyn Fn(&mut PrewriteRequest);
    let refused: [(&str, MutationOp<'_>); 22] = [
        ("mutations.key: empty", &|r| r.mutations[0].key = Bytes::new()),
        ("mutations.key: 8193 bytes; the limit is 8192 (KeyTooLarge)", &|r| {
            r.mutations[0].key = vec![0; KEY_BYTES_MAX + 1].into()
        }),
        ("mutations.value", &|r| r.mutations[0].value = vec![0; VALUE_BYTES_MAX + 1].into()),
        ("mutations.op: Rollback", &|r| r.mutations[0].op = Op::Rollback.into()),
        ("mutations.op: PessimisticLock", &|r| r.mutations[0].op = Op::PessimisticLock.into()),
        ("mutations.op: unknown: 77", &|r| r.mutations[0].op = 77),
        ("mutations.op: CheckNotExists", &|r| {
            r.mutations[0].op = Op::CheckNotExists.into();
            r.for_update_ts = 11;
        }),
        ("mutations.assertion: unknown: 9", &|r| r.mutations[0].assertion = 9),
        ("assertion_level: unknown: 9", &|r| r.assertion_level = 9),
        ("mutations: 131073", &|r| r.mutations = vec![put(); KEYS_MAX + 1]),
        ("mutations: ", &|r| {
            r.mutations = vec![Mutation { value: vec![0; VALUE_BYTES_MAX].into(), ..put() }; 2];
        }),
        ("primary_lock: empty", &|r| r.primary_lock = Bytes::new()),
        ("start_version: zero", &|r| r.start_version = 0),
        ("start_version", &|r| r.start_version = u64::MAX),
        ("for_update_ts", &|r| r.for_update_ts = u64::MAX),
        ("for_update_ts: zero", &|r| {
            r.pessimistic_actions =
                vec![prewrite_request::PessimisticAction::DoPessimisticCheck.into()];
        }),
        ("pessimistic_actions: unknown: 9", &|r| {
            r.pessimistic_actions = vec![9];
            r.for_update_ts = 11;
        }),
        ("min_commit_ts", &|r| r.min_commit_ts = u64::MAX),
        ("secondaries: empty", &|r| {
            r.use_async_commit = true;
            r.secondaries = vec![Bytes::new()];
        }),
        ("skip_constraint_check: not served", &|r| r.skip_constraint_check = true),
        ("for_update_ts_constraints: not served", &|r| {
            r.for_update_ts_constraints = vec![ForUpdateTsConstraint::default()];
        }),
        ("txn_file_chunks: not served", &|r| r.txn_file_chunks = vec![1]),
    ];
    for (name, change) in refused {
        assert_refused(with(change), name);
    }
}

#[test]
fn requests_of_the_published_client_are_accepted() {
    let mut request = prewrite(put());
    // The published client fills the secondaries of two-phase commits, too, and sends the actions
    // of the whole transaction.
    request.secondaries = vec![Bytes::from_static(b"s")];
    request.pessimistic_actions =
        vec![prewrite_request::PessimisticAction::DoPessimisticCheck.into(); 5];
    request.for_update_ts = 12;
    request.txn_size = u64::MAX;
    let Ok(ParsedRequest::Command(Command::Prewrite(command))) = request.parse() else {
        panic!("admitted")
    };
    assert_eq!((command.async_commit, command.mutations.len()), (None, 1));
    assert_eq!(command.mutations[0].pessimistic_action, PessimisticAction::DoPessimisticCheck);
    let cleanup = CheckTxnStatusRequest {
        primary_key: key(),
        lock_ts: 10,
        current_ts: u64::MAX,
        rollback_if_not_exist: true,
        ..CheckTxnStatusRequest::default()
    };
    assert!(cleanup.parse().is_ok());
    let newest = GetRequest { key: key(), version: u64::MAX, ..GetRequest::default() };
    assert!(newest.parse().is_ok());
}

#[test]
fn other_commands_are_refused_by_name() {
    let commit = CommitRequest { start_version: 10, keys: vec![key()], ..CommitRequest::default() };
    for commit_version in [0, 9, 10, u64::MAX] {
        assert_refused(CommitRequest { commit_version, ..commit.clone() }, "commit_version");
    }
    assert_refused(
        CommitRequest { commit_version: 11, is_txn_file: true, ..commit },
        "is_txn_file",
    );
    let resolve = ResolveLockRequest { start_version: 10, ..ResolveLockRequest::default() };
    assert_refused(ResolveLockRequest { commit_version: 5, ..resolve.clone() }, "commit_version");
    let txn_infos = vec![TxnInfo { txn: 5, status: 5, ..TxnInfo::default() }];
    assert_refused(ResolveLockRequest { txn_infos, ..resolve.clone() }, "txn_infos.status");
    let txn_infos = vec![TxnInfo { txn: 5, ..TxnInfo::default() }];
    assert_refused(ResolveLockRequest { txn_infos, keys: vec![key()], ..resolve }, "keys");
    let many = BatchRollbackRequest {
        start_version: 1,
        keys: vec![key(); KEYS_MAX + 1],
        ..BatchRollbackRequest::default()
    };
    assert_refused(many, "keys: 131073");
    assert_refused(
        TxnHeartBeatRequest { start_version: 1, ..TxnHeartBeatRequest::default() },
        "primary_lock",
    );
    assert_refused(
        CheckTxnStatusRequest { primary_key: key(), ..CheckTxnStatusRequest::default() },
        "lock_ts",
    );
    let unborn =
        CheckSecondaryLocksRequest { keys: vec![key()], ..CheckSecondaryLocksRequest::default() };
    assert_refused(unborn, "start_version");
    let whole =
        PessimisticRollbackRequest { start_version: 1, ..PessimisticRollbackRequest::default() };
    assert_refused(whole, "keys: none");
}

#[test]
fn pessimistic_locks_are_refused_by_name() {
    let mutation = Mutation { op: Op::PessimisticLock.into(), key: key(), ..Mutation::default() };
    let good = PessimisticLockRequest {
        mutations: vec![mutation],
        primary_lock: key(),
        start_version: 10,
        for_update_ts: 10,
        ..PessimisticLockRequest::default()
    };
    assert!(good.clone().parse().is_ok());
    assert_refused(
        PessimisticLockRequest { mutations: vec![put()], ..good.clone() },
        "mutations.op: Put",
    );
    assert_refused(
        PessimisticLockRequest { for_update_ts: 0, ..good.clone() },
        "for_update_ts: zero",
    );
    assert!(PessimisticLockRequest { for_update_ts: 9, ..good.clone() }.parse().is_ok());
    assert_refused(
        PessimisticLockRequest { lock_only_if_exists: true, ..good.clone() },
        "lock_only_if_exists",
    );
    assert_refused(PessimisticLockRequest { wake_up_mode: 1, ..good.clone() }, "wake_up_mode");
    assert_refused(PessimisticLockRequest { wake_up_mode: 7, ..good }, "wake_up_mode: unknown");
}

#[test]
fn shared_locks_are_refused_by_name() {
    let mutations = |op| vec![Mutation { op, key: key(), ..Default::default() }];
    let primary_lock = key();
    let start_version = 10;
    let lock = PessimisticLockRequest { for_update_ts: 10, start_version, ..Default::default() };
    let lock = PessimisticLockRequest { mutations: mutations(8), primary_lock: key(), ..lock };
    assert_refused(lock, "mutations.op SharedPessimisticLock: not served");
    let prewrite = PrewriteRequest { primary_lock, start_version, ..Default::default() };
    assert_refused(
        PrewriteRequest { mutations: mutations(7), ..prewrite },
        "mutations.op SharedLock",
    );
}

#[test]
fn reads_are_refused_by_name() {
    let context = |isolation_level: i32| Some(Context { isolation_level, ..Context::default() });
    let get = |context| GetRequest { key: key(), version: 10, context, ..GetRequest::default() };
    assert!(get(context(IsolationLevel::Rc.into())).parse().is_ok());
    assert_refused(get(context(IsolationLevel::RcCheckTs.into())), "context.isolation_level");
    assert_refused(get(context(9)), "context.isolation_level");
    assert!(GetRequest { version: 1, ..GetRequest::default() }.parse().is_ok(), "it is absent");
    let empty = BatchGetRequest { keys: vec![Bytes::new()], ..BatchGetRequest::default() };
    assert!(empty.parse().is_ok());
    assert_refused(
        ScanRequest { limit: 1, sample_step: 2, ..ScanRequest::default() },
        "sample_step",
    );
    let hint = Context { resolved_locks: vec![7], ..Context::default() };
    let Ok(ParsedRequest::Read(Read::Get(get))) = get(Some(hint)).parse() else {
        panic!("admitted")
    };
    assert!(get.view.bypass_locks.contains(&TimeStamp::new(7)));
}

#[test]
fn an_invalid_request_becomes_a_visible_key_error() {
    let context = Some(Context { isolation_level: 9, ..Context::default() });
    let refusal = GetRequest { context, ..GetRequest::default() }.parse().unwrap_err();
    let abort = GetRequest::invalid_request(refusal).error.unwrap().abort;
    assert!(abort.starts_with("context.isolation_level"), "{abort}");
    // Clients that only look at the rows find the error in a row.
    let refusal = ScanRequest { sample_step: 2, ..ScanRequest::default() }.parse().unwrap_err();
    let response = ScanRequest::invalid_request(refusal);
    assert!(response.pairs[0].error.as_ref().is_some_and(|error| !error.abort.is_empty()));
}

#[test]
fn a_reverse_scan_turns_its_bounds() {
    let range_of = |reverse, start: &'static str, end: &'static str| {
        let start_key = Bytes::from(start);
        let end_key = Bytes::from(end);
        let request =
            ScanRequest { start_key, end_key, limit: 1, reverse, ..ScanRequest::default() };
        let Ok(ParsedRequest::Read(Read::Scan(scan))) = request.parse() else { panic!("admitted") };
        scan.range
    };
    let a = Key::from_user(b"a");
    let b = Key::from_user(b"b");
    assert_eq!(range_of(true, "b", "a"), range_of(false, "a", "b"));
    assert_eq!(
        range_of(false, "a", "b"),
        engine::KeyRange::new(a.encoded().clone(), b.encoded().clone())
    );
    assert_eq!(range_of(true, "", ""), engine::KeyRange::all());
}

/// Any other shape makes the published client panic.
#[test]
fn a_status_has_one_of_three_shapes() {
    let lock = Box::new(Lock::new(LockKind::Put, key(), 10.into(), 0));
    for status in [
        TxnStatus::Committed(20.into()),
        TxnStatus::RolledBack,
        TxnStatus::TtlExpireRollback,
        TxnStatus::TtlExpirePessimisticRollback,
        TxnStatus::LockNotExistRollback,
        TxnStatus::LockNotExistDoNothing,
        TxnStatus::Locked { key: key(), lock: lock.clone(), min_commit_ts_pushed: false },
        TxnStatus::Locked { key: key(), lock, min_commit_ts_pushed: true },
    ] {
        let response = CheckTxnStatusRequest::respond(Reply::CheckTxnStatus(Ok(status.clone())));
        let shape =
            (response.commit_version > 0, response.lock_ttl > 0, response.lock_info.is_some());
        let expected = match status {
            TxnStatus::Committed(_) => (true, false, false),
            TxnStatus::Locked { .. } => (false, true, true),
            _ => (false, false, false),
        };
        assert_eq!(shape, expected, "{status:?}");
        assert!((0..=5).contains(&response.action));
    }
}

/// JuiceFS repeats a transaction only if the text has this name.
#[test]
fn a_missing_lock_has_the_name_that_tikv_gives_it() {
    let error = key_error(Error::Retryable("no lock".to_owned()));
    assert_eq!(error.retryable, "TxnLockNotFound: no lock");
}

/// Java's client divides a transaction by size only, into at most 32768 keys.
#[test]
fn a_request_may_have_many_short_keys() {
    let keys = vec![key(); 32 << 10];
    let commit =
        CommitRequest { start_version: 10, commit_version: 11, keys, ..CommitRequest::default() };
    assert!(commit.parse().is_ok());
}

#[test]
fn the_code_of_an_abort_does_not_depend_on_its_message() {
    let cause = |error| key_error(error).abort_cause();
    assert_eq!(cause(Error::BelowSafePoint("no".to_owned())), Cause::BelowSafePoint);
    assert_eq!(cause(Error::Abort("cannot change key safe point".to_owned())), Cause::Other);
    assert_eq!(cause(Error::Corrupt("key REPLY_BYTES_MAX".to_owned())), Cause::Other);
}

#[test]
fn every_key_error_sets_one_field() {
    let lock = Box::new(Lock::new(LockKind::Delete, key(), 10.into(), 0));
    let ts = TimeStamp::new(1);
    let errors = [
        Error::Locked { key: key(), lock: lock.clone() },
        Error::Retryable("again".to_owned()),
        Error::Abort("no".to_owned()),
        Error::Conflict {
            start_ts: ts,
            conflict_start_ts: 2.into(),
            conflict_commit_ts: 3.into(),
            key: key(),
            primary: key(),
            reason: ConflictReason::Optimistic,
        },
        Error::AlreadyExist { key: key() },
        Error::Deadlock { lock_ts: ts, lock_key: key(), wait_chain: vec![] },
        Error::CommitTsExpired {
            start_ts: ts,
            attempted_commit_ts: ts,
            key: key(),
            min_commit_ts: ts,
        },
        Error::TxnNotFound { start_ts: ts, primary: key() },
        Error::AssertionFailed {
            start_ts: ts,
            key: key(),
            assertion: Claim::Exist,
            existing_start_ts: ts,
            existing_commit_ts: ts,
        },
        Error::PrimaryMismatch { key: key(), lock },
    ];
    for (at, error) in errors.into_iter().enumerate() {
        let response = key_error(error);
        let set = [
            response.locked.is_some(),
            !response.retryable.is_empty(),
            !response.abort.is_empty(),
            response.conflict.is_some(),
            response.already_exist.is_some(),
            response.deadlock.is_some(),
            response.commit_ts_expired.is_some(),
            response.txn_not_found.is_some(),
            response.assertion_failed.is_some(),
            response.primary_mismatch.is_some(),
        ];
        assert_eq!(set.iter().filter(|set| **set).count(), 1, "{response:?}");
        assert!(set[at], "{response:?}");
    }
}

#[test]
fn every_timestamp_counts_except_the_greatest_number() {
    #[track_caller]
    fn latest(request: impl Rpc, expected: (&str, u64)) {
        let (field, ts) = request.parse().unwrap().latest_timestamp();
        assert_eq!((field, ts.get()), expected);
    }
    let read = |version| GetRequest { key: key(), version, ..GetRequest::default() };
    latest(read(10), ("version", 10));
    latest(read(u64::MAX), ("version", 0));
    let max_version = 7;
    latest(ScanLockRequest { max_version, limit: 1, ..Default::default() }, ("max_version", 7));
    let write = PrewriteRequest { max_commit_ts: 99, ..prewrite(put()) };
    latest(write.clone(), ("start_version", 10));
    latest(PrewriteRequest { min_commit_ts: 12, ..write.clone() }, ("min_commit_ts", 12));
    latest(PrewriteRequest { for_update_ts: 13, ..write }, ("for_update_ts", 13));
    let commit = CommitRequest { start_version: 10, commit_version: 20, ..Default::default() };
    latest(commit, ("commit_version", 20));
    let check = CheckTxnStatusRequest {
        primary_key: Bytes::new(), // A lock may name it.
        lock_ts: 10,
        caller_start_ts: 11,
        current_ts: u64::MAX,
        ..Default::default()
    };
    latest(check.clone(), ("caller_start_ts", 11));
    latest(CheckTxnStatusRequest { current_ts: 12, ..check }, ("current_ts", 12));
    let info = TxnInfo { txn: 5, status: 9, ..Default::default() };
    let resolve = ResolveLockRequest { txn_infos: vec![info], ..Default::default() };
    latest(resolve, ("commit_version", 9));
}

#[test]
fn clients_get_the_limited_ttl_of_a_lock() {
    let eternal = Lock::new(LockKind::Put, key(), 10.into(), u64::MAX);
    assert_eq!(super::lock_info(key(), eternal).lock_ttl, 24 * 60 * 60 * 1000);
}
