//! Calls with prepared responses, and against a model of a region with faults: responses lost
//! before or after the write was applied, delayed requests, leader changes, forgotten sessions.

mod expiry;
mod failover;

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::errorpb;

use super::super::backoff::Jitter;
use super::super::request::RawWrite;
use super::super::session::SessionPool;
use super::super::txn_command::Command;
use super::*;

const MS: u64 = 1_000_000;

fn peer(id: u64) -> Peer {
    Peer { id, store_id: id, ..Peer::default() }
}

fn region(id: u64, start: &'static str, end: &'static str, version: u64) -> Region {
    Region {
        id,
        start_key: Bytes::from(start),
        end_key: Bytes::from(end),
        region_epoch: Some(RegionEpoch { conf_ver: 1, version }),
        peers: vec![peer(1), peer(2), peer(3)],
    }
}

fn put() -> Arc<Request> {
    Arc::new(Request::Write(vec![RawWrite::Put { key: "k".into(), value: "v".into() }]))
}

fn get() -> Arc<Request> {
    Arc::new(Request::Get { key: "k".into() })
}

fn core(write_mode: WriteMode) -> Core {
    let mut core = Core::new(Settings { write_mode, ..Settings::default() }, 1);
    core.regions.insert(region(1, "", "", 1), Some(peer(1)));
    core.sessions.add_client_ids(100..200);
    core
}

/// Adds a session with client id 7 that is open in region 1. Its next sequence number is 4.
fn known_session(core: &mut Core) {
    core.sessions = SessionPool::default();
    core.sessions.add_client_ids([7]);
    let session = core.sessions.take_for_opening().expect("an id is there");
    core.sessions.mark_open(7, RegionId::from(1));
    core.sessions.put_back(Session { next_sequence: 4, ..session }, Some(RegionId::from(1)));
    core.sessions.add_client_ids(100..200);
}

fn session(send: &StoreRequest) -> Option<(u64, u64)> {
    match send.body {
        Payload::Request { session, .. } => session,
        Payload::OpenSession { client_id } => panic!("an opening of {client_id}"),
    }
}

fn opened(send: &StoreRequest) -> u64 {
    match send.body {
        Payload::OpenSession { client_id } => client_id,
        ref other => panic!("expected an opening, got {other:?}"),
    }
}

fn epoch_not_match(current_regions: Vec<Region>) -> Attempt {
    let epoch = errorpb::EpochNotMatch { current_regions };
    let error = errorpb::Error { epoch_not_match: Some(epoch), ..Default::default() };
    Attempt::RegionError(Box::new(error))
}

fn sent(step: Step) -> StoreRequest {
    match step {
        Step::Send(send) => send,
        other => panic!("expected a message, got {other:?}"),
    }
}

/// Polls until there is a request to send, and advances the time while the call waits.
fn next_send(call: &mut Call, core: &mut Core, now: &mut Instant) -> StoreRequest {
    loop {
        match call.poll(core, *now) {
            Step::Wait(until) => *now = until,
            Step::Ask(SchedulerRequest::Region(_)) => {
                call.on_region(core, *now, Err("unreachable".to_owned()))
            }
            other => return sent(other),
        }
    }
}

fn not_leader(leader: Option<u64>) -> Attempt {
    let not_leader = errorpb::NotLeader { region_id: 1, leader: leader.map(peer) };
    Attempt::RegionError(Box::new(errorpb::Error {
        not_leader: Some(not_leader),
        ..Default::default()
    }))
}

fn lost(sent: bool) -> Attempt {
    Attempt::Lost { sent, reason: "connection reset".to_owned() }
}

#[test]
fn a_leader_hint_is_followed_at_once_and_cached() {
    let mut core = core(WriteMode::Plain);
    let mut call = Call::new(get(), &core.settings, Instant(0));
    assert_eq!(sent(call.poll(&mut core, Instant(0))).peer, peer(1));
    call.on_attempt(&mut core, Instant(0), not_leader(Some(3)));
    assert_eq!(sent(call.poll(&mut core, Instant(0))).peer, peer(3));
    call.on_attempt(&mut core, Instant(0), Attempt::Ok(Reply::Value(None)));
    assert_eq!(call.poll(&mut core, Instant(0)), Step::Done(Ok(Reply::Value(None))));
    let mut next = Call::new(get(), &core.settings, Instant(1));
    assert_eq!(sent(next.poll(&mut core, Instant(1))).peer, peer(3));
}

#[test]
fn peers_that_name_each_other_as_leader_cause_a_backoff() {
    let mut core = core(WriteMode::Plain);
    let mut call = Call::new(get(), &core.settings, Instant(0));
    let mut attempts = 0;
    loop {
        match call.poll(&mut core, Instant(0)) {
            Step::Send(send) => {
                attempts += 1;
                let other = if send.peer.id == 1 { 2 } else { 1 };
                call.on_attempt(&mut core, Instant(0), not_leader(Some(other)));
            }
            Step::Wait(_) => break,
            other => panic!("unexpected {other:?}"),
        }
    }
    assert_eq!(attempts, IMMEDIATE_RETRIES_MAX + 1);
}

#[test]
fn an_unresponsive_leader_is_avoided_even_if_other_peers_name_it() {
    let mut core = core(WriteMode::Plain);
    let mut now = Instant(0);
    let mut call = Call::new(get(), &core.settings, now);
    assert_eq!(sent(call.poll(&mut core, now)).peer.id, 1);
    call.on_attempt(&mut core, now, lost(true));
    let second = next_send(&mut call, &mut core, &mut now);
    assert_ne!(second.peer.id, 1);
    call.on_attempt(&mut core, now, not_leader(Some(1)));
    let third = next_send(&mut call, &mut core, &mut now);
    assert_ne!(third.peer.id, 1, "the hint names a store that has just failed");
    assert!(now.0 < 100 * MS);
}

#[test]
fn a_leader_is_not_avoided_because_another_call_ran_out_of_time() {
    let mut core = core(WriteMode::Plain);
    let mut now = Instant(0);
    let mut hasty = Call::new(get(), &core.settings, now).with_deadline(Instant(5 * MS));
    assert_eq!(sent(hasty.poll(&mut core, now)).peer.id, 1);
    now = Instant(5 * MS);
    hasty.on_attempt(&mut core, now, lost(true));
    let mut call = Call::new(get(), &core.settings, now);
    assert_ne!(next_send(&mut call, &mut core, &mut now).peer.id, 1);
    call.on_attempt(&mut core, now, not_leader(Some(1)));
    assert_eq!(next_send(&mut call, &mut core, &mut now).peer.id, 1);
    assert!(now.0 < 100 * MS);
}

#[test]
fn a_write_without_a_session_is_retried_only_if_it_was_not_sent() {
    let mut core = core(WriteMode::Plain);
    let mut now = Instant(0);
    let mut call = Call::new(put(), &core.settings, now);
    let first = next_send(&mut call, &mut core, &mut now);
    assert_eq!(
        first.timeout, core.settings.budget,
        "an attempt that cannot be retried gets the whole budget"
    );
    call.on_attempt(&mut core, now, lost(false));
    next_send(&mut call, &mut core, &mut now);
    call.on_attempt(&mut core, now, lost(true));
    assert!(matches!(call.poll(&mut core, now), Step::Done(Err(Error::Undetermined(_)))));
}

#[test]
fn an_exactly_once_write_is_retried_with_the_same_sequence_number() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    let mut call = Call::new(put(), &core.settings, now);
    let open = next_send(&mut call, &mut core, &mut now);
    assert_eq!(open.body, Payload::OpenSession { client_id: 100 });
    call.on_attempt(&mut core, now, Attempt::Ok(Reply::Written));
    for _ in 0..5 {
        let write = next_send(&mut call, &mut core, &mut now);
        assert!(matches!(write.body, Payload::Request { session: Some((100, 1)), .. }));
        call.on_attempt(&mut core, now, lost(true));
    }
    next_send(&mut call, &mut core, &mut now);
    call.on_attempt(&mut core, now, Attempt::Ok(Reply::Written));
    assert_eq!(call.poll(&mut core, now), Step::Done(Ok(Reply::Written)));
    let mut next = Call::new(put(), &core.settings, now);
    let write = next_send(&mut next, &mut core, &mut now);
    assert!(matches!(write.body, Payload::Request { session: Some((100, 2)), .. }));
}

#[test]
fn an_expired_session_is_replaced_only_if_the_write_is_not_ambiguous() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    known_session(&mut core);
    let mut call = Call::new(put(), &core.settings, now);
    assert_eq!(session(&next_send(&mut call, &mut core, &mut now)), Some((7, 4)));
    call.on_attempt(&mut core, now, Attempt::SessionExpired);
    assert_eq!(opened(&next_send(&mut call, &mut core, &mut now)), 100, "session 7 is retired");
    call.on_attempt(&mut core, now, Attempt::Ok(Reply::Written));
    next_send(&mut call, &mut core, &mut now);
    call.on_attempt(&mut core, now, lost(true));
    next_send(&mut call, &mut core, &mut now);
    call.on_attempt(&mut core, now, Attempt::SessionExpired);
    assert!(matches!(call.poll(&mut core, now), Step::Done(Err(Error::Undetermined(_)))));
    let mut next = Call::new(put(), &core.settings, now);
    assert_eq!(opened(&next_send(&mut next, &mut core, &mut now)), 101, "so is session 100");
}

#[test]
fn a_session_whose_opening_got_no_response_is_retired() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    let mut call = Call::new(put(), &core.settings, now);
    assert_eq!(opened(&next_send(&mut call, &mut core, &mut now)), 100);
    call.on_attempt(&mut core, now, not_leader(None));
    assert_eq!(
        opened(&next_send(&mut call, &mut core, &mut now)),
        100,
        "it was definitely not opened"
    );
    call.on_attempt(&mut core, now, lost(true));
    assert_eq!(opened(&next_send(&mut call, &mut core, &mut now)), 101);
}

#[test]
fn a_write_over_a_split_region_is_regrouped_with_new_sequence_numbers() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    let key = |key: &'static str| RawWrite::Delete { key: key.into() };
    known_session(&mut core);
    let both = Arc::new(Request::Write(vec![key("a"), key("x")]));
    let mut call = Call::new(both, &core.settings, now);
    assert_eq!(session(&sent(call.poll(&mut core, now))), Some((7, 4)));
    let parts = vec![region(9, "", "m", 2), region(1, "m", "", 2)];
    call.on_attempt(&mut core, now, epoch_not_match(parts));
    assert_eq!(call.poll(&mut core, now), Step::Regroup);
    for (part, sequence) in [("a", 5), ("x", 6)] {
        let part = Arc::new(Request::Write(vec![key(part)]));
        let mut call = Call::new(part, &core.settings, now);
        let send = next_send(&mut call, &mut core, &mut now);
        assert_eq!(session(&send), Some((7, sequence)), "the session is open in both parts");
        call.on_attempt(&mut core, now, Attempt::Ok(Reply::Written));
        assert_eq!(call.poll(&mut core, now), Step::Done(Ok(Reply::Written)));
    }
}

#[test]
fn an_ambiguous_write_follows_its_key_with_the_same_sequence_number() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    known_session(&mut core);
    let mut call = Call::new(put(), &core.settings, now);
    next_send(&mut call, &mut core, &mut now);
    call.on_attempt(&mut core, now, lost(true));
    next_send(&mut call, &mut core, &mut now);
    // Only the left part: the region that contains the key now is unknown.
    call.on_attempt(&mut core, now, epoch_not_match(vec![region(1, "", "c", 2)]));
    let Step::Ask(SchedulerRequest::Region(_)) = call.poll(&mut core, now) else {
        panic!("the region of the key is not cached");
    };
    call.on_region(&mut core, now, Ok(Some((region(9, "c", "", 3), Some(peer(2))))));
    let send = next_send(&mut call, &mut core, &mut now);
    assert_eq!(
        (send.region.get(), session(&send)),
        (9, Some((7, 4))),
        "the session is not opened again"
    );
    call.on_attempt(&mut core, now, Attempt::Ok(Reply::Written));
    assert_eq!(call.poll(&mut core, now), Step::Done(Ok(Reply::Written)));
}

#[test]
fn an_ambiguous_write_over_a_split_region_is_undetermined() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    known_session(&mut core);
    let key = |key: &'static str| RawWrite::Delete { key: key.into() };
    let both = Arc::new(Request::Write(vec![key("a"), key("x")]));
    let mut call = Call::new(both, &core.settings, now);
    next_send(&mut call, &mut core, &mut now);
    call.on_attempt(&mut core, now, lost(true));
    next_send(&mut call, &mut core, &mut now);
    let parts = vec![region(9, "", "m", 2), region(1, "m", "", 2)];
    call.on_attempt(&mut core, now, epoch_not_match(parts));
    assert!(matches!(call.poll(&mut core, now), Step::Done(Err(Error::Undetermined(_)))));
    assert_eq!(core.sessions.take(RegionId::from(1)), None, "the session is retired");
}

#[test]
fn a_refused_write_uses_up_its_sequence_number() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    known_session(&mut core);
    let mut call = Call::new(put(), &core.settings, now);
    next_send(&mut call, &mut core, &mut now);
    call.on_attempt(&mut core, now, Attempt::Refused("too large".to_owned()));
    assert!(matches!(call.poll(&mut core, now), Step::Done(Err(Error::Refused(_)))));
    let mut next = Call::new(put(), &core.settings, now);
    let send = next_send(&mut next, &mut core, &mut now);
    assert_eq!(session(&send), Some((7, 5)), "the region has stored the refusal as the reply to 4");
}

#[test]
fn a_session_is_opened_before_its_first_write_in_a_region() {
    let mut core = core(WriteMode::ExactlyOnce);
    core.update_regions([(region(1, "", "g", 2), None), (region(2, "g", "", 1), Some(peer(1)))]);
    let mut now = Instant(0);
    let write = |core: &mut Core, now: &mut Instant| {
        let mut call = Call::new(put(), &core.settings, *now);
        let mut bodies = Vec::new();
        loop {
            match call.poll(core, *now) {
                Step::Done(outcome) => {
                    assert_eq!(outcome, Ok(Reply::Written));
                    return bodies;
                }
                Step::Send(send) => {
                    bodies.push((send.region.get(), send.body));
                    call.on_attempt(core, *now, Attempt::Ok(Reply::Written));
                }
                other => panic!("unexpected {other:?}"),
            }
        }
    };
    let first = write(&mut core, &mut now);
    assert!(matches!(first[..], [(2, Payload::OpenSession { client_id: 100 }), (2, _)]));
    assert_eq!(write(&mut core, &mut now).len(), 1, "the session is open now");
    // Region 2 merges into region 1, and its sessions are open there now.
    core.update_regions([(region(1, "", "", 5), None)]);
    let moved = write(&mut core, &mut now);
    assert!(
        matches!(moved[..], [(1, Payload::Request { session: Some((100, 3)), .. })]),
        "{moved:?}"
    );
}

#[test]
fn an_abandoned_call_retires_its_session() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    known_session(&mut core);
    let mut call = Call::new(put(), &core.settings, now);
    next_send(&mut call, &mut core, &mut now);
    call.abandon(&mut core);
    let mut next = Call::new(put(), &core.settings, now);
    assert_eq!(opened(&next_send(&mut next, &mut core, &mut now)), 100);
}

#[test]
fn the_error_at_the_deadline_depends_on_what_happened() {
    let mut core = core(WriteMode::ExactlyOnce);
    let end = Instant(0) + core.settings.budget;
    let mut unreachable = Call::new(get(), &core.settings, Instant(0));
    let outcome = unreachable.poll(&mut core, end);
    assert!(matches!(outcome, Step::Done(Err(Error::Unreachable(_)))));

    let mut timeout = Call::new(get(), &core.settings, Instant(0));
    sent(timeout.poll(&mut core, Instant(0)));
    timeout.on_attempt(&mut core, Instant(0), not_leader(None));
    assert!(matches!(timeout.poll(&mut core, end), Step::Done(Err(Error::Timeout { .. }))));

    known_session(&mut core);
    let mut undetermined = Call::new(put(), &core.settings, Instant(0));
    sent(undetermined.poll(&mut core, Instant(0)));
    undetermined.on_attempt(&mut core, Instant(0), lost(true));
    assert!(matches!(undetermined.poll(&mut core, end), Step::Done(Err(Error::Undetermined(_)))));
    assert_eq!(core.sessions.take(RegionId::from(1)), None, "the session is retired");
}

#[test]
fn a_missing_region_causes_a_backoff() {
    let mut core = Core::new(Settings::default(), 1);
    let mut call = Call::new(get(), &core.settings, Instant(0));
    assert!(matches!(call.poll(&mut core, Instant(0)), Step::Ask(SchedulerRequest::Region(_))));
    call.on_region(&mut core, Instant(0), Ok(None));
    assert!(matches!(call.poll(&mut core, Instant(0)), Step::Wait(_)));
    let elsewhere = region(1, "x", "", 1);
    call.on_region(&mut core, Instant(0), Ok(Some((elsewhere, None))));
    assert!(matches!(call.poll(&mut core, Instant(0)), Step::Wait(_)));
}

#[test]
fn an_unreachable_scheduler_does_not_use_up_the_budget() {
    let mut core = core(WriteMode::Plain);
    let mut now = Instant(0);
    core.regions.mark_stale(RegionId::from(1));
    let mut call = Call::new(get(), &core.settings, now);
    assert!(matches!(call.poll(&mut core, now), Step::Ask(SchedulerRequest::Region(_))));
    now = now + Duration::from_secs(2);
    call.on_region(&mut core, now, Err("unreachable".to_owned()));
    for _ in 0..3 {
        sent(call.poll(&mut core, now));
        call.on_attempt(&mut core, now, lost(false));
        let Step::Wait(until) = call.poll(&mut core, now) else { panic!("a wait") };
        now = until;
    }
    sent(call.poll(&mut core, now));
    call.on_attempt(&mut core, now, not_leader(None));
    core.regions.mark_stale(RegionId::from(1));
    now = now + SCHEDULER_DOWN_FOR;
    assert!(
        matches!(call.poll(&mut core, now), Step::Ask(SchedulerRequest::Region(_))),
        "the scheduler is asked again"
    );
    call.on_region(&mut core, now, Err("unreachable".to_owned()));
    let end = Instant(0) + core.settings.budget;
    let Step::Done(Err(Error::Timeout { last, .. })) = call.poll(&mut core, end) else {
        panic!("a store was reached");
    };
    assert_eq!(last, "no leader known", "the failure of the scheduler is less relevant");
}

/// The state of a region: how often the write was applied, and the sessions.
#[derive(Default)]
struct Model {
    leader: u64,
    applied: u32,
    sessions: BTreeMap<u64, u64>,
    delayed: Vec<Payload>,
}

impl Model {
    fn apply(&mut self, body: &Payload) -> Attempt {
        match body {
            Payload::OpenSession { client_id } => {
                self.sessions.entry(*client_id).or_insert(0);
            }
            Payload::Request { session: None, .. } => self.applied += 1,
            Payload::Request { session: Some((client, sequence)), .. } => {
                let Some(last) = self.sessions.get_mut(client) else {
                    return Attempt::SessionExpired;
                };
                if *sequence < *last {
                    return Attempt::StaleSequence;
                }
                self.applied += u32::from(*sequence > *last);
                *last = *sequence;
            }
        }
        Attempt::Ok(Reply::Written)
    }

    /// Delivers one message, with random faults and leader changes.
    fn deliver(&mut self, send: &StoreRequest, rng: &mut Jitter) -> Attempt {
        if !self.delayed.is_empty() && rng.next_u64().is_multiple_of(3) {
            let body = self.delayed.remove(0);
            self.apply(&body);
        }
        if rng.next_u64().is_multiple_of(6) {
            self.leader = rng.next_u64() % 3 + 1;
        }
        if rng.next_u64().is_multiple_of(25) {
            self.sessions.clear();
        }
        let stale =
            || errorpb::Error { stale_command: Some(Default::default()), ..Default::default() };
        match rng.next_u64() % 12 {
            0 => lost(false),
            1 => lost(true),
            2 => {
                self.apply(&send.body);
                lost(true)
            }
            3 => {
                self.delayed.push(send.body.clone());
                lost(true)
            }
            4 => {
                self.delayed.push(send.body.clone());
                Attempt::RegionError(Box::new(stale()))
            }
            5 => Attempt::RegionError(Box::new(stale())),
            6 => not_leader(None),
            7 => {
                let busy = errorpb::ServerIsBusy { backoff_ms: 5, ..Default::default() };
                Attempt::RegionError(Box::new(errorpb::Error {
                    server_is_busy: Some(busy),
                    ..Default::default()
                }))
            }
            _ if send.peer.id != self.leader => not_leader(Some(self.leader)),
            _ => self.apply(&send.body),
        }
    }
}

/// Runs one write to its end. Returns the outcome, and how often it was applied after all delayed
/// messages have arrived.
fn run(seed: u64, write_mode: WriteMode) -> (Result<Reply>, u32) {
    let mut rng = Jitter::new(seed);
    let mut core = core(write_mode);
    let mut model = Model { leader: rng.next_u64() % 3 + 1, ..Model::default() };
    let mut now = Instant(0);
    let mut ids = 200;
    let mut call = Call::new(put(), &core.settings, now);
    let outcome = loop {
        match call.poll(&mut core, now) {
            Step::Done(outcome) => break outcome,
            Step::Wait(until) => {
                assert!(until > now, "a wait must end in the future");
                now = until;
            }
            Step::Ask(SchedulerRequest::Region(_)) => {
                let leader = peer(rng.next_u64() % 3 + 1);
                call.on_region(&mut core, now, Ok(Some((region(1, "", "", 1), Some(leader)))));
            }
            Step::Ask(SchedulerRequest::ClientIds) => {
                ids += 1;
                call.on_client_ids(&mut core, now, Ok(vec![ids]));
            }
            Step::Send(send) => {
                now = now + Duration::from_micros(300);
                let attempt = model.deliver(&send, &mut rng);
                call.on_attempt(&mut core, now, attempt);
            }
            Step::Regroup => panic!("one key cannot be regrouped"),
        }
    };
    for body in std::mem::take(&mut model.delayed) {
        model.apply(&body);
    }
    (outcome, model.applied)
}

#[test]
fn the_outcome_of_every_write_is_true() {
    let mut seen = [0u32; 3];
    for seed in 0..4_000 {
        for mode in [WriteMode::ExactlyOnce, WriteMode::Plain] {
            let (outcome, applied) = run(seed, mode);
            match outcome {
                Ok(_) => assert_eq!(applied, 1, "seed {seed} {mode:?}: acknowledged"),
                Err(Error::Undetermined(_)) => assert!(applied <= 1, "seed {seed} {mode:?}"),
                Err(ref error) => assert_eq!(applied, 0, "seed {seed} {mode:?}: {error}"),
            }
            seen[match (mode, outcome.is_ok()) {
                (WriteMode::ExactlyOnce, true) => 0,
                (WriteMode::Plain, true) => 1,
                _ => 2,
            }] += 1;
        }
    }
    let [exactly_once, plain, failed] = seen;
    assert!(exactly_once > 3 * plain / 2, "sessions are worth it: {exactly_once} against {plain}");
    assert!(plain > 500 && failed > 500, "too few writes succeed or fail: {seen:?}");
}

/// The TTL of a lock counts from the start of its transaction, so a late attempt needs a longer
/// one.
#[test]
fn locks_are_sent_with_their_remaining_lifetime() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mutation = proto::kvrpcpb::Mutation { key: "k".into(), ..Default::default() };
    let prewrite = proto::kvrpcpb::PrewriteRequest {
        mutations: vec![mutation],
        lock_ttl: 3_000,
        ..Default::default()
    };
    let request = Arc::new(Request::Txn(Box::new(Command::Prewrite(prewrite))));
    let began = Instant(7 * MS);
    let deadline = began + Settings::default().budget;
    core.scheduler_down_until = deadline;
    // The operation has waited for another lock before this call.
    let mut now = began + Duration::from_secs(2);
    let mut call = Call::new(request, &Settings::default(), now).with_deadline(deadline);
    for expected_ttl_ms in [5_000, 7_500] {
        let Step::Send(send) = call.poll(&mut core, now) else { panic!("it is sent") };
        let Payload::Request { request, .. } = send.body else { panic!("a request") };
        let Request::Txn(command) = &*request else { panic!("a command") };
        let Command::Prewrite(prewrite) = &**command else { panic!("a prewrite") };
        assert_eq!(prewrite.lock_ttl, expected_ttl_ms);
        now = now + Duration::from_millis(2_500);
        call.on_attempt(&mut core, now, Attempt::Lost { sent: false, reason: String::new() });
        call.wait_until = None;
    }
}
