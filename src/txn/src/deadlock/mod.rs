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
//!
//! Tests: `deadlock/tests.rs`.

#[cfg(test)]
mod tests;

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

    /// Removes all edges of a transaction that no longer waits.
    pub fn remove_waiter(&mut self, waiter: TimeStamp) {
        let of_waiter = self.waits.remove(&waiter).unwrap_or_default();
        self.edges -= of_waiter.values().map(BTreeMap::len).sum::<usize>();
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
                        let (key, tag) = (key.clone(), tag.clone());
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
