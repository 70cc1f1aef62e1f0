//! Measures what idle regions cost: memory of each replica, time of each tick. Three stores
//! in one process, each with a peer of every region, over the in-memory engine.
//!
//! `cargo run --release -p flotilla-raftstore --example idle -- 10000`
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

use std::time::Instant;

use raftstore::StoreMsg;

use cluster::{Cluster, Slot};

/// Resident bytes of this process.
fn resident_bytes() -> u64 {
    metrics::process::resident_bytes(std::process::id())
}

fn main() {
    let count: u64 = std::env::args().nth(1).map_or(1000, |n| n.parse().unwrap());
    let mut cluster = Cluster::of(3, &[], |_| {});
    let before = resident_bytes();
    for store in 1..=3 {
        for id in 1..=count {
            let (_slot, reply) = Slot::<()>::new();
            cluster
                .send(store, StoreMsg::Bootstrap { region: key_space::region(id, count), reply });
        }
    }
    cluster.settle();
    let idle = |cluster: &Cluster| {
        cluster.nodes.iter().map(|node| node.store.idle_count()).collect::<Vec<_>>()
    };
    let mut ticks = 0;
    while idle(&cluster).iter().any(|idle| *idle as u64 != count) {
        cluster.tick(1);
        ticks += 1;
        assert!(ticks < 2000, "{:?} of {count} regions become idle", idle(&cluster));
    }
    let grown = resident_bytes() - before;
    println!("{count} regions become idle on three stores after {ticks} ticks");
    println!("memory: {:.1} KiB for each replica", grown as f64 / (3 * count) as f64 / 1024.0);
    let start = Instant::now();
    cluster.tick(1000);
    let each = start.elapsed() / 3000;
    println!("time: {each:?} for each tick of a store, at rest");
}
