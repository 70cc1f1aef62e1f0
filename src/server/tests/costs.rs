//! What one request costs a client and three stores, in counts that do not depend on the machine.
//!
//! The counts are those of the whole process, so this file holds a single test. Each is the median
//! of many requests, which leaves out those that coincide with a tick or a heartbeat.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "every store has a main thread, as in production")]

#[expect(dead_code, reason = "the tests in `cluster` use the rest")]
#[path = "cluster/harness.rs"]
mod harness;

use std::alloc::System;

use engine::Engine;
use nix::sys::resource::{UsageWho, getrusage};
use raftstore::ReadMode;
use server::Config;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use crate::harness::Cluster;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const REQUESTS: usize = 501;

#[derive(Clone, Copy, Debug)]
struct Counts {
    /// How often a thread has gone to sleep, for another one to wake it.
    hand_overs: u64,
    allocations: u64,
    engine_writes: u64,
    syncs: u64,
}

impl Counts {
    fn now(cluster: &Cluster, stores: &[u64]) -> Counts {
        let engines = || stores.iter().map(|store| cluster.engine(*store).counters());
        let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
        let memory = ALLOCATOR.stats();
        Counts {
            hand_overs: usage.voluntary_context_switches().try_into().unwrap(),
            allocations: (memory.allocations + memory.reallocations) as u64,
            engine_writes: engines().map(|counters| counters.writes).sum(),
            syncs: engines().map(|counters| counters.syncs).sum(),
        }
    }

    async fn of(cluster: &Cluster, request: impl AsyncFn()) -> Counts {
        let stores = cluster.ids();
        let mut readings = Vec::with_capacity(REQUESTS + 1);
        readings.push(Counts::now(cluster, &stores));
        for _ in 0..REQUESTS {
            request().await;
            readings.push(Counts::now(cluster, &stores));
        }
        let median = |count: fn(&Counts) -> u64| {
            let mut costs =
                Vec::from_iter(readings.windows(2).map(|two| count(&two[1]) - count(&two[0])));
            *costs.select_nth_unstable(REQUESTS / 2).1
        };
        Counts {
            hand_overs: median(|counts| counts.hand_overs),
            allocations: median(|counts| counts.allocations),
            engine_writes: median(|counts| counts.engine_writes),
            syncs: median(|counts| counts.syncs),
        }
    }

    fn is_within(self, max: Counts) -> bool {
        self.hand_overs <= max.hand_overs
            && self.allocations <= max.allocations
            && self.engine_writes <= max.engine_writes
            && self.syncs <= max.syncs
    }
}

/// Each store writes and syncs the entry, and the leader applies it. A follower's store loop wakes
/// twice and its log writer once. The leader's loop wakes five times, its network thread twice, and
/// its log writer, its applier and the client once.
const PUT_MAX: Counts = Counts { hand_overs: 16, allocations: 140, engine_writes: 4, syncs: 3 };
/// The leader's loop wakes up to three times for the read, its ping and the response. Its network
/// thread wakes twice, and one follower's loop and the client once.
const GET_MAX: Counts = Counts { hand_overs: 7, allocations: 50, engine_writes: 0, syncs: 0 };
/// The client's thread and the leader's network thread wake each other.
const LEASE_GET_MAX: Counts = Counts { hand_overs: 2, allocations: 15, ..GET_MAX };

#[tokio::test]
async fn a_put_and_a_get_stay_within_their_costs() {
    check_costs(Config::default(), GET_MAX).await;
    let mut with_leases = Config::default();
    with_leases.raftstore.reads = ReadMode::Lease;
    check_costs(with_leases, LEASE_GET_MAX).await;
}

async fn check_costs(settings: Config, get_max: Counts) {
    let cluster = Cluster::start_with(3, settings).await;
    let endpoints = [cluster.scheduler().to_string()];
    let client = client::Client::connect(&endpoints, client::Settings::default()).await.unwrap();
    let put = Counts::of(&cluster, async || client.put("key", "value").await.unwrap()).await;
    let get = async || assert_eq!(client.get("key").await.unwrap().unwrap(), "value");
    let get = Counts::of(&cluster, get).await;
    assert!(put.is_within(PUT_MAX) && get.is_within(get_max), "put: {put:?}, get: {get:?}");
}
