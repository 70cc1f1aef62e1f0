//! Groups of Flotilla and raft-rs members agree under faults, whichever implementation leads and
//! whichever one sends the snapshots.

use std::collections::BTreeSet;

use flotilla_mixed::Change;
use flotilla_mixed::group::{Faults, Group};

const ROUGH: Faults =
    Faults { loss: 50, duplication: 50, delay_rounds: 4, restarts: 4, partitions: 8 };

/// Runs `rounds` with faults and commands; returns the number of accepted commands.
fn work(group: &mut Group, rounds: u64, tag: &str) -> u32 {
    let mut accepted = 0;
    for round in 0..rounds {
        for i in 0..group.random(4) {
            accepted += u32::from(group.propose(format!("{tag} {round} {i}").as_bytes()));
        }
        if group.random(200) == 0
            && let Some(leader) = group.leader()
        {
            let to = 1 + group.random(3);
            group.member(leader).transfer_leader(to);
        }
        if group.random(60) == 0 {
            let id = 1 + group.random(3);
            group.member(id).compact();
        }
        group.step();
    }
    accepted
}

#[test]
fn every_mix_of_three_members_agrees_under_faults() {
    let mut led = BTreeSet::new();
    for kinds in ["ffr", "frf", "rff", "frr", "rfr", "rrf"] {
        for seed in 0..12 {
            let mut group = Group::new(kinds, seed);
            group.set_faults(ROUGH);
            let accepted = work(&mut group, 1_500, "x");
            assert!(accepted > 200, "{kinds} seed {seed}: only {accepted} commands were accepted");
            group.converge(&[1, 2, 3]);
            led.extend(group.led().iter().copied());
        }
    }
    assert_eq!(
        led.into_iter().collect::<Vec<_>>(),
        ["flotilla", "raft-rs"],
        "both implementations must have led"
    );
}

#[test]
fn five_members_agree_under_heavy_loss() {
    for seed in 0..12 {
        let mut group = Group::new("frfrf", seed);
        group.set_faults(Faults { loss: 200, delay_rounds: 8, ..ROUGH });
        let accepted = work(&mut group, 1_500, "x");
        assert!(accepted > 50, "seed {seed}: only {accepted} commands were accepted");
        group.converge(&[1, 2, 3, 4, 5]);
    }
}

#[test]
fn each_implementation_installs_snapshots_of_the_other() {
    for (kinds, behind) in [("ffr", 3), ("rrf", 3)] {
        let mut group = Group::new(kinds, 7);
        group.run(100);
        while group.leader() == Some(behind) || group.leader().is_none() {
            let leader = group.leader();
            if let Some(leader) = leader {
                group.member(leader).transfer_leader(1);
            }
            group.run(30);
        }
        // Partition one member, and commit entries without it.
        group.cut(&[behind]);
        for i in 0..100_u32 {
            assert!(group.propose(&i.to_be_bytes()), "the majority accepts commands");
            group.run(2);
        }
        group.run(20);
        for id in [1, 2] {
            group.member(id).compact();
        }
        let before = group.member(behind).snapshots_installed();
        group.converge(&[1, 2, 3]);
        assert!(
            group.member(behind).snapshots_installed() > before,
            "{kinds}: no snapshot was installed"
        );
    }
}

#[test]
fn membership_changes_simple_and_joint() {
    for seed in 0..10 {
        let mut group = Group::new("frf", seed);
        group.set_faults(Faults { restarts: 2, partitions: 0, ..ROUGH });
        work(&mut group, 200, "a");
        group.add(4, 'r', &[]);
        group.add(5, 'f', &[]);
        group.change(&[Change::AddLearner(4)]);
        work(&mut group, 200, "b");
        // A joint change: promote the learner, add a voter, remove an initial member.
        group.change(&[Change::AddVoter(4), Change::AddVoter(5), Change::Remove(2)]);
        work(&mut group, 300, "c");
        group.change(&[Change::Remove(1)]);
        work(&mut group, 300, "d");
        group.converge(&[3, 4, 5]);
        group.add(6, 'r', &[]);
        group.change(&[Change::AddVoter(6), Change::Remove(3)]);
        work(&mut group, 200, "e");
        group.converge(&[4, 5, 6]);
    }
}

#[test]
fn a_change_that_is_lost_with_its_leader_is_proposed_again() {
    let mut group = Group::new("frf", 0);
    group.run(100);
    let leader = group.leader().expect("a group without faults elects a leader");
    group.cut(&[leader]);
    group.add(4, 'r', &[]);
    group.change(&[Change::AddLearner(4)]);
    group.run(100);
    group.converge(&[1, 2, 3, 4]);
}

#[test]
fn a_seed_always_gives_the_same_history() {
    let history = || {
        let mut group = Group::new("rfr", 3);
        group.set_faults(ROUGH);
        work(&mut group, 500, "x");
        group.converge(&[1, 2, 3]);
        group.member(1).machine().hash
    };
    assert_eq!(history(), history());
}
