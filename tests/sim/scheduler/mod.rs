//! The scheduler's nodes: the real `scheduler::core` with its journal in a replicated region.
//!
//! A node is a simulated process like a store's, with the same store loop, apply worker, disk,
//! clock and faults, in a cluster of its own with one region that holds the scheduler's records.
//! The leader of that region serves requests through the real `scheduler::leadership`: it loads the
//! records, decides, proposes each change as one write, and replies when the write is applied. A
//! node that loses the leadership drops its state.
//!
//! # Files
//! `node` (queue and decisions of a node) · `messages` (requests and replies) · `admin_call` (those
//! of administrative commands) · `records` (initial content of the region). Their effects are in
//! `cluster/scheduler_nodes.rs` and, for the stores, in `cluster/scheduler_client.rs`.

mod admin_call;
mod messages;
mod node;
mod records;

pub use admin_call::{AdminCall, AdminReply};
pub use messages::{Requester, SchedulerCall, SchedulerReply, SchedulerRequest};
pub use node::{OutgoingReply, SchedulerNode, Step};
pub use records::first_records;

use super::config::{Profile, SimConfig};
use proto::flotillapb::{ConfigItem, Settings};
use proto::metapb;

/// The region that holds the scheduler's records. Regions of the stores' cluster have other ids.
pub const SCHEDULER_REGION: u64 = scheduler::journal::REGION.get();
/// Cluster id of the scheduler's nodes.
pub const SCHEDULER_CLUSTER: u64 = 2;
/// Lower ids are reserved for the first regions and their peers.
pub const FIRST_ID: u64 = 10_000;

/// The scheduler's region, with a peer on each of these nodes.
pub fn region(places: &[usize]) -> metapb::Region {
    let members: Vec<_> = places.iter().map(|place| super::layout::store_id(*place)).collect();
    scheduler::journal::region(&members)
}

/// The scheduler settings that correspond to the simulator's configuration.
pub fn settings(config: &SimConfig) -> Settings {
    let election_ms = config.election_timeout().0 / 1_000_000;
    let balance = |limit: u64| if config.balance { limit } else { 0 };
    // Simulated clients cause little work. Availability expects that leaders stay where they are.
    let relieves_stores = config.balance && config.profile != Profile::Availability;
    let values = [
        ("hot_region_bytes_per_s", if relieves_stores { 10_000 } else { 1 << 40 }),
        ("max_replicas", config.replicas as u64),
        ("leader_schedule_limit", balance(4)),
        ("region_schedule_limit", balance(4)),
        ("merge_schedule_limit", if config.merge_small { 2 } else { 0 }),
        ("merge_max_bytes", config.region_max_bytes / 4),
        ("split_merge_interval_ms", election_ms * 10),
        ("prepare_ms", election_ms * 4),
    ];
    let item = |(name, value): (&str, u64)| ConfigItem {
        name: name.to_owned(),
        value: value.to_string(),
        ..Default::default()
    };
    Settings { items: values.into_iter().map(item).collect(), ..Settings::default() }
}
