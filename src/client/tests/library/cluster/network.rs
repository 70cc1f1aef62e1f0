//! Lets clients in virtual time reach a [`Cluster`], which the test itself can use meanwhile.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use client::core::{Attempt, Instant, LookupRange, RouteKey, StoreRequest};
use client::transport::RegionAndLeader;

use super::{Cluster, START_MS};
use crate::test_network::Servers;

pub(crate) struct Reachable<'a> {
    pub(crate) cluster: &'a RefCell<Cluster>,
    /// Each request takes a random time from this range.
    pub(crate) latency_us: Range<u64>,
}

impl Servers for Reachable<'_> {
    fn set_time(&mut self, now: Instant) {
        self.cluster.borrow_mut().clock_ms = START_MS + now.0 / 1_000_000;
    }

    fn latency(&mut self) -> Duration {
        let Range { start, end } = self.latency_us;
        Duration::from_micros(start + self.cluster.borrow_mut().below(end - start))
    }

    fn serve(&mut self, request: &StoreRequest) -> Attempt {
        self.cluster.borrow_mut().deliver(request)
    }

    fn region(&mut self, key: &RouteKey) -> Option<RegionAndLeader> {
        self.cluster.borrow_mut().locate(key)
    }

    fn regions(&mut self, wanted: &LookupRange) -> Vec<RegionAndLeader> {
        self.cluster.borrow_mut().scan_regions(wanted)
    }

    fn timestamp(&mut self) -> u64 {
        self.cluster.borrow_mut().timestamp()
    }

    fn is_upgraded(&self) -> bool {
        true
    }
}
