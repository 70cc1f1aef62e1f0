//! Measures what writes to many regions cost: processor time of three stores in one process, over
//! the in-memory engine and without a network.
//!
//! `cargo run --release -p flotilla-raftstore --example spread -- REGIONS WRITES_PER_TICK`
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_methods,
    dead_code,
    reason = "a measurement for people"
)]

#[path = "../tests/store/cluster.rs"]
mod cluster;
#[path = "../tests/store/key_space.rs"]
mod key_space;

use std::time::Duration;

use proto::ids::RegionId;
use raftstore::command::WriteResult;
use raftstore::{RequestHeader, StoreMsg};

use cluster::{Cluster, Slot, put};

const TICKS: u32 = 400;

/// Processor time of this process. It has one thread.
fn processor_time() -> Duration {
    let stat = procfs::process::Process::myself().unwrap().schedstat().unwrap();
    Duration::from_nanos(stat.sum_exec_runtime)
}

/// The store that leads each region, by region id.
fn leaders(cluster: &Cluster, count: u64) -> Vec<u64> {
    let mut leaders = vec![0; count as usize + 1];
    for node in &cluster.nodes {
        for region in node.store.status().regions {
            if region.raft.role == raft::Role::Leader {
                leaders[region.region.id as usize] = node.id.get();
            }
        }
    }
    leaders
}

/// Runs `TICKS` ticks with `writes` in each, to pseudo-random regions. Returns the processor time.
fn run(cluster: &mut Cluster, leaders: &[u64], writes: u64) -> Duration {
    let count = leaders.len() as u64 - 1;
    let mut random = 1_u64;
    let start = processor_time();
    for _ in 0..TICKS {
        let mut slots = Vec::new();
        for _ in 0..writes {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let id = (random >> 33) % count + 1;
            let epoch = key_space::region(id, count).region_epoch.unwrap();
            let header = RequestHeader::new(RegionId::from(id), epoch);
            let value = "v".repeat(256);
            slots.push(cluster.write_with(
                leaders[id as usize],
                header,
                put(&format!("{id:06}/k"), &value),
            ));
        }
        cluster.tick(1);
        for slot in slots {
            assert_eq!(slot.take(), Some(Ok(WriteResult::Applied)));
        }
    }
    processor_time() - start
}

fn main() {
    let mut args = std::env::args().skip(1).map(|arg| arg.parse::<u64>().unwrap());
    let count = args.next().unwrap_or(1000);
    let writes = args.next().unwrap_or(400);
    let mut cluster = Cluster::of(3, &[], |config| config.hibernate_ticks = 0);
    for store in 1..=3 {
        for id in 1..=count {
            let (_slot, reply) = Slot::<()>::new();
            let region = key_space::region(id, count);
            cluster.send(store, StoreMsg::Bootstrap { region, reply });
        }
    }
    let mut known = leaders(&cluster, count);
    while known[1..].contains(&0) {
        cluster.tick(10);
        known = leaders(&cluster, count);
    }
    let quiet = run(&mut cluster, &known, 0);
    println!(
        "{count} regions, awake, nothing to do: {:?} for each tick of a store",
        quiet / (3 * TICKS)
    );
    let busy = run(&mut cluster, &known, writes);
    let each = busy.saturating_sub(quiet) / (TICKS * writes as u32).max(1);
    println!("{writes} writes between ticks: {each:?} each, on all three stores together");
}
