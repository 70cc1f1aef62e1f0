//! Calls while a region replaces its leader.

use super::*;

#[test]
fn a_follower_that_kept_a_request_too_long_is_asked_once_it_is_named_as_leader() {
    asks_the_named_follower(core(WriteMode::Plain), Instant(0));
}

fn asks_the_named_follower(mut core: Core, mut now: Instant) {
    let mut call = Call::new(get(), &core.settings, now);
    let [old, new] = [(); 2].map(|()| {
        let asked = next_send(&mut call, &mut core, &mut now).peer;
        call.on_attempt(&mut core, now, lost(true));
        asked
    });
    let third = next_send(&mut call, &mut core, &mut now).peer;
    call.on_attempt(&mut core, now, not_leader(Some(old.id)));
    assert_eq!(next_send(&mut call, &mut core, &mut now).peer, third, "the old one is avoided");
    let named_at = now;
    call.on_attempt(&mut core, now, not_leader(Some(new.id)));
    assert_eq!(next_send(&mut call, &mut core, &mut now).peer, new);
    assert_eq!(now, named_at);
}

#[test]
fn an_expired_suspicion_does_not_affect_a_later_one() {
    let mut core = core(WriteMode::Plain);
    let mut now = Instant(0);
    for id in 2..=3 {
        let mut earlier = Call::new(get(), &core.settings, now);
        core.regions.insert(region(1, "", "", 1), Some(peer(id)));
        assert_eq!(next_send(&mut earlier, &mut core, &mut now).peer, peer(id));
        earlier.on_attempt(&mut core, now, lost(false));
    }
    core.regions.insert(region(1, "", "", 1), Some(peer(1)));
    let later = now + core.settings.suspicion;
    asks_the_named_follower(core, later);
}

#[test]
fn the_scheduler_is_asked_only_after_a_follower_has_failed_too() {
    let mut core = core(WriteMode::Plain);
    let now = Instant(0);
    // Each call ends after one attempt, as one with a short budget does.
    for is_leader in [true, false] {
        let mut call = Call::new(get(), &core.settings, now);
        assert_eq!(sent(call.poll(&mut core, now)).peer == peer(1), is_leader);
        call.on_attempt(&mut core, now, lost(true));
    }
    let step = Call::new(get(), &core.settings, now).poll(&mut core, now);
    assert!(matches!(step, Step::Ask(SchedulerRequest::Region(_))), "{step:?}");
}

#[test]
fn the_scheduler_is_asked_at_once_if_the_lost_leader_has_no_follower() {
    let mut core = core(WriteMode::Plain);
    let now = Instant(0);
    core.regions.insert(Region { peers: vec![peer(1)], ..region(1, "", "", 1) }, Some(peer(1)));
    let mut call = Call::new(get(), &core.settings, now);
    sent(call.poll(&mut core, now));
    call.on_attempt(&mut core, now, lost(true));
    let step = Call::new(get(), &core.settings, now).poll(&mut core, now);
    assert!(matches!(step, Step::Ask(SchedulerRequest::Region(_))), "{step:?}");
}
