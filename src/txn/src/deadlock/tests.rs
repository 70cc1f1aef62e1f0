//! Cycles, checked against a brute-force search.

use proptest::prelude::*;

use super::*;

fn wait(waiter: u64, holder: u64, key: &'static str) -> WaitForEdge {
    let tag = format!("tag {waiter}").into();
    let (waiter, holder) = (TimeStamp::new(waiter), TimeStamp::new(holder));
    WaitForEdge { waiter, holder, key: Bytes::from_static(key.as_bytes()), tag }
}

const NOW: Duration = Duration::ZERO;

#[test]
fn the_edge_that_closes_a_cycle_is_reported_with_the_chain() {
    let mut detector = Detector::default();
    assert_eq!(detector.detect(&wait(1, 2, "b"), NOW), None);
    assert_eq!(detector.detect(&wait(2, 3, "c"), NOW), None);
    assert_eq!(detector.detect(&wait(4, 3, "c"), NOW), None, "no cycle");
    let deadlock = detector.detect(&wait(3, 1, "a"), NOW).expect("3 -> 1 -> 2 -> 3");
    assert_eq!(deadlock.chain, vec![wait(1, 2, "b"), wait(2, 3, "c"), wait(3, 1, "a")]);
    assert_eq!(detector.len(), 3, "the closing edge is not kept");
    assert!(detector.detect(&wait(3, 1, "a"), NOW).is_some(), "it is reported every time");
}

/// The expected number comes from go-farm, which client-go uses. The crate `farmhash` differs from
/// it if the length is a multiple of 64 above 64. TiKV uses the same crate.
#[test]
fn keys_have_the_hash_that_client_go_computes() {
    let key = b"\xfekey\0".repeat(60);
    let add = |sum: u64, len| sum.wrapping_mul(31).wrapping_add(key_hash(&key[..len]));
    let lengths = (0..=300).filter(|len| ![128, 192, 256].contains(len));
    assert_eq!(lengths.fold(0, add), 0x4a82_864e_d57a_5acf);
}

#[test]
fn waiting_for_itself_is_a_deadlock() {
    let deadlock = Detector::default().detect(&wait(1, 1, "a"), NOW).expect("at once");
    assert_eq!(deadlock.chain, vec![wait(1, 1, "a")]);
}

#[test]
fn a_removed_edge_closes_no_cycle() {
    let mut detector = Detector::default();
    detector.detect(&wait(1, 2, "b"), NOW);
    detector.detect(&wait(1, 2, "c"), NOW);
    detector.remove_edge(&wait(1, 2, "b"));
    assert!(detector.detect(&wait(2, 1, "a"), NOW).is_some(), "it still waits for the other key");
    detector.remove_edge(&wait(1, 2, "c"));
    assert_eq!(detector.detect(&wait(2, 1, "a"), NOW), None);
    detector.remove_waiter(TimeStamp::new(2));
    assert!(detector.is_empty());
}

#[test]
fn edges_expire_unless_they_are_repeated() {
    let mut detector = Detector::default();
    detector.detect(&wait(1, 2, "b"), NOW);
    detector.detect(&wait(3, 4, "c"), NOW);
    detector.detect(&wait(1, 2, "b"), EDGE_TTL / 2);
    detector.expire(EDGE_TTL);
    assert_eq!(detector.len(), 1);
    assert!(detector.detect(&wait(2, 1, "a"), EDGE_TTL).is_some());
    detector.clear();
    assert_eq!(detector.detect(&wait(2, 1, "a"), EDGE_TTL), None);
}

#[test]
fn a_full_graph_keeps_answering() {
    let mut detector = Detector::default();
    for waiter in 0..EDGES_MAX as u64 {
        detector.detect(&wait(10 + waiter, 1, "k"), NOW);
    }
    assert_eq!(detector.detect(&wait(2, 3, "k"), NOW), None);
    assert_eq!(detector.len(), EDGES_MAX);
    assert!(detector.detect(&wait(1, 12, "k"), NOW).is_some(), "what is known counts");
    assert_eq!(detector.detect(&wait(2, 3, "k"), EDGE_TTL), None);
    assert_eq!(detector.len(), 1, "room is made when it is needed");
}

/// Whether a path leads from one node to the other, by brute force.
fn reaches(edges: &[(u64, u64)], from: u64, to: u64) -> bool {
    let mut reached = vec![from];
    for _ in 0..=edges.len() {
        for &(waiter, holder) in edges {
            if reached.contains(&waiter) && !reached.contains(&holder) {
                reached.push(holder);
            }
        }
    }
    reached.contains(&to)
}

proptest! {
    #[test]
    fn cycles_are_found_exactly_when_they_exist(
        waits in prop::collection::vec((0u64..8, 0u64..8, any::<bool>()), 1..60),
    ) {
        let mut detector = Detector::default();
        let mut edges: Vec<(u64, u64)> = Vec::new();
        for (waiter, holder, ends) in waits {
            let wait = wait(waiter, holder, "k");
            if ends {
                detector.remove_edge(&wait);
                edges.retain(|&edge| edge != (waiter, holder));
            } else {
                let found = detector.detect(&wait, NOW);
                prop_assert_eq!(found.is_some(), reaches(&edges, holder, waiter));
                match found {
                    None if !edges.contains(&(waiter, holder)) => edges.push((waiter, holder)),
                    None => {}
                    Some(deadlock) => {
                        let next = deadlock.chain.iter().cycle().skip(1);
                        for (wait, next) in deadlock.chain.iter().zip(next) {
                            prop_assert_eq!(wait.holder, next.waiter);
                        }
                    }
                }
            }
            prop_assert_eq!(detector.len(), edges.len());
        }
    }
}
