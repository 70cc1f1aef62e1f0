//! A holder and a giver, with the messages between them in the hands of the test.

use std::sync::Arc;

use proto::ids::StoreId;
use proto::internalpb::{Notice, SupportRequest, SupportResponse};
use proto::metapb::{self, PeerRole};
use proto::support_ids::SupportIds;

use super::{GivenSupport, HeldSupport, Lease, Support, SupportId};
use crate::config::{Config, ReadMode};
use crate::store_liveness::StoreLiveness;
use crate::time::Instant;

const HOLDER: StoreId = StoreId::new(1);
const GIVER: StoreId = StoreId::new(2);

fn config() -> Config {
    Config { lease_ms: 180, reads: ReadMode::Lease, ..Config::new(1, HOLDER) }
}

fn holder(seed: u64) -> HeldSupport {
    let mut held = HeldSupport::new(&Config { seed, ..config() });
    held.share_region(GIVER);
    held
}

fn giver(seed: u64) -> GivenSupport {
    GivenSupport::new(&Config { seed, ..config() })
}

fn ping(held: &mut HeldSupport, now_ms: u64) -> SupportRequest {
    held.ping(GIVER);
    held.take_requests(Instant::from_ms(now_ms), &config()).remove(0).1
}

fn notify(held: &mut HeldSupport, region_id: u64) -> SupportRequest {
    held.notify(GIVER, Notice { region_id, ..Notice::default() });
    ping(held, 0)
}

/// Answers at time 0. Returns the response, and the regions of the notices that are handled.
fn answer(given: &mut GivenSupport, request: SupportRequest) -> (SupportResponse, Vec<u64>) {
    let answer = given.on_request(HOLDER, request, 0, Instant::ZERO, &config());
    let (response, notices) = answer.expect("there are few holders");
    (response, notices.iter().map(|notice| notice.region_id).collect())
}

fn take(held: &mut HeldSupport, response: &SupportResponse) -> Option<Arc<Support>> {
    held.on_response(GIVER, response, 0, Instant::from_ms(150), &config())
}

#[test]
fn support_counts_from_the_sending_of_the_ping() {
    let mut held = holder(1);
    let (response, _) = answer(&mut giver(1), ping(&mut held, 20));
    assert_eq!(take(&mut held, &response).unwrap().until(), Instant::from_ms(200));
}

#[test]
fn by_default_an_answer_is_good_for_no_time() {
    let mut held = holder(1);
    let (response, _) = answer(&mut giver(1), ping(&mut held, 20));
    let default = Config::new(1, HOLDER);
    let support = held.on_response(GIVER, &response, 0, Instant::from_ms(20), &default);
    assert_eq!(support.unwrap().until(), Instant::ZERO);
}

#[test]
fn pings_are_told_apart_while_the_clock_stands_still() {
    let mut held = holder(1);
    let mut given = giver(1);
    let (earlier, _) = answer(&mut given, ping(&mut held, 20));
    let last_ping = held.last_ping();
    let (later, _) = answer(&mut given, ping(&mut held, 20));
    assert_eq!(take(&mut held, &earlier).unwrap().answered_ping(), last_ping);
    assert!(take(&mut held, &later).unwrap().answered_ping() > last_ping);
}

#[test]
fn a_response_to_a_ping_that_was_never_sent_grants_nothing() {
    let mut held = holder(1);
    let (response, _) = answer(&mut giver(1), ping(&mut held, 20));
    let future = SupportResponse { sent_ns: response.sent_ns + 1, ..response };
    assert!(take(&mut held, &future).is_none());
}

#[test]
fn support_is_withdrawn_only_after_the_lease_and_the_drift_of_both_clocks() {
    let mut given = giver(1);
    let (response, _) = answer(&mut given, ping(&mut holder(1), 0));
    assert_eq!(given.tick(100, Instant::from_ms(219), &config()), []);
    assert_eq!(given.tick(101, Instant::from_ms(220), &config()), [SupportId(response.support_id)]);
}

#[test]
fn a_support_id_ends_with_a_withdrawal_and_with_a_restart() {
    let request = ping(&mut holder(1), 0);
    let id_of = |given: &mut GivenSupport| answer(given, request.clone()).0.support_id;
    let mut given = giver(1);
    let first = id_of(&mut given);
    assert_eq!(id_of(&mut given), first);
    given.tick(100, Instant::from_ms(5000), &config());
    assert_ne!(id_of(&mut given), first);
    assert_ne!(id_of(&mut giver(2)), first);
}

#[test]
fn a_response_to_an_earlier_process_grants_nothing() {
    let (response, _) = answer(&mut giver(1), ping(&mut holder(1), 20));
    let mut restarted = holder(2);
    // After a ping of its own, only the id tells the restarted process that this is not its answer.
    ping(&mut restarted, 30);
    assert!(take(&mut restarted, &response).is_none());
}

#[test]
fn a_late_response_does_not_bring_an_earlier_support_id_back() {
    let mut held = holder(1);
    let (earlier, _) = answer(&mut giver(1), ping(&mut held, 20));
    let (later, _) = answer(&mut giver(2), ping(&mut held, 30));
    take(&mut held, &later);
    take(&mut held, &earlier);
    assert_eq!(held.of(GIVER).unwrap().id(), SupportId(later.support_id));
}

#[test]
fn notices_are_handled_once_and_in_order() {
    let mut held = holder(1);
    let mut given = giver(1);
    let [first, second, third] = [7, 8, 9].map(|region| notify(&mut held, region));
    assert_eq!(answer(&mut given, first).1, [7]);
    assert_eq!(answer(&mut given, third).1, [], "the second is late");
    held.tick(12, &StoreLiveness::default(), &config());
    let (response, handled) = answer(&mut given, ping(&mut held, 0));
    assert_eq!(handled, [8, 9]);
    assert_eq!(answer(&mut given, second).1, []);
    take(&mut held, &response);
    held.tick(24, &StoreLiveness::default(), &config());
    assert_eq!(ping(&mut held, 0).notices, []);
    assert_eq!(answer(&mut giver(2), notify(&mut held, 10)).1, [10], "after a restart, too");
}

#[test]
fn a_store_that_shares_no_region_gets_no_pings() {
    let mut held = holder(1);
    held.unshare_region(GIVER);
    held.tick(2, &StoreLiveness::default(), &config());
    assert_eq!(held.take_requests(Instant::ZERO, &config()), []);
}

/// The end of the lease of peer 1, if the peers from 2 on have these roles. Peers 2 to 5 are bound,
/// and each is supported until as many milliseconds as its id.
fn lease_end(roles: &[PeerRole]) -> Instant {
    let peer = |(id, role): (u64, &PeerRole)| metapb::Peer {
        id,
        role: (*role).into(),
        ..Default::default()
    };
    let peers = (1..).zip([PeerRole::Voter].iter().chain(roles)).map(peer).collect();
    let bound = |id: u64| {
        let support = Support::new(SupportId(id));
        support.trust_until(Instant::from_ms(id));
        (id.into(), Arc::new(support))
    };
    let lease = Lease { followers: (2..=5).map(bound).collect(), limit: Instant::MAX };
    lease.end(&metapb::Region { peers, ..Default::default() }, 1.into())
}

#[test]
fn a_lease_needs_a_majority_of_the_voters_in_both_halves() {
    use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
    assert_eq!(lease_end(&[Learner]), Instant::MAX);
    assert_eq!(lease_end(&[Voter, Voter]), Instant::from_ms(3), "4 and 5 were removed");
    assert_eq!(lease_end(&[Voter, Learner]), Instant::from_ms(2));
    assert_eq!(lease_end(&[Voter; 4]), Instant::from_ms(4));
    assert_eq!(lease_end(&[Voter, DemotingVoter, IncomingVoter]), Instant::from_ms(3));
    assert_eq!(lease_end(&[Voter, IncomingVoter, DemotingVoter]), Instant::from_ms(3));
    assert_eq!(lease_end(&[Voter; 9]), Instant::ZERO);
}

#[test]
fn an_id_is_published_until_it_is_withdrawn_or_its_store_ends() {
    let published = SupportIds::default();
    let mut held = holder(1);
    let mut given = giver(1);
    given.publish_in(published.clone());
    let mut give = |given: &mut GivenSupport| {
        let (response, _) = answer(given, ping(&mut held, 0));
        given.tick(0, Instant::ZERO, &config());
        assert_eq!(published.given_to(HOLDER), Some(response.support_id));
    };

    give(&mut given);
    let withdraws = |tick: u64| {
        !given.tick(tick, Instant::from_ms(tick * config().tick_ms), &config()).is_empty()
    };
    assert!((1..100).any(withdraws));
    assert_eq!(published.given_to(HOLDER), None, "the followers may vote now");

    give(&mut given);
    drop(given);
    assert_eq!(published.given_to(HOLDER), None);
}
