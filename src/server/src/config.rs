//! Settings of a store process. The defaults suit a small cluster.
//!
//! `serde` rejects unknown names; [`Config::validate`] rejects unusable values and names the
//! setting.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use proto::ids::StoreId;
use proto::limits::STORE_LABELS_MAX;
use proto::metapb;
use raftstore::ReadMode;
use security::Security;
use serde::{Deserialize, Serialize};

use crate::memory_shares::MemoryShares;

pub const MEMORY_BUDGET_BYTES_MIN: usize = 16 << 20;
pub const NETWORK_THREADS_MAX: usize = 64;

pub const LABEL_BYTES_MAX: usize = 128;
/// Small multiples of the election timeout must fit into 32 bits as ticks.
const ELECTION_TICKS_MAX: u32 = 1_000_000_000;
/// Small multiples of the election timeout must fit into 64 bits as nanoseconds.
const ELECTION_MS_MAX: u64 = 1_000_000_000_000;

/// How a store serves linearizable reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reads {
    /// Under the leader's lease; without one, a quorum confirms leadership (ReadIndex). Relies on
    /// monotonic clocks that drift by less than 10 %.
    #[default]
    Lease,
    /// A quorum confirms leadership for every read. Relies on no clock.
    ReadIndex,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Where to listen, `host:port`; port 0 picks a free one. Default `127.0.0.1:20160`.
    pub addr: String,
    /// Address that clients and other stores connect to, `host:port`. Default: the listening
    /// address.
    pub advertise_addr: String,
    /// Data directory. Default `data/store`.
    pub data_dir: PathBuf,
    /// The schedulers, `host:port` each. Default `127.0.0.1:2379`.
    pub schedulers: Vec<String>,
    /// Location labels, `name=value` each: `zone=a`, `host=b`. The scheduler spreads replicas by
    /// them. Default none.
    pub labels: Vec<String>,
    /// Default: plaintext.
    #[serde(skip)]
    pub security: Security,

    /// Milliseconds between Raft ticks. Default 50, at least 1.
    pub tick_ms: u64,
    /// Ticks between a leader's heartbeats. Default 2, at least 1.
    pub heartbeat_ticks: u32,
    /// Ticks without a leader before an election; randomized in [n, 2n). Default 12, more than
    /// twice `heartbeat_ticks`. The leaders of a store that has failed are replaced sooner.
    pub election_ticks: u32,
    /// `lease` or `read-index`. Default `lease`.
    pub reads: Reads,

    /// Bytes of memory for the whole process. Default 384 MiB, at least 16 MiB.
    pub memory_budget_bytes: usize,
    /// Bytes of disk space kept free: with less, writes that add data are refused. Should be three
    /// times `memory_budget_bytes`; at most a fifth of the disk is kept free. 0 reserves nothing.
    /// Default 1 GiB.
    pub reserve_disk_bytes: u64,
    /// Applied entries of a region's log above which it is compacted. Default 4096, at least 1.
    pub log_gc_count: u64,
    /// Bytes per second for all snapshots together, in each direction; 0 is unlimited. Default 64
    /// MiB.
    pub snapshot_bytes_per_second: u64,
    /// Snapshots received at once. Default 2, at least 1.
    pub snapshot_receives_max: usize,
    /// Snapshots sent at once. Default 4, at least 1.
    pub snapshot_sends_max: usize,
    /// Snapshots installed at once. Default 2, at least 1.
    pub snapshot_installs_max: usize,

    /// Bytes of keys and values above which a region is split. Default 64 MiB, at least 1.
    pub region_max_bytes: u64,
    /// Target bytes of each region after a split; 0 is three quarters of `region_max_bytes`.
    /// Default 0.
    pub region_part_bytes: u64,
    /// Keys above which a region is split. Default 640 000, at least 1.
    pub region_max_keys: u64,
    /// Target keys of each region after a split; 0 is three quarters of `region_max_keys`. Default
    /// 0.
    pub region_part_keys: u64,
    /// Sustained requests per second above which a region is split; 0 is never. Default 30 000.
    pub split_requests_per_second: u64,
    /// Ticks between the region heartbeats of a leader; changes are reported at once. Default 200,
    /// at least 1.
    pub region_heartbeat_ticks: u32,
    /// Ticks without activity after which a region hibernates; 0 is never. Default 40.
    pub hibernate_ticks: u32,
    /// Ticks between the region heartbeats of a hibernated leader. Default 1200, at least 1.
    pub sleeping_heartbeat_ticks: u32,

    /// Network threads, each with a runtime of its own; at most 64. Default 0: half of the cores,
    /// from 2 to 8, and 1 on a single core.
    pub network_threads: usize,
    /// Concurrent calls on one connection; further ones wait. Default 1024, at least 1.
    pub streams_per_connection_max: u32,
    /// Milliseconds between store heartbeats. Default 1000, at least 1.
    pub store_heartbeat_ms: u64,
    /// Most milliseconds between rounds that delete expired raw values. Default 10 000, at least 1.
    pub expiry_round_ms: u64,
    /// Milliseconds between queries for the garbage collection safe point. Default 2000, at least
    /// 1.
    pub gc_round_ms: u64,
    /// Milliseconds that a shutdown may spend on leader transfers. Default 3000.
    pub drain_ms: u64,
    /// Milliseconds added to every sync of the log, to measure with a slow disk. Default 0.
    pub log_sync_delay_ms: u64,
    /// The id of a new store, unless the cluster has had a store with that id. It is not a setting:
    /// only a program that starts all stores of a cluster can choose their ids.
    #[serde(skip)]
    pub preferred_id: Option<std::num::NonZeroU64>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            addr: "127.0.0.1:20160".to_owned(),
            advertise_addr: String::new(),
            data_dir: PathBuf::from("data/store"),
            schedulers: vec!["127.0.0.1:2379".to_owned()],
            labels: Vec::new(),
            security: Security::default(),
            tick_ms: 50,
            heartbeat_ticks: 2,
            election_ticks: 12,
            reads: Reads::Lease,
            memory_budget_bytes: 384 << 20,
            reserve_disk_bytes: 1 << 30,
            log_gc_count: 4096,
            snapshot_bytes_per_second: 64 << 20,
            snapshot_receives_max: 2,
            snapshot_sends_max: 4,
            snapshot_installs_max: 2,
            region_max_bytes: 64 << 20,
            region_part_bytes: 0,
            region_max_keys: 640_000,
            region_part_keys: 0,
            split_requests_per_second: 30_000,
            region_heartbeat_ticks: 200,
            hibernate_ticks: 40,
            sleeping_heartbeat_ticks: 1200,
            network_threads: 0,
            streams_per_connection_max: 1024,
            store_heartbeat_ms: 1000,
            expiry_round_ms: 10_000,
            gc_round_ms: 2000,
            drain_ms: 3000,
            log_sync_delay_ms: 0,
            preferred_id: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("setting `{field}` {reason}")]
pub struct ConfigError {
    pub field: &'static str,
    pub reason: String,
}

/// The other half of the cores is for the store loop, the log writer, the applier and RocksDB.
fn network_threads_for(cores: usize) -> usize {
    (cores / 2).clamp(2, 8).min(cores)
}

impl Config {
    pub(crate) fn network_thread_count(&self) -> usize {
        match self.network_threads {
            0 => network_threads_for(std::thread::available_parallelism().map_or(1, usize::from)),
            threads => threads,
        }
    }

    pub fn validate(&self) -> Result<(), ConfigError> {
        let refuse = |field, reason: &str| Err(ConfigError { field, reason: reason.to_owned() });
        let positive = [
            ("tick_ms", self.tick_ms),
            ("heartbeat_ticks", self.heartbeat_ticks.into()),
            ("log_gc_count", self.log_gc_count),
            ("snapshot_receives_max", self.snapshot_receives_max as u64),
            ("streams_per_connection_max", self.streams_per_connection_max.into()),
            ("store_heartbeat_ms", self.store_heartbeat_ms),
            ("expiry_round_ms", self.expiry_round_ms),
            ("gc_round_ms", self.gc_round_ms),
        ];
        for (field, value) in positive {
            if value == 0 {
                return refuse(field, "must be at least 1");
            }
        }
        if !is_host_port(&self.addr) {
            return refuse("addr", "must be host:port");
        }
        if !self.advertise_addr.is_empty()
            && (!is_host_port(&self.advertise_addr) || self.advertise_addr.ends_with(":0"))
        {
            return refuse("advertise_addr", "must be host:port");
        }
        if self.advertise_addr.matches(':').count() > 1 && !self.advertise_addr.starts_with('[') {
            return refuse("advertise_addr", "must have an IPv6 address in brackets: [::1]:20160");
        }
        if self.memory_budget_bytes < MEMORY_BUDGET_BYTES_MIN {
            return refuse("memory_budget_bytes", "must be at least 16777216");
        }
        if self.network_threads > NETWORK_THREADS_MAX {
            return refuse("network_threads", "must be at most 64");
        }
        if self.election_ticks <= self.heartbeat_ticks.saturating_mul(2) {
            return refuse("election_ticks", "must be more than twice heartbeat_ticks");
        }
        if self.election_ticks > ELECTION_TICKS_MAX {
            return refuse("election_ticks", &format!("must be at most {ELECTION_TICKS_MAX}"));
        }
        let tick_ms_max = ELECTION_MS_MAX / u64::from(self.election_ticks);
        if self.tick_ms > tick_ms_max {
            return refuse("tick_ms", &format!("must be at most {tick_ms_max}"));
        }
        if self.labels.len() > STORE_LABELS_MAX {
            return refuse("labels", &format!("must be at most {STORE_LABELS_MAX}"));
        }
        for label in &self.labels {
            let Some((name, _)) = label.split_once('=') else {
                return refuse("labels", &format!("must be name=value, which `{label}` is not"));
            };
            let printable = |text: &str| text.chars().all(|c| !c.is_control());
            if name.trim().is_empty() || label.len() > LABEL_BYTES_MAX || !printable(label) {
                let reason = format!("must be printable and at most {LABEL_BYTES_MAX} bytes each");
                return refuse("labels", &reason);
            }
        }
        let raft = self.raftstore(1, StoreId::new(1)).validate();
        raft.map_err(|error| match error.field {
            "lease_ms" => ConfigError { field: "tick_ms", ..error.into() },
            _ => error.into(),
        })
    }

    /// Checks the addresses of the schedulers, which a standalone store does not use.
    pub fn validate_schedulers(&self) -> Result<(), ConfigError> {
        let refuse = |reason| Err(ConfigError { field: "schedulers", reason });
        if self.schedulers.is_empty() {
            return refuse("must have at least one address".to_owned());
        }
        let is_address = |url: &&String| {
            let bare = url.split_once("://").map_or(url.as_str(), |(_, bare)| bare);
            is_host_port(bare.trim_end_matches('/'))
        };
        match self.schedulers.iter().find(|url| !is_address(url)) {
            Some(url) => refuse(format!("must be host:port each, which `{url}` is not")),
            None => Ok(()),
        }
    }

    pub(crate) fn store_labels(&self) -> Vec<metapb::StoreLabel> {
        let parts = self.labels.iter().filter_map(|label| label.split_once('='));
        let label = |(key, value): (&str, &str)| metapb::StoreLabel {
            key: key.trim().to_owned(),
            value: value.trim().to_owned(),
        };
        parts.map(label).collect()
    }

    pub(crate) fn raftstore(&self, cluster_id: u64, store_id: StoreId) -> raftstore::Config {
        let mut config = raftstore::Config {
            tick_ms: self.tick_ms,
            heartbeat_ticks: self.heartbeat_ticks,
            election_timeout_ticks: self.election_ticks,
            log_gc_count_limit: self.log_gc_count,
            unapplied_bytes_max: self.memory().unapplied as u64,
            entry_caches_bytes_max: self.memory().entry_caches,
            snapshot_sends_max: self.snapshot_sends_max,
            snapshot_installs_max: self.snapshot_installs_max,
            region_max_bytes: self.region_max_bytes,
            region_part_bytes: split_target(self.region_part_bytes, self.region_max_bytes),
            region_max_keys: self.region_max_keys,
            region_part_keys: split_target(self.region_part_keys, self.region_max_keys),
            split_requests_per_second: self.split_requests_per_second,
            region_heartbeat_ticks: self.region_heartbeat_ticks,
            hibernate_ticks: self.hibernate_ticks,
            sleeping_heartbeat_ticks: self.sleeping_heartbeat_ticks,
            reads: match self.reads {
                Reads::Lease => ReadMode::Lease,
                Reads::ReadIndex => ReadMode::ReadIndex,
            },
            ..raftstore::Config::new(cluster_id, store_id)
        };
        // Failover waits for the lease, so it is short. A long election timeout asks for patience,
        // and lengthens it.
        let lease_ticks =
            (2 * u64::from(self.heartbeat_ticks)).max(u64::from(self.election_ticks) / 5);
        config.lease_ms = (lease_ticks * self.tick_ms).min(config.lease_ms_max() * 9 / 10);
        config
    }

    /// The address to announce, for a store that listens on `address`. A name in `addr` stays a
    /// name, unless the certificate does not cover it.
    pub(crate) fn advertised(&self, address: SocketAddr) -> String {
        if !self.advertise_addr.is_empty() {
            return self.advertise_addr.clone();
        }
        let host = self.addr.rsplit_once(':').map_or("", |(host, _)| host);
        let is_name = !host.contains(':') && host.contains(char::is_alphabetic);
        let named = format!("{host}:{}", address.port());
        match is_name && self.security.check_own_address(&named).is_ok() {
            true => named,
            false => address.to_string(),
        }
    }

    pub(crate) fn memory(&self) -> MemoryShares {
        MemoryShares::new(self.memory_budget_bytes)
    }

    pub(crate) fn drain(&self) -> Duration {
        Duration::from_millis(self.drain_ms)
    }
}

/// Whether a text is an address with a port. Port 0 is valid.
pub fn is_host_port(address: &str) -> bool {
    let port = address
        .rsplit_once(':')
        .filter(|(host, _)| !host.is_empty() && !host.contains(['/', ',', ' ']));
    port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// The target size after a split: as configured, else three quarters of the maximum.
fn split_target(given: u64, max: u64) -> u64 {
    if given == 0 { (max / 4 * 3).max(1) } else { given }
}

impl From<raftstore::config::ConfigError> for ConfigError {
    fn from(error: raftstore::config::ConfigError) -> ConfigError {
        ConfigError { field: error.field, reason: error.reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_threads_follow_the_cores_unless_they_are_set() {
        assert_eq!([1, 2, 4, 8, 16, 128].map(network_threads_for), [1, 2, 2, 4, 8, 8]);
        assert_eq!(Config { network_threads: 64, ..Config::default() }.network_thread_count(), 64);
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(Config::default().validate(), Ok(()));
    }

    #[test]
    fn the_lease_follows_the_timeouts() {
        let lease_ms = |election_ticks| {
            Config { election_ticks, ..Config::default() }.raftstore(1, StoreId::new(1)).lease_ms
        };
        assert_eq!([5, 12, 20, 100].map(lease_ms), [128, 200, 200, 1000]);
    }

    #[test]
    fn split_target_defaults_to_three_quarters_of_the_maximum() {
        let parts = |region_max_bytes, region_part_bytes| {
            let config = Config { region_max_bytes, region_part_bytes, ..Config::default() };
            config.raftstore(1, StoreId::new(1)).region_part_bytes
        };
        assert_eq!((parts(1 << 20, 0), parts(1 << 20, 77), parts(1, 0)), (3 << 18, 77, 1));
    }

    #[test]
    fn validate_names_the_invalid_setting() {
        let bad = [
            (Config { addr: "here".to_owned(), ..Config::default() }, "addr"),
            (Config { addr: "here:65536".to_owned(), ..Config::default() }, "addr"),
            (Config { advertise_addr: ":1".to_owned(), ..Config::default() }, "advertise_addr"),
            (Config { addr: "http://h:1".to_owned(), ..Config::default() }, "addr"),
            (Config { advertise_addr: "h:0".to_owned(), ..Config::default() }, "advertise_addr"),
            (Config { labels: vec!["a=b".to_owned(); 33], ..Config::default() }, "labels"),
            (Config { tick_ms: 0, ..Config::default() }, "tick_ms"),
            (Config { election_ticks: 4, ..Config::default() }, "election_ticks"),
            (Config { network_threads: 65, ..Config::default() }, "network_threads"),
            (Config { memory_budget_bytes: 1, ..Config::default() }, "memory_budget_bytes"),
            (Config { log_gc_count: 0, ..Config::default() }, "log_gc_count"),
            (Config { region_max_bytes: 0, ..Config::default() }, "region_max_bytes"),
            (Config { region_part_keys: 1 << 40, ..Config::default() }, "region_part_keys"),
            (Config { labels: vec!["zone".to_owned()], ..Config::default() }, "labels"),
            (Config { labels: vec!["=a".to_owned()], ..Config::default() }, "labels"),
        ];
        for (config, field) in bad {
            assert_eq!(config.validate().map_err(|error| error.field), Err(field));
        }
    }

    #[test]
    fn schedulers_are_addresses_or_urls() {
        let is_valid = |schedulers: &[&str]| {
            let schedulers = schedulers.iter().map(|url| (*url).to_owned()).collect();
            Config { schedulers, ..Config::default() }.validate_schedulers().is_ok()
        };
        assert!(is_valid(&["a:1", "http://[::1]:2/"]));
        assert!(!is_valid(&[]) && !is_valid(&["a:1", "b"]) && !is_valid(&["http://a"]));
        assert!(!is_valid(&["a:1,b:2"]));
    }

    #[test]
    fn spaces_around_names_and_values_of_labels_are_dropped() {
        let config = Config { labels: vec!["host = h1".to_owned()], ..Config::default() };
        let label = config.store_labels().remove(0);
        assert_eq!((&*label.key, &*label.value), ("host", "h1"));
    }
}
