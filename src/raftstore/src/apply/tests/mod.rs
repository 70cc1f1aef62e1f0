//! The applier as a whole, over the in-memory engine.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine, WriteBatch};
use proto::ids::{PeerId, RegionId};
use proto::limits::VALUE_BYTES_MAX;
use proto::metapb;
use raft::{ConfState, Entry, EntryKind, LogIndex, Term};

use super::*;
use crate::command::{ClientId, Command, Epoch, RegionWrite, Request, Session, WriteResult};
use crate::error::RegionError;
use crate::keys::{self, Family, Key, RawCf};
use crate::raw_value::UnixMs;
use crate::reply::Reply;

mod compare_and_swap;
mod lifecycle;
mod model;
mod parking;
mod summary;

const REGION: u64 = 2;
const EPOCH: Epoch = Epoch { conf_ver: 1, version: 1 };
/// Start of a new region's log.
const START: u64 = 5;

fn region(id: u64, start: &'static str, end: &'static str) -> metapb::Region {
    let peer = |id| metapb::Peer { id, store_id: id, ..Default::default() };
    metapb::Region {
        id,
        start_key: start.into(),
        end_key: end.into(),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
        peers: vec![peer(1), peer(2), peer(3)],
    }
}

/// A store with one region; the test provides the entries.
struct Fixture {
    engine: Arc<MemEngine>,
    applier: Applier,
    next: u64,
}

type Outcome = Receiver<Result<WriteResult, RegionError>>;

impl Fixture {
    fn new() -> Fixture {
        let engine = Arc::new(MemEngine::new());
        let mut fixture = Fixture { applier: Applier::new(engine.clone()), engine, next: START };
        fixture.open(region(REGION, "b", "y"));
        fixture.next = START + 1;
        fixture
    }

    /// Registers a region that has no data yet.
    fn open(&mut self, region: metapb::Region) {
        let state = ApplyState::initial(LogIndex(START), Term(START));
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, Key::ApplyState(region.id.into()).encode(), state.encode());
        self.engine.write(&batch).expect("write");
        self.register(region, state).expect("register");
    }

    fn register(&mut self, region: metapb::Region, state: ApplyState) -> Result<(), ApplyError> {
        let task = ApplyTask::Register { region, peer: PeerId::from(1), state };
        self.applier.handle(vec![task]).map(|_| ())
    }

    /// The same disk under a new process: everything not synced is lost, except the first `keep`
    /// batches.
    fn crash(&self, keep: usize) -> Fixture {
        let engine = Arc::new(self.engine.crash(keep));
        let mut fixture = Fixture { applier: Applier::new(engine.clone()), engine, next: 0 };
        let key = Key::ApplyState(REGION.into()).encode();
        let stored = fixture.engine.get(Cf::Raft, &key).expect("get").expect("a state");
        let state = ApplyState::decode(&stored).expect("well-formed");
        fixture.register(region(REGION, "b", "y"), state).expect("register");
        fixture.next = state.applied_index.0 + 1;
        fixture
    }

    fn entry(&mut self, data: Bytes) -> Entry {
        let index = LogIndex(self.next);
        self.next += 1;
        Entry { index, term: Term(6), data, ..Entry::default() }
    }

    fn handle(&mut self, entries: Vec<Entry>, proposals: Vec<Proposal>) -> ApplyOutput {
        let region = RegionId::from(REGION);
        let task = ApplyTask::Committed { region, entries, proposals };
        self.applier.handle(vec![task]).expect("apply")
    }

    /// Applies one entry of `requests` and returns the outcomes.
    fn write(&mut self, requests: Vec<Request>) -> Vec<Result<WriteResult, RegionError>> {
        self.write_at(EPOCH, requests)
    }

    fn write_at(
        &mut self,
        epoch: Epoch,
        requests: Vec<Request>,
    ) -> Vec<Result<WriteResult, RegionError>> {
        let (replies, outcomes): (Vec<_>, Vec<_>) = requests.iter().map(|_| reply()).unzip();
        let entry = self.entry(Command::Write { epoch, requests }.encode());
        let proposal = Proposal { index: entry.index, term: entry.term, replies };
        let output = self.handle(vec![entry], vec![proposal]);
        output.replies.into_iter().for_each(|(reply, outcome)| reply.send(outcome));
        outcomes.iter().map(|outcome| outcome.try_recv().expect("answered")).collect()
    }

    fn one(&mut self, request: Request) -> WriteResult {
        let outcome = self.write(vec![request]).pop().expect("one reply");
        outcome.expect("no region error")
    }

    /// Writes to the engine directly, as another region would.
    fn put_raw(&self, key: &str, value: &'static str) {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, keys::raw(RawCf::Default, key.as_bytes()), value);
        self.engine.write(&batch).expect("write");
    }

    fn get(&self, key: &str) -> Option<String> {
        let value = self.engine.get(Cf::Raw, &keys::raw(RawCf::Default, key.as_bytes()));
        value.expect("get").map(|v| String::from_utf8(v.to_vec()).expect("text"))
    }

    fn state(&self) -> ApplyState {
        *self.applier.state(REGION.into()).expect("registered")
    }
}

fn reply() -> (Reply<WriteResult>, Outcome) {
    let (sender, receiver) = channel();
    (Reply::new(move |outcome| drop(sender.send(outcome))), receiver)
}

fn put(key: &'static str, value: &'static str) -> RegionWrite {
    RegionWrite::Put { cf: RawCf::Default.into(), key: key.into(), value: value.into() }
}

fn append(key: &'static str, value: &'static str) -> RegionWrite {
    RegionWrite::Append { cf: RawCf::Default, key: key.into(), value: value.into(), now: UnixMs(0) }
}

fn delete_range(start: &'static str, end: &'static str) -> RegionWrite {
    RegionWrite::DeleteRange { cf: RawCf::Default.into(), start: start.into(), end: end.into() }
}

fn mutate(mutations: Vec<RegionWrite>) -> Request {
    Request::Mutate { mutations, session: None }
}

fn once(client: u64, sequence: u64, mutation: RegionWrite) -> Request {
    let session = Some(Session { client: ClientId(client), sequence });
    Request::Mutate { mutations: vec![mutation], session }
}

fn open_session(client: u64) -> Request {
    Request::OpenSession { client: ClientId(client) }
}

#[test]
fn requests_are_applied_in_order_and_answered_one_by_one() {
    let mut fixture = Fixture::new();
    let outcomes = fixture.write(vec![
        mutate(vec![put("k", "1"), put("l", "1")]),
        mutate(vec![append("k", "2")]),
        mutate(vec![RegionWrite::Delete { cf: RawCf::Default.into(), key: "l".into() }]),
    ]);
    let applied = || Ok(WriteResult::Applied);
    assert_eq!(outcomes, [applied(), Ok(WriteResult::Appended { value_bytes: 2 }), applied()]);
    assert_eq!((fixture.get("k").as_deref(), fixture.get("l")), (Some("12"), None));
    assert_eq!(fixture.state().applied_index, LogIndex(START + 1));
    assert_eq!(fixture.state().applied_term, Term(6));
}

#[test]
fn column_families_are_separate() {
    let mut fixture = Fixture::new();
    let lock = RegionWrite::Put { cf: RawCf::Lock.into(), key: "k".into(), value: "lock".into() };
    fixture.one(mutate(vec![put("k", "default"), lock, delete_range("", "")]));
    assert_eq!(fixture.get("k"), None);
    let stored = fixture.engine.get(Cf::Raw, &keys::raw(RawCf::Lock, b"k")).expect("get");
    assert_eq!(stored.as_deref(), Some(&b"lock"[..]));
}

#[test]
fn a_safe_point_rises_with_its_request_and_never_falls() {
    let raise = |safe_point| RegionWrite::RaiseSafePoint { safe_point };
    let mut fixture = Fixture::new();
    let before = fixture.state().state_hash;
    fixture.one(mutate(vec![raise(70), put("k", "v"), raise(50)]));
    assert_eq!((fixture.state().gc_safe_point, fixture.get("k").as_deref()), (70, Some("v")));
    assert_ne!(fixture.state().state_hash, before);
    fixture.one(mutate(vec![raise(69)]));
    assert_eq!(fixture.state().gc_safe_point, 70);
    let too_long = RegionWrite::Append {
        cf: RawCf::Default,
        key: "k".into(),
        value: vec![0; VALUE_BYTES_MAX].into(),
        now: UnixMs(0),
    };
    let refused = fixture.one(mutate(vec![raise(90), too_long]));
    assert!(matches!(refused, WriteResult::Refused { .. }));
    assert_eq!(fixture.state().gc_safe_point, 70, "all of a request or nothing");
    let stale = Epoch { version: EPOCH.version + 1, ..EPOCH };
    let refused = fixture.write_at(stale, vec![mutate(vec![raise(90)])])[0].clone();
    assert!(matches!(refused, Err(RegionError::EpochNotMatch { .. })), "{refused:?}");
    assert_eq!(fixture.state().gc_safe_point, 70);
    let stored = fixture.engine.get(Cf::Raft, &Key::ApplyState(REGION.into()).encode());
    let stored = ApplyState::decode(&stored.expect("get").expect("stored")).expect("a state");
    assert_eq!(stored, fixture.state());
}

#[test]
fn one_engine_write_contains_all_regions_and_their_apply_states() {
    let mut fixture = Fixture::new();
    fixture.open(region(9, "y", ""));
    let before = fixture.engine.counters().writes;
    let command =
        |key| Command::Write { epoch: EPOCH, requests: vec![mutate(vec![put(key, "v")])] };
    let entry = |key| Entry {
        index: LogIndex(START + 1),
        term: Term(6),
        data: command(key).encode(),
        ..Entry::default()
    };
    let committed = |region: u64, key| ApplyTask::Committed {
        region: region.into(),
        entries: vec![entry(key)],
        proposals: Vec::new(),
    };
    let output = fixture.applier.handle(vec![committed(REGION, "k"), committed(9, "z")]);
    let output = output.expect("apply");
    assert_eq!(output.results.iter().map(|r| r.region.get()).collect::<Vec<_>>(), [REGION, 9]);
    assert_eq!(fixture.engine.counters().writes, before + 1);
    assert_eq!(fixture.get("k"), fixture.get("z"));
    for id in [REGION, 9] {
        let key = Key::ApplyState(id.into()).encode();
        let stored = fixture.engine.get(Cf::Raft, &key).expect("get").expect("stored");
        assert_eq!(ApplyState::decode(&stored).as_ref(), fixture.applier.state(id.into()));
    }
}

#[test]
fn a_write_of_another_epoch_is_refused() {
    let mut fixture = Fixture::new();
    let stale = Epoch { conf_ver: 1, version: 7 };
    let outcomes = fixture.write_at(stale, vec![mutate(vec![put("k", "v")]), open_session(1)]);
    let current = vec![region(REGION, "b", "y")];
    let expected = RegionError::EpochNotMatch { current };
    assert_eq!(outcomes, [Err(expected.clone()), Err(expected)]);
    assert_eq!(fixture.get("k"), None);
    assert_eq!(
        fixture.one(once(1, 1, put("k", "v"))),
        WriteResult::SessionExpired { client: ClientId(1) }
    );
    // The membership alone may differ: it says nothing about the range.
    let other_members = Epoch { conf_ver: 9, version: 1 };
    let outcomes = fixture.write_at(other_members, vec![mutate(vec![put("k", "v")])]);
    assert_eq!(outcomes, [Ok(WriteResult::Applied)]);
}

#[test]
fn a_range_deletion_stays_inside_the_region() {
    let mut fixture = Fixture::new();
    let mut batch = WriteBatch::new();
    for key in ["a", "b", "k", "x", "y", "z"] {
        batch.put(Cf::Raw, keys::raw(RawCf::Default, key.as_bytes()), "v");
    }
    fixture.engine.write(&batch).expect("write");
    fixture.one(mutate(vec![delete_range("c", "l")]));
    let left = |fixture: &Fixture| {
        ["a", "b", "k", "x", "y", "z"].into_iter().filter(|k| fixture.get(k).is_some()).collect()
    };
    let expected: Vec<&str> = left(&fixture);
    assert_eq!(expected, ["a", "b", "x", "y", "z"]);
    fixture.one(mutate(vec![delete_range("", "")]));
    let expected: Vec<&str> = left(&fixture);
    assert_eq!(expected, ["a", "y", "z"], "neighbours keep theirs");
    fixture.one(mutate(vec![delete_range("x", "c")]));
}

#[test]
fn a_refused_request_does_not_affect_the_others() {
    let mut fixture = Fixture::new();
    let huge = RegionWrite::Put {
        cf: RawCf::Default.into(),
        key: "k".into(),
        value: vec![b'v'; VALUE_BYTES_MAX].into(),
    };
    let outcomes = fixture.write(vec![
        mutate(vec![huge]),
        mutate(vec![put("l", "no"), append("k", "+")]),
        mutate(vec![put("m", "yes")]),
    ]);
    assert!(
        matches!(&outcomes[1], Ok(WriteResult::Refused { reason }) if reason.contains("limit"))
    );
    assert_eq!((fixture.get("l"), fixture.get("m").as_deref()), (None, Some("yes")));
}

#[test]
fn a_retried_request_is_applied_once() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.one(open_session(7)), WriteResult::Applied);
    let length = |value_bytes| WriteResult::Appended { value_bytes };
    assert_eq!(fixture.one(once(7, 1, append("k", "ab"))), length(2));
    assert_eq!(fixture.one(once(7, 1, append("k", "ab"))), length(2), "the stored reply");
    // Both attempts are in one entry.
    let twice = fixture.write(vec![once(7, 2, append("k", "cd")), once(7, 2, append("k", "cd"))]);
    assert_eq!(twice, [Ok(length(4)), Ok(length(4))]);
    assert_eq!(fixture.get("k").as_deref(), Some("abcd"));
    let stale = WriteResult::StaleSequence { last: 2 };
    assert_eq!(fixture.one(once(7, 1, append("k", "ab"))), stale);
    // Opening again does not forget.
    assert_eq!(fixture.one(open_session(7)), WriteResult::Applied);
    assert_eq!(fixture.one(once(7, 2, append("k", "cd"))), length(4));
    assert_eq!(fixture.get("k").as_deref(), Some("abcd"));
}

#[test]
fn sessions_and_the_state_hash_survive_a_restart() {
    let mut fixture = Fixture::new();
    fixture.one(open_session(7));
    fixture.one(once(7, 1, append("k", "ab")));
    let mut restarted = fixture.crash(usize::MAX);
    assert_eq!(restarted.state(), fixture.state());
    let length = WriteResult::Appended { value_bytes: 2 };
    assert_eq!(restarted.one(once(7, 1, append("k", "ab"))), length);
    assert_eq!(restarted.get("k").as_deref(), Some("ab"));
}

#[test]
fn reapplying_the_log_after_any_crash_gives_the_same_state() {
    let mut fixture = Fixture::new();
    fixture.engine.sync().expect("sync");
    let mut log = Vec::new();
    for request in [
        open_session(7),
        mutate(vec![put("k", "0")]),
        once(7, 1, append("k", "1")),
        mutate(vec![append("k", "2"), put("l", "x")]),
        once(7, 1, append("k", "1")),
        mutate(vec![delete_range("l", "m")]),
    ] {
        let entry =
            fixture.entry(Command::Write { epoch: EPOCH, requests: vec![request] }.encode());
        log.push(entry.clone());
        fixture.handle(vec![entry], Vec::new());
    }
    assert_eq!(fixture.get("k").as_deref(), Some("012"));
    for keep in 0..=log.len() {
        let mut after = fixture.engine_copy().crash(keep);
        let from = (after.next - START - 1) as usize;
        assert_eq!(from, keep, "one batch for each entry");
        if from < log.len() {
            after.handle(log[from..].to_vec(), Vec::new());
        }
        assert_eq!(after.state(), fixture.state());
        assert_eq!((after.get("k"), after.get("l")), (fixture.get("k"), fixture.get("l")));
    }
}

impl Fixture {
    /// A second process on a copy of what is durable, while this one goes on.
    fn engine_copy(&self) -> Fixture {
        let durable = Arc::new(self.engine.clone_durable());
        let mut copy = Fixture { applier: Applier::new(durable.clone()), engine: durable, next: 0 };
        let state = ApplyState::initial(LogIndex(START), Term(START));
        copy.register(region(REGION, "b", "y"), state).expect("register");
        copy.next = START + 1;
        for request in [
            open_session(7),
            mutate(vec![put("k", "0")]),
            once(7, 1, append("k", "1")),
            mutate(vec![append("k", "2"), put("l", "x")]),
            once(7, 1, append("k", "1")),
            mutate(vec![delete_range("l", "m")]),
        ] {
            copy.one(request);
        }
        copy
    }
}

#[test]
fn a_reply_belongs_to_its_index_and_term() {
    let mut fixture = Fixture::new();
    let command = Command::Write { epoch: EPOCH, requests: vec![mutate(vec![put("k", "v")])] };
    let first = fixture.entry(command.clone().encode());
    let second = fixture.entry(command.encode());
    let proposal = |index, term| {
        let (reply, outcome) = reply();
        (Proposal { index, term: Term(term), replies: vec![reply] }, outcome)
    };
    let (overtaken, lost) = proposal(first.index, 5);
    let (kept, won) = proposal(second.index, 6);
    let output = fixture.handle(vec![first, second], vec![overtaken, kept]);
    assert_eq!(lost.try_recv(), Ok(Err(RegionError::StaleCommand)), "another term's entry");
    assert_eq!(
        won.try_recv(),
        Err(std::sync::mpsc::TryRecvError::Empty),
        "not before the output is returned"
    );
    output.replies.into_iter().for_each(|(reply, outcome)| reply.send(outcome));
    assert_eq!(won.try_recv(), Ok(Ok(WriteResult::Applied)));
}

#[test]
fn empty_entries_advance_the_apply_state_and_conf_changes_are_reported() {
    let mut fixture = Fixture::new();
    let empty = fixture.entry(Bytes::new());
    let change = Entry { kind: EntryKind::ConfChangeV2, ..fixture.entry(Bytes::new()) };
    let output = fixture.handle(vec![empty, change.clone()], Vec::new());
    let result = &output.results[0];
    assert_eq!(result.applied_index, change.index);
    assert_eq!(result.effects, [Effect::ConfChange { entry: change, region: None }]);
}

#[test]
fn compaction_never_lowers_the_truncated_index() {
    let mut fixture = Fixture::new();
    let compact = |index| Command::CompactLog { index: LogIndex(index), term: Term(6) }.encode();
    fixture.one(mutate(vec![put("k", "v")]));
    fixture.one(mutate(vec![put("k", "w")]));
    let entries = vec![fixture.entry(compact(START + 2)), fixture.entry(compact(START + 1))];
    let output = fixture.handle(entries, Vec::new());
    let effect = Effect::CompactLog { index: LogIndex(START + 2), term: Term(6) };
    assert_eq!(output.results[0].effects, [effect]);
    assert_eq!(fixture.state().truncated_index, LogIndex(START + 2));
}

#[test]
fn a_snapshot_is_the_state_at_its_index() {
    let mut fixture = Fixture::new();
    let region_id = RegionId::from(REGION);
    let mut committed = |key| {
        let requests = vec![mutate(vec![put(key, "v")])];
        let entry = fixture.entry(Command::Write { epoch: EPOCH, requests }.encode());
        ApplyTask::Committed { region: region_id, entries: vec![entry], proposals: Vec::new() }
    };
    let before = committed("k");
    let after = committed("l");
    let ask = ApplyTask::Snapshot { region: region_id, to: PeerId::from(3) };
    let output = fixture.applier.handle(vec![before, ask, after]).expect("apply");
    let [ready] = output.snapshots.as_slice() else { panic!("one snapshot") };
    assert_eq!((ready.to, ready.meta.index), (PeerId::from(3), LogIndex(START + 1)));
    assert_eq!(ready.meta.conf_state, ConfState::simple([1, 2, 3], []));
    let has = |key: &str| {
        let key = keys::raw(RawCf::Default, key.as_bytes());
        ready.engine.get(Cf::Raw, &key).expect("get").is_some()
    };
    assert!(has("k") && !has("l"));
    let gone = ApplyTask::Snapshot { region: 77.into(), to: PeerId::from(3) };
    assert!(fixture.applier.handle(vec![gone]).expect("apply").snapshots.is_empty());
}

#[test]
fn an_unknown_entry_stops_the_applier() {
    let mut fixture = Fixture::new();
    let entry = fixture.entry(Bytes::from_static(b"\xff\xff"));
    let task =
        ApplyTask::Committed { region: REGION.into(), entries: vec![entry], proposals: Vec::new() };
    let error = fixture.applier.handle(vec![task]).expect_err("must stop");
    assert!(matches!(error, ApplyError::UnknownEntry { index: LogIndex(6), .. }), "{error}");
}

#[test]
fn an_engine_failure_stops_the_applier_without_replies() {
    let mut fixture = Fixture::new();
    fixture.engine.fail_next_write("no space");
    let requests = vec![mutate(vec![put("k", "v")])];
    let entry = fixture.entry(Command::Write { epoch: EPOCH, requests }.encode());
    let (reply, outcome) = reply();
    let proposal = Proposal { index: entry.index, term: entry.term, replies: vec![reply] };
    let region = RegionId::from(REGION);
    let task = ApplyTask::Committed { region, entries: vec![entry], proposals: vec![proposal] };
    let error = fixture.applier.handle(vec![task]).expect_err("must stop");
    assert!(matches!(error, ApplyError::Engine(_)), "{error}");
    // The reply was dropped with the output: the outcome is unknown, not refused.
    assert_eq!(outcome.try_recv(), Ok(Err(RegionError::StaleCommand)));
}

/// A leader requests a snapshot, steps down, and installs one itself before the applier handles the
/// request.
#[test]
fn an_obsolete_snapshot_request_is_dropped() {
    let mut fixture = Fixture::new();
    let installed = ApplyState::initial(LogIndex(START + 100), Term(START + 1));
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raft, Key::ApplyState(REGION.into()).encode(), installed.encode());
    fixture.engine.write(&batch).expect("write");
    let order = ApplyTask::Snapshot { region: REGION.into(), to: PeerId::from(3) };
    let output = fixture.applier.handle(vec![order]).expect("nothing is wrong");
    assert!(output.snapshots.is_empty(), "it would not be what was ordered");
    fixture
        .register(region(REGION, "b", "y"), installed)
        .expect("the installed state is registered");
}

#[test]
fn a_region_is_registered_only_with_the_stored_apply_state() {
    let mut fixture = Fixture::new();
    let ahead = ApplyState::initial(LogIndex(99), Term(9));
    let error = fixture.register(region(REGION, "b", "y"), ahead).expect_err("must stop");
    assert!(matches!(error, ApplyError::WrongState { .. }), "{error}");
}

#[test]
#[should_panic(expected = "applied once, in order")]
fn an_entry_is_never_applied_twice() {
    let mut fixture = Fixture::new();
    let entry = fixture.entry(Bytes::new());
    fixture.handle(vec![entry.clone()], Vec::new());
    fixture.handle(vec![entry], Vec::new());
}

#[test]
fn the_state_hash_does_not_depend_on_how_the_log_is_divided_into_calls() {
    let mut single = Fixture::new();
    let mut bulk = Fixture::new();
    let mut log = Vec::new();
    for at in 0..40 {
        let mutation = if at % 3 == 0 { append("k", "x") } else { put("l", "y") };
        let requests = vec![mutate(vec![mutation]), open_session(at % 5)];
        log.push(single.entry(Command::Write { epoch: EPOCH, requests }.encode()));
    }
    for entry in log.clone() {
        single.handle(vec![entry], Vec::new());
    }
    bulk.handle(log, Vec::new());
    assert_eq!(single.state(), bulk.state());
    assert_ne!(single.state().state_hash, 0);
}
