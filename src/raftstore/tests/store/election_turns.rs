//! Many regions need an election at once, on stores that can do only so much in a tick.

use std::collections::VecDeque;

use proto::flotillapb::{RecoveryFence, RegionPeer};
use proto::raft_serverpb::RaftMessage;
use raft::{Role, Term};
use raftstore::{RegionStatus, Reply, StoreMsg};

use super::cluster::Cluster;

const REGIONS: usize = 300;
const TURNS: usize = 4;
/// The messages of peers that a slow store handles in a round.
const MESSAGES_PER_ROUND: usize = 4;
const ROUNDS_PER_TICK: usize = 5;

/// All regions have a leader, and nothing is in flight.
fn at_rest() -> Cluster {
    let mut cluster = Cluster::of(3, &[], |config| config.elections_max = TURNS);
    cluster.bootstrap_regions(REGIONS as u64);
    cluster.settle();
    cluster.tick(40);
    assert_eq!(count(&cluster, serves), REGIONS);
    cluster
}

/// The number of peers on running stores for which `holds` is true.
fn count(cluster: &Cluster, holds: impl Fn(&RegionStatus) -> bool) -> usize {
    let running = cluster.nodes.iter().filter(|node| !node.down);
    running.flat_map(|node| node.store.status().regions).filter(holds).count()
}

fn serves(status: &RegionStatus) -> bool {
    status.raft.role == Role::Leader && status.applied_index == status.raft.last_index
}

fn terms(cluster: &Cluster, store: u64) -> Vec<Term> {
    cluster.regions(store).iter().map(|status| status.raft.term).collect()
}

/// The messages of peers that each slow store has received and not yet handled.
#[derive(Default)]
struct Backlogs {
    of_store: [VecDeque<RaftMessage>; 3],
    handled: usize,
    longest: usize,
}

impl Backlogs {
    fn tick(&mut self, cluster: &mut Cluster) {
        cluster.now = cluster.now + cluster.config.tick();
        let running: Vec<_> = cluster.stores().filter(|store| !cluster.node(*store).down).collect();
        running.iter().for_each(|store| cluster.send(*store, StoreMsg::Tick));
        for _ in 0..ROUNDS_PER_TICK {
            for store in &running {
                self.run_round(cluster, *store);
            }
        }
    }

    fn run_round(&mut self, cluster: &mut Cluster, store: u64) {
        let backlog = &mut self.of_store[store as usize - 1];
        self.longest = self.longest.max(backlog.len());
        for message in backlog.drain(..MESSAGES_PER_ROUND.min(backlog.len())) {
            cluster.send(store, StoreMsg::Raft(message));
            self.handled += 1;
        }
        cluster.turn_only(store);
        for (from, message) in std::mem::take(&mut cluster.wire) {
            if message.ping.is_some() {
                cluster.wire.push_back((from, message));
            } else {
                let to = message.to_peer.unwrap().store_id;
                self.of_store[to as usize - 1].extend(singly(message));
            }
        }
        cluster.deliver();
    }
}

/// Gives each compact message an envelope of its own.
fn singly(mut message: RaftMessage) -> Vec<RaftMessage> {
    let briefs = std::mem::take(&mut message.briefs);
    if briefs.is_empty() {
        return vec![message];
    }
    briefs.into_iter().map(|brief| RaftMessage { briefs: vec![brief], ..message.clone() }).collect()
}

/// Runs slow stores until all regions serve and rest.
fn run_slowly(cluster: &mut Cluster) -> Backlogs {
    let mut backlogs = Backlogs::default();
    for _ in 0..60 {
        (0..10).for_each(|_| backlogs.tick(cluster));
        if count(cluster, serves) == REGIONS && count(cluster, |status| status.ticked) == 0 {
            return backlogs;
        }
    }
    panic!("only {} regions serve", count(cluster, serves));
}

#[test]
fn a_restart_of_slow_stores_takes_one_election_in_each_region() {
    let mut cluster = at_rest();
    let next_terms: Vec<Term> = terms(&cluster, 1).into_iter().map(Term::next).collect();
    cluster.crash_and_restart(&[1, 2, 3]);
    let messages = run_slowly(&mut cluster).handled;
    assert_eq!(terms(&cluster, 1), next_terms);
    assert!(messages <= 30 * REGIONS, "{messages} messages");
}

#[test]
fn slow_stores_replace_each_leader_of_a_failed_one_once() {
    let mut cluster = at_rest();
    let expected = |status: &RegionStatus| match status.raft.role {
        Role::Leader => status.raft.term.next(),
        _ => status.raft.term,
    };
    let expected: Vec<Term> = cluster.regions(1).iter().map(expected).collect();
    cluster.crash(1);
    let longest_backlog = run_slowly(&mut cluster).longest;
    assert_eq!(terms(&cluster, 2), expected);
    assert!(longest_backlog <= 8 * TURNS, "{longest_backlog} messages have waited");
}

#[test]
fn peers_that_wait_for_a_turn_get_no_ticks() {
    let mut cluster = at_rest();
    cluster.crash_and_restart(&[1, 2, 3]);
    for _ in 0..2 * cluster.config.election_timeout_ticks + 1 {
        cluster.now = cluster.now + cluster.config.tick();
        for store in cluster.stores() {
            cluster.send(store, StoreMsg::Tick);
            cluster.turn_only(store);
        }
        cluster.wire.retain(|(_, message)| message.ping.is_some());
        cluster.deliver();
    }
    // The first turns have ended without a result, and others have begun.
    let ticked = count(&cluster, |status| status.ticked);
    assert!((3 * TURNS..=2 * 3 * TURNS).contains(&ticked), "{ticked} peers get ticks");
}

#[test]
fn peers_without_a_majority_keep_no_turn_from_others() {
    let mut cluster = at_rest();
    cluster.crash(2);
    cluster.crash(3);
    cluster.crash_and_restart(&[1]);
    cluster.tick(2 * cluster.config.election_timeout_ticks as usize);
    assert_eq!(count(&cluster, |status| status.raft.role == Role::PreCandidate), REGIONS);
}

/// The first two stores cannot reach each other. Their followers campaign without end, because the
/// third store's are bound.
fn with_futile_campaigns() -> Cluster {
    let mut cluster = at_rest();
    cluster.blocked_links.extend([(1, 2), (2, 1)]);
    let timeout_ticks = cluster.config.election_timeout_ticks as usize;
    cluster.tick(timeout_ticks * REGIONS / TURNS);
    let campaigning = count(&cluster, |status| status.raft.role == Role::PreCandidate);
    assert!(campaigning > REGIONS / 2, "{campaigning} peers campaign");
    cluster
}

#[test]
fn futile_campaigns_keep_no_turn_from_transfers() {
    let mut cluster = with_futile_campaigns();
    let leaders = cluster.regions(1).iter().filter(|peer| serves(peer)).count();
    cluster.send(1, StoreMsg::Drain);
    cluster.tick(leaders / TURNS + 1);
    assert!(cluster.node(1).seen.drained);
}

#[test]
fn futile_campaigns_keep_no_turn_from_released_followers() {
    let mut cluster = with_futile_campaigns();
    let led: Vec<_> = cluster.regions(3).into_iter().filter(serves).take(TURNS).collect();
    let ids = led.iter().map(|status| status.region.id);
    let suspended = ids.clone().map(|region_id| RegionPeer { region_id, peer_id: 0 }).collect();
    let fence = RecoveryFence { plan_id: 1, suspended, ..Default::default() };
    cluster.send(3, StoreMsg::Fence { fence, reply: Reply::ignored() });
    cluster.tick(cluster.config.election_timeout_ticks as usize);
    let roles: Vec<_> = ids.map(|id| cluster.region(1, id).unwrap().raft.role).collect();
    assert_eq!(roles, [Role::PreCandidate; TURNS]);
}

#[test]
fn the_other_stores_share_the_leaderships_of_a_stopping_one() {
    let mut cluster = at_rest();
    let leaders = |cluster: &Cluster| {
        [1, 2, 3].map(|store| cluster.regions(store).iter().filter(|peer| serves(peer)).count())
    };
    let [given, second_before, third_before] = leaders(&cluster);
    cluster.send(1, StoreMsg::Drain);
    cluster.until("the transfers", |cluster| cluster.nodes[0].seen.drained);
    let [_, second, third] = leaders(&cluster);
    let taken = [second - second_before, third - third_before];
    assert!(taken.iter().all(|taken| *taken >= given / 3), "{taken:?} of {given}");
}

#[test]
fn a_stopping_store_transfers_a_few_leaderships_at_a_time() {
    let mut cluster = at_rest();
    let leaders = |cluster: &Cluster| cluster.regions(1).iter().filter(|peer| serves(peer)).count();
    let before = leaders(&cluster);
    cluster.send(1, StoreMsg::Drain);
    cluster.settle();
    assert_eq!(leaders(&cluster), before - TURNS);
    cluster.tick(before / TURNS);
    assert!(cluster.node(1).seen.drained);
}
