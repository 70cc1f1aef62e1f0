//! Tests of the table of sessions.

use engine::mem::MemEngine;

use super::*;

const APPLIED: WriteResult = WriteResult::Appended { value_bytes: 3 };

fn sessions(engine: &MemEngine, records_max: usize) -> Sessions {
    let loaded = Sessions::load(RegionId::from(2), engine);
    Sessions { records_max, ..loaded.expect("well-formed") }
}

fn session(client: u64, sequence: u64) -> Session {
    Session { client: ClientId(client), sequence }
}

/// All sessions, in order of clients.
fn all(table: &Sessions, engine: &MemEngine) -> Vec<(ClientId, SessionRecord)> {
    let mut all: Vec<_> = table.all(engine).unwrap();
    all.sort_by_key(|(client, _)| *client);
    assert_eq!(all.len(), table.count);
    all
}

fn clients(table: &Sessions, engine: &MemEngine) -> Vec<u64> {
    all(table, engine).iter().map(|(client, _)| client.0).collect()
}

#[test]
fn only_the_latest_sessions_stay_in_memory() {
    let engine = MemEngine::new();
    let mut batch = ApplyBatch::default();
    let mut table = sessions(&engine, SESSIONS_MAX);
    for client in 1..=SESSIONS_MAX as u64 {
        table.open(ClientId(client), LogIndex(client), &engine, &mut batch).unwrap();
        table.record(session(client, 1), APPLIED, LogIndex(client), &mut batch);
    }
    let part = table.for_split(true, &engine).unwrap().write_to(RegionId::from(3), &mut batch);
    batch.write(&engine).expect("write");
    table.trim();
    assert!(table.cached.contains_key(&ClientId(SESSIONS_MAX as u64)));
    let loaded = sessions(&engine, SESSIONS_MAX);
    for (table, cached) in [(table, CACHED_MAX / 2), (part, 0), (loaded, 0)] {
        assert_eq!((table.count, table.cached.len()), (SESSIONS_MAX, cached));
        assert_eq!(table.check(session(1, 1), &engine).unwrap(), RequestCheck::Repeated(APPLIED));
    }
}

proptest::proptest! {
    /// Peers that restart at different times, and those of other versions, must evict alike.
    #[test]
    fn evictions_do_not_depend_on_what_is_in_memory(
        steps in proptest::collection::vec((0..12_u8, 0..12_u64, 0..2_u64), 0..200),
    ) {
        let engine = MemEngine::new();
        let mut batch = ApplyBatch::default();
        let mut table = sessions(&engine, 6);
        let mut index = LogIndex(5);
        let mut model = BTreeMap::new();
        for (action, client, entries) in steps {
            index += entries;
            match action {
                0 => {
                    let part = RegionId::from(table.region.get() + 1);
                    table = table.for_split(false, &engine).unwrap().write_to(part, &mut batch);
                    batch.write(&engine).unwrap();
                    index = LogIndex(5);
                }
                1 | 2 => {
                    batch.write(&engine).unwrap();
                    table.cached.clear();
                }
                3..=5 => {
                    table.touch(ClientId(client), index, &engine, &mut batch).unwrap();
                    model.entry(client).and_modify(|used| *used = index);
                }
                _ => {
                    table.open(ClientId(client), index, &engine, &mut batch).unwrap();
                    if model.len() == 6 && !model.contains_key(&client) {
                        let oldest = model.iter().map(|(client, used)| (*used, *client)).min();
                        model.remove(&oldest.unwrap().1);
                    }
                    model.insert(client, index);
                }
            }
            assert_eq!(clients(&table, &engine), model.keys().copied().collect::<Vec<_>>());
        }
    }
}

#[test]
fn a_request_is_new_once_then_repeated_then_stale() {
    let engine = MemEngine::new();
    let mut batch = ApplyBatch::default();
    let mut table = sessions(&engine, 4);
    let expired = WriteResult::SessionExpired { client: ClientId(1) };
    assert_eq!(table.check(session(1, 1), &engine).unwrap(), RequestCheck::Refused(expired));
    table.open(ClientId(1), LogIndex(10), &engine, &mut batch).unwrap();
    assert!(
        matches!(table.check(session(1, 0), &engine).unwrap(), RequestCheck::Refused(_)),
        "never executed"
    );
    assert_eq!(table.check(session(1, 1), &engine).unwrap(), RequestCheck::New);
    table.record(session(1, 1), APPLIED, LogIndex(11), &mut batch);
    assert_eq!(table.check(session(1, 1), &engine).unwrap(), RequestCheck::Repeated(APPLIED));
    assert_eq!(
        table.check(session(1, 7), &engine).unwrap(),
        RequestCheck::New,
        "gaps are abandoned requests"
    );
    table.record(session(1, 7), APPLIED, LogIndex(12), &mut batch);
    let stale = WriteResult::StaleSequence { last: 7 };
    assert_eq!(table.check(session(1, 1), &engine).unwrap(), RequestCheck::Refused(stale));
}

#[test]
fn the_least_recently_used_goes_first_and_ties_go_by_client() {
    let engine = MemEngine::new();
    let mut batch = ApplyBatch::default();
    let mut table = sessions(&engine, 2);
    table.open(ClientId(9), LogIndex(10), &engine, &mut batch).unwrap();
    table.open(ClientId(3), LogIndex(10), &engine, &mut batch).unwrap();
    table.open(ClientId(5), LogIndex(11), &engine, &mut batch).unwrap();
    assert_eq!(clients(&table, &engine), [5, 9]);
    table.touch(ClientId(9), LogIndex(12), &engine, &mut batch).unwrap();
    table.open(ClientId(6), LogIndex(13), &engine, &mut batch).unwrap();
    assert_eq!(clients(&table, &engine), [6, 9]);
}

#[test]
fn merged_sessions_keep_the_later_request_of_each_client() {
    let engine = MemEngine::new();
    let mut batch = ApplyBatch::default();
    let mut ours = sessions(&engine, 3);
    let mut theirs = Sessions { region: 3.into(), ..sessions(&engine, 3) };
    let other = WriteResult::Appended { value_bytes: 9 };
    for client in [1, 2] {
        ours.open(ClientId(client), LogIndex(10), &engine, &mut batch).unwrap();
        ours.record(session(client, 5), APPLIED, LogIndex(10 + client), &mut batch);
    }
    for (client, sequence) in [(1, 4), (2, 6), (3, 1), (4, 1)] {
        theirs.open(ClientId(client), LogIndex(2), &engine, &mut batch).unwrap();
        theirs.record(session(client, sequence), other.clone(), LogIndex(2), &mut batch);
    }
    theirs.records_max = 3;
    ours.absorb(&theirs, LogIndex(20), false, &engine, &mut batch).unwrap();
    assert_eq!(ours.check(session(2, 6), &engine).unwrap(), RequestCheck::Repeated(other.clone()));
    assert_eq!(ours.check(session(4, 1), &engine).unwrap(), RequestCheck::Repeated(other));
    let expired = WriteResult::SessionExpired { client: ClientId(1) };
    assert_eq!(
        ours.check(session(1, 5), &engine).unwrap(),
        RequestCheck::Refused(expired),
        "the least recent"
    );
    assert_eq!(ours.count, 3);
    batch.write(&engine).expect("write");
    assert_eq!(all(&sessions(&engine, 3), &engine), all(&ours, &engine));
}

#[test]
fn the_stored_sessions_equal_those_in_memory() {
    let engine = MemEngine::new();
    let mut batch = ApplyBatch::default();
    let mut table = sessions(&engine, 2);
    for client in 1..=5 {
        table.open(ClientId(client), LogIndex(client), &engine, &mut batch).unwrap();
        table.record(session(client, 2), APPLIED, LogIndex(client), &mut batch);
    }
    let refused = WriteResult::Refused { reason: "too large".to_owned() };
    table.record(session(5, 3), refused, LogIndex(6), &mut batch);
    batch.write(&engine).expect("write");
    let reloaded = sessions(&engine, 2);
    assert_eq!(all(&reloaded, &engine), all(&table, &engine));
    assert_eq!(reloaded.count, 2);
}

#[test]
fn a_damaged_record_is_refused() {
    let engine = MemEngine::new();
    let mut batch = ApplyBatch::default();
    batch.put_local(Key::Session(RegionId::from(2), ClientId(1)).encode(), vec![1, 9, 0]);
    batch.write(&engine).expect("write");
    let loaded = Sessions::load(RegionId::from(2), &engine);
    assert!(matches!(loaded, Err(ApplyError::UnknownSession(_))));
}

#[test]
fn a_retry_is_not_executed_again_if_its_session_was_evicted_before_a_merge() {
    for is_evicted_in_target in [true, false] {
        let engine = MemEngine::new();
        let mut batch = ApplyBatch::default();
        let mut busy = sessions(&engine, 3);
        let mut quiet = Sessions { region: 3.into(), ..sessions(&engine, 3) };
        // The client writes to the quiet region, and then to the busy one, which forgets it.
        for (table, sequence, index) in [(&mut quiet, 1, 50), (&mut busy, 2, 10)] {
            table.open(ClientId(1), LogIndex(index), &engine, &mut batch).unwrap();
            table.record(session(1, sequence), APPLIED, LogIndex(index), &mut batch);
        }
        for other in 2..=4 {
            busy.open(ClientId(other), LogIndex(10 + other), &engine, &mut batch).unwrap();
        }
        let (mut target, source) = if is_evicted_in_target { (busy, quiet) } else { (quiet, busy) };
        target.records_max = if is_evicted_in_target { 3 } else { 4 };
        target.absorb(&source, LogIndex(60), true, &engine, &mut batch).unwrap();
        batch.write(&engine).unwrap();
        target.cached.clear();

        let expired = WriteResult::SessionExpired { client: ClientId(1) };
        assert_eq!(target.check(session(1, 2), &engine).unwrap(), RequestCheck::Refused(expired));
        assert_eq!(target.check(session(4, 1), &engine).unwrap(), RequestCheck::New);
    }
}
