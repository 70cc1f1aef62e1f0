//! The deadlock detector: a wait-for graph of the whole cluster.
//!
//! Pessimistic transactions wait for locks. Transactions that wait for each other would all wait
//! until their timeouts. One detector, on the store that leads the region with the empty key, is
//! told of every wait when it begins. It reports a wait that would close a cycle; that transaction
//! then fails at once, which breaks the deadlock.
//!
//! # Invariants
//! 1. The graph has no cycle: an edge that would close one is reported and not stored.
//! 2. Detection is best effort. Edges may be missing (they expire, and a new detector starts
//!    empty): then a deadlock lasts until the wait times out. Edges may be stale: then a
//!    transaction is rolled back without need, which is allowed.
//! 3. The number of edges is bounded; further waits are ignored.
//!
//! `now` counts from an origin that the caller chooses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::time_stamp::TimeStamp;

/// Edges expire after this time; every wait is shorter.
pub const EDGE_TTL: Duration = Duration::from_secs(10);
pub const EDGES_MAX: usize = 64 * 1024;
/// A longer tag is dropped. TiDB's tags consist of two digests of 32 bytes and a few names.
pub const TAG_BYTES_MAX: usize = 256;

/// An edge of the graph: one transaction waits for another. Transactions are identified by their
/// start timestamps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitForEdge {
    pub waiter: TimeStamp,
    /// The transaction that holds the lock.
    pub holder: TimeStamp,
    /// The user key of the lock.
    pub key: Bytes,
    /// The `resource_group_tag` of the waiting request. It does not tell edges apart.
    pub tag: Bytes,
}

/// The hash by which client-go finds out whether the failed request has itself locked the key that
/// another transaction waits for. It may then repeat that request alone.
pub fn key_hash(key: &[u8]) -> u64 {
    farmhash::fingerprint64(key)
}

/// A cycle of waiting transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deadlock {
    /// The edge that would close the cycle.
    pub closed_by: WaitForEdge,
    /// All edges of the cycle: each holder is the next edge's waiter. The last one is `closed_by`.
    pub chain: Vec<WaitForEdge>,
}

/// For each locked key, the time at which the wait was last reported, and its tag.
type WaitsByKey = BTreeMap<Bytes, (Duration, Bytes)>;

#[derive(Debug, Default)]
pub struct Detector {
    /// The edges, by waiter and then by holder.
    waits: BTreeMap<TimeStamp, BTreeMap<TimeStamp, WaitsByKey>>,
    edges: usize,
}

impl Detector {
    /// Adds an edge, or returns the deadlock that it would close.
    pub fn detect(&mut self, wait: &WaitForEdge, now: Duration) -> Option<Deadlock> {
        if let Some(mut chain) = self.path(wait.holder, wait.waiter) {
            chain.push(wait.clone());
            return Some(Deadlock { closed_by: wait.clone(), chain });
        }
        if self.edges >= EDGES_MAX {
            self.expire(now);
        }
        let room = self.edges < EDGES_MAX;
        let report = (now, wait.tag.clone());
        let known = self.waits.get_mut(&wait.waiter).and_then(|of| of.get_mut(&wait.holder));
        match known.and_then(|keys| keys.get_mut(&wait.key)) {
            Some(previous) => *previous = report,
            None if room => {
                let of_waiter = self.waits.entry(wait.waiter).or_default();
                of_waiter.entry(wait.holder).or_default().insert(wait.key.clone(), report);
                self.edges += 1;
            }
            None => {}
        }
        None
    }

    pub fn remove_edge(&mut self, wait: &WaitForEdge) {
        let Some(of_waiter) = self.waits.get_mut(&wait.waiter) else { return };
        let Some(keys) = of_waiter.get_mut(&wait.holder) else { return };
        self.edges -= usize::from(keys.remove(&wait.key).is_some());
        if keys.is_empty() {
            of_waiter.remove(&wait.holder);
        }
        if of_waiter.is_empty() {
            self.waits.remove(&wait.waiter);
        }
    }

    /// Removes edges older than [`EDGE_TTL`].
    pub fn expire(&mut self, now: Duration) {
        self.waits.retain(|_, of_waiter| {
            of_waiter.retain(|_, keys| {
                keys.retain(|_, (reported_at, _)| now.saturating_sub(*reported_at) < EDGE_TTL);
                !keys.is_empty()
            });
            !of_waiter.is_empty()
        });
        let of_all = self.waits.values().flat_map(BTreeMap::values);
        self.edges = of_all.map(BTreeMap::len).sum();
    }

    /// Removes all edges, when another store becomes the detector.
    pub fn clear(&mut self) {
        *self = Detector::default();
    }

    /// Number of edges.
    pub fn len(&self) -> usize {
        self.edges
    }

    pub fn is_empty(&self) -> bool {
        self.edges == 0
    }

    /// The shortest path from one transaction to another; empty if they are the same.
    fn path(&self, from: TimeStamp, to: TimeStamp) -> Option<Vec<WaitForEdge>> {
        let mut reached_by: BTreeMap<TimeStamp, WaitForEdge> = BTreeMap::new();
        let mut seen = BTreeSet::from([from]);
        let mut layer = vec![from];
        while !layer.is_empty() && !seen.contains(&to) {
            let mut next = Vec::new();
            for waiter in layer {
                let Some(of_waiter) = self.waits.get(&waiter) else { continue };
                for (&holder, keys) in of_waiter {
                    let Some((key, (_, tag))) = keys.first_key_value() else { continue };
                    if seen.insert(holder) {
                        let key = key.clone();
                        let tag = tag.clone();
                        reached_by.insert(holder, WaitForEdge { waiter, holder, key, tag });
                        next.push(holder);
                    }
                }
            }
            layer = next;
        }
        if !seen.contains(&to) {
            return None;
        }
        let mut path = Vec::new();
        let mut at = to;
        while at != from {
            let wait = reached_by.get(&at)?.clone();
            at = wait.waiter;
            path.push(wait);
        }
        path.reverse();
        Some(path)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn wait(waiter: u64, holder: u64, key: &'static str) -> WaitForEdge {
        let tag = format!("tag {waiter}").into();
        let waiter = TimeStamp::new(waiter);
        let holder = TimeStamp::new(holder);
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

    /// The expected number comes from go-farm, which client-go uses. The crate `farmhash` differs
    /// from it if the length is a multiple of 64 above 64. TiKV uses the same crate.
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
        assert!(
            detector.detect(&wait(2, 1, "a"), NOW).is_some(),
            "it still waits for the other key"
        );
        detector.remove_edge(&wait(1, 2, "c"));
        assert_eq!(detector.detect(&wait(2, 1, "a"), NOW), None);
        detector.remove_edge(&wait(2, 1, "a"));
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
}
