//! Which machines may not fail, and the cause that is given.

use proto::pdpb;

use super::Nodes;

#[test]
fn a_machine_is_needed_for_a_scheduler_that_is_not_recorded_yet() {
    let mut nodes = Nodes::new("aaaa", 4);
    nodes.stop(3);
    nodes.send_heartbeats();
    assert!(nodes.view(4).needed_for.starts_with("the group"), "{:?}", nodes.view(4));
}

#[test]
fn a_new_leader_blames_the_stopped_machine_and_not_one_that_has_yet_to_report() {
    let mut nodes = Nodes::new("aaa", 3);
    nodes.stop(2);
    assert!(nodes.view(3).needed_for.contains("n2 does not answer"), "{:?}", nodes.view(3));
}

#[test]
fn a_machine_is_needed_for_a_scheduler_that_is_about_to_vote() {
    let mut nodes = Nodes::settled("aaaa", 3);
    nodes.stop(3);
    while nodes.list.members.len() == 3 {
        assert_eq!(nodes.view(4).needed_for, "");
        nodes.run(1);
    }
    assert_eq!(nodes.view(4).scheduler, "joining");
    assert!(nodes.view(4).needed_for.contains("n3 does not answer"), "{:?}", nodes.view(4));
}

#[test]
fn a_machine_is_needed_if_the_others_do_not_reach_each_other() {
    let mut nodes = Nodes::settled("aaa", 3);
    let silent_stores = vec![pdpb::SilentStore { store_id: 3, silent_ms: 0 }];
    let stats = pdpb::StoreStats { store_id: 2, silent_stores, ..Default::default() };
    nodes.leader.core.store_heartbeat(stats, nodes.leader.now_ms).unwrap();
    let hub = nodes.view(1);
    assert!(hub.needed_for.contains("n2 and n3 do not reach each other"), "{hub:?}");
    assert!(hub.removal_obstacle.contains("n2 and n3 do not reach each other"), "{hub:?}");
    assert_eq!([2, 3].map(|store_id| nodes.view(store_id).needed_for), ["", ""]);
}
