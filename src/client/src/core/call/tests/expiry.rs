//! Calls whose sessions expire with time.

use super::*;

#[test]
fn an_ambiguous_write_is_not_retried_until_its_session_expires() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    core.settings.budget = Duration::from_secs(86_400);
    known_session(&mut core);
    let mut call = Call::new(put(), &core.settings, now);
    for _ in 0..2 {
        next_send(&mut call, &mut core, &mut now);
        call.on_attempt(&mut core, now, lost(true));
        now = now + Duration::from_millis(SESSION_RETRY_MS_MAX / 2);
    }
    assert!(matches!(call.poll(&mut core, now), Step::Done(Err(Error::Undetermined(_)))));
}

#[test]
fn expired_sessions_are_not_tried_one_by_one() {
    let mut core = core(WriteMode::ExactlyOnce);
    let mut now = Instant(0);
    let sessions: Vec<_> = (0..50).filter_map(|_| core.sessions.take_for_opening()).collect();
    for session in sessions {
        core.sessions.mark_open(session.client_id, RegionId::from(1));
        core.sessions.put_back(session, None);
    }
    let mut call = Call::new(put(), &core.settings, now);
    for _ in 0..2 {
        next_send(&mut call, &mut core, &mut now);
        call.on_attempt(&mut core, now, Attempt::SessionExpired);
    }
    assert_eq!(opened(&next_send(&mut call, &mut core, &mut now)), 150);
}

#[test]
fn the_first_write_after_a_long_pause_opens_a_new_session() {
    let mut core = core(WriteMode::ExactlyOnce);
    known_session(&mut core);
    let mut now = Instant(0) + Duration::from_millis(proto::limits::SESSION_LIFE_MS);
    let mut call = Call::new(put(), &core.settings, now);
    assert_eq!(opened(&next_send(&mut call, &mut core, &mut now)), 100);
}
