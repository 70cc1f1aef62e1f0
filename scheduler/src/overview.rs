//! The JSON at [`PATH`]: what the status page shows.
//!
//! Times are Unix milliseconds by the leader's clock. The size does not grow with the number of
//! regions. Fields may be added; readers take missing ones as empty.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub const PATH: &str = "/api/v1/status";
/// The addresses of the stores by id, from any member's own records.
pub const STORE_ADDRESSES_PATH: &str = "/api/v1/store-addresses";
/// The most segments of the band.
pub(crate) const SEGMENTS_MAX: usize = 64;

/// The parameters of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Position, in key order, of the first region of the band.
    pub first: usize,
    /// Number of regions in the band; `None` means all from `first` on.
    pub count: Option<usize>,
    /// List only the events of this region.
    pub region: Option<u64>,
    /// Find the regions of this key.
    pub key: Option<Bytes>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// The id is text, because JavaScript would round the number.
    pub cluster_id: String,
    pub version: String,
    pub time_ms: u64,
    /// When this leader took over; events and history begin then.
    pub leader_since_ms: u64,
    /// When to ask again so as to see a missing heartbeat at once.
    pub refresh_ms: u64,
    /// Why the cluster has no regions; empty if it has.
    pub notice: String,
    pub machines: Vec<Machine>,
    pub domains: Vec<Domain>,
    pub schedulers: Vec<Member>,
    pub stores: Vec<Store>,
    pub gateways: Vec<Gateway>,
    pub regions: RegionTotals,
    /// In key order.
    pub band: Vec<Segment>,
    /// The boundary above every practical key, as `band` shows it.
    pub end_of_keys: String,
    /// The regions of the selected key as a raw key and as a transactional one.
    pub raw_key: Option<KeyLocation>,
    pub txn_key: Option<KeyLocation>,
    pub operator_count: usize,
    pub operators: Vec<Operator>,
    /// Newest first.
    pub events: Vec<Event>,
    /// Newest first.
    pub event_groups: Vec<EventGroup>,
    /// Oldest first.
    pub history: Vec<Sample>,
    /// Oldest first.
    pub work_history: Vec<WorkRow>,
    pub hot_spots: Vec<HotSpot>,
    /// By kind, and within each kind the most important first.
    pub problem_requests: Vec<ProblemRow>,
}

/// A node, a separate store or a separate scheduler.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    pub name: String,
    pub address: String,
    pub is_node: bool,
    pub state: String,
    pub store: Option<u64>,
    /// The part of its scheduler; empty if it has none.
    pub scheduler: String,
    /// What would stop if it failed now; empty if it may fail.
    pub needed_for: String,
}

/// The machines that share a value of a location label, such as a zone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Domain {
    pub label: String,
    pub value: String,
    /// What would stop if all of them failed now; empty if they may fail.
    pub needed_for: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub name: String,
    pub address: String,
    pub is_leader: bool,
    pub is_active: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Store {
    pub id: u64,
    pub address: String,
    pub labels: BTreeMap<String, String>,
    pub state: String,
    /// The store's heartbeat is overdue, whatever its state.
    pub is_silent: bool,
    /// The store's disk does not respond.
    pub is_busy: bool,
    pub problem: String,
    pub heard_ms_ago: u64,
    pub leaders: usize,
    pub peers: usize,
    pub disk_capacity_bytes: u64,
    pub disk_available_bytes: u64,
    /// The size of the store's own files.
    pub disk_used_bytes: u64,
    pub memory_bytes: u64,
    pub reads: Rate,
    pub writes: Rate,
    /// Syncs of the Raft log.
    pub syncs: Rate,
    /// What the requests cost the store in a second. The unit is the cost of writing one byte.
    pub work: u64,
}

/// A gateway of etcd's API. Its prefix is left out, because restricted clients read this too.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gateway {
    pub address: String,
    /// The gateway has stopped reporting, and has not left.
    pub is_silent: bool,
}

/// Operations between a store's last two heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rate {
    pub per_second: u64,
    pub p50_us: u64,
    pub p99_us: u64,
}

/// Sums over regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionTotals {
    pub count: usize,
    pub without_leader: usize,
    pub lacking_copies: usize,
    pub bytes: u64,
    pub keys: u64,
    pub keys_read_per_second: u64,
    pub keys_written_per_second: u64,
}

/// One region, or several adjacent ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Segment {
    /// Position and id of the first region.
    pub first: usize,
    pub id: u64,
    /// The boundaries, escaped and shortened for display. Empty means unbounded.
    pub start: String,
    pub end: String,
    pub regions: RegionTotals,
    /// Number of regions by leading store.
    pub leaders: BTreeMap<u64, usize>,
    /// The stores of the first region's peers.
    pub peers: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyLocation {
    pub region: u64,
    /// The position of the region in key order.
    pub position: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Operator {
    pub id: u64,
    pub region: u64,
    pub origin: String,
    pub description: String,
    pub steps: Vec<String>,
    /// Number of finished steps.
    pub step: u32,
    pub age_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    pub time_ms: u64,
    pub kind: String,
    pub region: Option<u64>,
    /// The store that the event is about: the new leader, or the target of a move.
    pub store: Option<u64>,
    pub text: String,
}

/// Events of one kind that followed each other closely, or a single event.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventGroup {
    pub count: usize,
    /// The time of the oldest event.
    pub since_ms: u64,
    /// The latest few events, newest first.
    pub events: Vec<Event>,
}

/// Requests per second of all stores, and the latencies of the slowest one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    pub time_ms: u64,
    pub reads: u64,
    pub writes: u64,
    pub read_p99_us: u64,
    pub write_p99_us: u64,
}

/// How the work was spread over the key space at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkRow {
    pub time_ms: u64,
    /// For each segment of the band, the work of its range on all stores together.
    pub work: Vec<u64>,
}

/// The requests of the last minutes that had the same problem, caller, method and key in a store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProblemRow {
    pub kind: Problem,
    /// The name in the caller's certificate, or its address.
    pub caller: String,
    pub method: String,
    /// The contended key or the first key of a slow request, escaped and shortened for display.
    pub key: String,
    /// The last known client whose lock was in the way; empty if there is none.
    pub holder: String,
    pub store: u64,
    pub count: u64,
    /// The time that the requests have spent in the store.
    pub total_us: u64,
    pub longest_us: u64,
    pub last_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    Conflict,
    Wait,
    Slow,
    /// A kind of a later version.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A region that overloads the store of its leader, and that no split would divide.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotSpot {
    pub kind: HotSpotKind,
    /// The key at which the work lies, escaped and shortened for display.
    pub key: String,
    pub region: u64,
    pub store: u64,
    /// The work of the region on that store.
    pub work: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HotSpotKind {
    /// The requests move through the keys in ascending or descending order.
    KeysInOrder,
    /// A kind of another version.
    #[default]
    #[serde(other)]
    Unknown,
}
