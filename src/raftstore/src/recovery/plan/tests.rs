//! The planner on written-down reports and on random ones. Stores 1 to 3 survive.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use proto::flotillapb::SurvivingPeer;
use proto::metapb::{Peer, PeerRole, RegionEpoch};

use super::*;

/// `range` is `start-end`; `members` are store ids with `l`, `+` or `-` for other roles than voter.
fn region(id: u64, range: &str, version: u64, members: &str) -> Region {
    let member = |text: &str| {
        let store_id: u64 = text[..1].parse().unwrap();
        let role = match &text[1..] {
            "l" => PeerRole::Learner,
            "+" => PeerRole::IncomingVoter,
            "-" => PeerRole::DemotingVoter,
            _ => PeerRole::Voter,
        };
        let mut peer = Peer { id: 10 * id + store_id, store_id, ..Peer::default() };
        peer.set_role(role);
        peer
    };
    let (start, end) = range.split_once('-').unwrap();
    Region {
        id,
        start_key: start.to_owned().into(),
        end_key: end.to_owned().into(),
        region_epoch: Some(RegionEpoch { conf_ver: 1, version }),
        peers: members.split_whitespace().map(member).collect(),
    }
}

fn on(store: u64, region: &Region, (last_term, last_index): (u64, u64)) -> SurvivingPeer {
    let (peer_id, region) = (10 * region.id + store, Some(region.clone()));
    SurvivingPeer { peer_id, region, last_term, last_index, ..SurvivingPeer::default() }
}

fn reports(peers: &[SurvivingPeer]) -> Vec<SurvivorReport> {
    let report = |store_id| SurvivorReport {
        store_id,
        peers: peers.iter().filter(|peer| peer.peer_id % 10 == store_id).cloned().collect(),
        ..SurvivorReport::default()
    };
    (1..=3).map(report).collect()
}

fn planned(peers: &[SurvivingPeer], known: &[Region]) -> RecoveryPlan {
    plan(&[7, 8, 9], &reports(peers), known).unwrap()
}

/// Each range with the id of the kept peer and the loss.
fn rows(peers: &[SurvivingPeer], known: &[Region]) -> Vec<String> {
    let row = |range: &RecoveredRange| {
        let (start, end) = (range.start_key.escape_ascii(), range.end_key.escape_ascii());
        format!("{start}-{end} {} {:?}", range.survivor.unwrap_or_default().peer_id, range.loss())
    };
    planned(peers, known).ranges.iter().map(row).collect()
}

const LOG: (u64, u64) = (6, 10);

#[test]
fn only_a_region_without_a_majority_of_voters_is_recovered() {
    for (members, is_recovered) in [
        ("1 2 7", false),
        ("1 7l 8l", false),
        ("1 2 3+ 7-", false),
        ("1 7", true),
        ("1 2l 3l 7 8", true),
        ("1l 7 8 9", true),
        ("1 7 2+ 8-", true),
        ("1 7 8+ 2-", true),
    ] {
        let plan = planned(&[on(1, &region(1, "-", 1, members), LOG)], &[]);
        assert_eq!(plan.ranges.len(), usize::from(is_recovered), "{members}");
        assert_eq!(plan.discarded.len(), plan.ranges.len(), "{members}");
    }
}

#[test]
fn the_log_with_the_later_term_wins_and_wrong_data_come_last() {
    let five = region(1, "-", 1, "1 2 7 8 9");
    assert_eq!(rows(&[on(1, &five, (6, 11)), on(2, &five, LOG)], &[]), ["- 11 LatestWrites"]);
    assert_eq!(rows(&[on(1, &five, (7, 9)), on(2, &five, LOG)], &[]), ["- 11 LatestWrites"]);
    let peers = [SurvivingPeer { is_damaged: true, ..on(1, &five, (7, 20)) }, on(2, &five, LOG)];
    assert_eq!(rows(&peers, &[]), ["- 12 LatestWrites"]);
    assert_eq!(rows(&peers[..1], &[]), ["- 11 Damaged"]);
}

#[test]
fn a_voter_that_was_destroyed_or_has_lost_entries_does_not_count() {
    let three = region(1, "-", 1, "1 2 7");
    let peers =
        [on(1, &three, LOG), SurvivingPeer { has_lost_entries: true, ..on(2, &three, (6, 7)) }];
    assert_eq!(rows(&peers, &[]), ["- 11 LatestWrites"]);
    let mut reports = reports(&peers[..1]);
    reports[1].tombstones.push(RegionPeer { region_id: 1, peer_id: 12 });
    assert_eq!(plan(&[7], &reports, &[]).unwrap().ranges.len(), 1);
}

#[test]
fn a_stale_peer_gives_only_the_keys_that_no_newer_one_has() {
    let stale = on(1, &region(1, "-", 1, "1 7 8"), (9, 99));
    let (live, newer) = (region(2, "d-h", 3, "2 3 7"), region(3, "h-m", 3, "2 7 8"));
    let known = [region(4, "m-", 5000, "7 8 9")];
    let peers = [stale, on(2, &live, LOG), on(2, &newer, LOG)];
    assert_eq!(
        rows(&peers, &known),
        ["-d 11 LatestWrites", "h-m 32 LatestWrites", "m- 11 Outdated"]
    );
    assert_eq!(planned(&peers, &known).version, 5000 + VERSION_GAP);
    assert_eq!(
        rows(&peers[1..], &known),
        ["-d 0 Everything", "h-m 32 LatestWrites", "m- 0 Everything"]
    );
}

#[test]
fn a_frozen_source_needs_its_target_and_a_majority_that_needs_no_snapshot() {
    for (members, other_log, ranges) in [("1 2 7", LOG, 0), ("1 7 8", LOG, 2), ("1 2 7", (5, 5), 1)]
    {
        let target = region(1, "-m", 2, members);
        let mut source = on(1, &region(2, "m-", 1002, "1 2 7"), LOG);
        (source.merge_target, source.applied_index) = (Some(target.clone()), LOG.1);
        let other = on(2, &region(2, "m-", 2, "1 2 7"), other_log);
        assert_eq!(rows(&[on(1, &target, LOG), source, other], &[]).len(), ranges);
    }
}

#[test]
fn of_a_live_region_only_a_removed_peer_is_discarded() {
    let before_split = on(1, &region(1, "-", 1, "1 2 3"), LOG);
    let with = |members| [before_split.clone(), on(2, &region(1, "-m", 2, members), (6, 20))];
    let refusal = PlanError::CatchingUp { region: 1, store: 1 };
    assert_eq!(plan(&[7], &reports(&with("1 2 3")), &[]), Err(refusal));
    assert_eq!(planned(&with("2 3"), &[]).discarded, [RegionPeer { region_id: 1, peer_id: 11 }]);
    assert_eq!(plan(&[7], &[], &[]), Err(PlanError::NoStore));
}

#[test]
fn the_id_changes_with_a_kept_log_but_not_with_live_regions() {
    let id = |kept, live| {
        let (left, right) = (region(1, "-m", 2, "1 7 8"), region(2, "m-", live, "1 2 7"));
        planned(&[on(1, &left, (6, kept)), on(1, &right, (6, live))], &[]).id
    };
    assert_eq!(id(10, 10), id(10, 11));
    assert_ne!(id(10, 10), id(11, 10));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// The ranges of the reports are arbitrary, also reversed.
    #[test]
    fn every_key_is_recovered_once_from_its_newest_copy(
        drawn in prop::collection::vec((1..=3_u64, "[b-f]?-[b-f]?", 1..5_u64, 5..9_u64), 0..8)
    ) {
        let peer = |(id, (store, range, version, index)): (u64, (u64, String, u64, u64))| {
            on(store, &region(id, &range, version, &format!("{store} 7 8")), (6, index))
        };
        let peers: Vec<_> = (1..).zip(drawn).map(peer).collect();
        let made = planned(&peers, &[]);
        let reversed: Vec<_> = reports(&peers).into_iter().rev().collect();
        prop_assert_eq!(&plan(&[9, 8, 7], &reversed, &[]).unwrap(), &made);
        for key in ["a", "b", "c", "d", "e", "f"] {
            let has = |start: &Bytes, end: &Bytes| *start <= key && (end.is_empty() || *end > key);
            let rank = |peer: &SurvivingPeer| {
                let region = peer.region.as_ref().filter(|r| has(&r.start_key, &r.end_key))?;
                Some((version(region), peer.last_index))
            };
            let mut ranges = made.ranges.iter().filter(|r| has(&r.start_key, &r.end_key));
            let kept = ranges.next().unwrap().survivor.unwrap_or_default().peer_id;
            prop_assert!(ranges.next().is_none());
            let kept = peers.iter().find(|peer| peer.peer_id == kept).and_then(rank);
            prop_assert_eq!(kept, peers.iter().filter_map(rank).max());
        }
    }
}
