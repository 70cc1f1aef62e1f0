//! Settings of a scheduler process.

use proto::internalpb::Opening;
use raftstore::ReadMode;
use security::{Address, Security};
use settings::{ConfigError, Declared};

use super::error::MembersError;
use super::members::configured::ConfiguredMembers;
use super::members::random;
use crate::core;

/// Replicas of the first regions if there are enough stores.
const REPLICAS: u32 = 3;
/// Where the ids of a new cluster's regions begin: few enough digits to be typed.
const REGION_IDS: std::ops::Range<u64> = 10_000..900_000;

settings::declare! {
    #[derive(Clone, Debug)]
    pub struct Config {
        /// URL that clients and stores connect to, if peers is empty; empty: the address it listens
        /// on, or for 0.0.0.0 the one that each client uses.
        advertise_url: String = String::new();
        /// Name of this scheduler.
        name: String = "scheduler".into();
        // The addresses may change between starts.
        /// The first schedulers of the cluster, with this one: 1, 3 or 5 times name=host:port, or
        /// name=host:port@host:port if clients use another address (the second); empty: a single
        /// scheduler.
        peers: Vec<String> = Vec::new();
        /// Addresses of running schedulers, host:port, whose group this one joins if its data
        /// directory is empty.
        join: Vec<String> = Vec::new();
        /// Hosts at which clients use a forwarded port, so that all their calls must pass through
        /// it; localhost: any loopback address; *: any address but a scheduler's own.
        forwarded_hosts: Vec<String> = vec!["localhost".into()];
        /// Number of stores that must register before the first regions are created.
        initial_stores: u32 = core::Config::default().initial_stores;
        /// Replicas of the first regions, at most initial_stores; 0: three, or initial_stores if
        /// that is less.
        replicas: u32 = 0;
        /// Milliseconds without a report after which a store is considered down; read only when the
        /// cluster is created.
        store_down_ms: u64 = core::Config::default().store_down_ms;
        /// Milliseconds without a report after which the peers of a store are recreated on other
        /// stores; read only when the cluster is created.
        max_store_down_ms: u64 = core::Config::default().max_store_down_ms;
        /// How the leader proves that it still leads: read-index asks a majority for each answer;
        /// lease is faster, and only for machines that are never paused.
        reads: ReadMode = ReadMode::ReadIndex;
        /// Number from which the id of a new cluster is derived, for tests; unset: random.
        cluster_id_seed: Option<u64> = None, for_tests = true;
    }
    internal {
        security: Security = Security::default();
        opening: Opening = Opening::Open;
    }
}

impl Config {
    pub(super) fn core(&self) -> core::Config {
        core::Config {
            initial_stores: self.initial_stores,
            replicas: match self.replicas {
                0 => self.initial_stores.min(REPLICAS),
                replicas => replicas,
            },
            store_down_ms: self.store_down_ms,
            max_store_down_ms: self.max_store_down_ms,
            region_ids_above: REGION_IDS.start
                + self.random_id() % (REGION_IDS.end - REGION_IDS.start),
            opening: self.opening,
            ..core::Config::default()
        }
    }

    pub(super) fn members(&self, address: &str) -> Result<ConfiguredMembers, MembersError> {
        if self.peers.is_empty() {
            let client = match self.advertise_url.as_str() {
                "" => address,
                url => url,
            };
            return ConfiguredMembers::alone(&self.name, address, client)?.with_join(&self.join);
        }
        if !self.advertise_url.is_empty() {
            return Err(MembersError {
                setting: "advertise_url",
                reason: "has no effect beside `peers`: write name=host:port@host:port there".into(),
            });
        }
        ConfiguredMembers::parse(&self.name, &self.peers)?.with_join(&self.join)
    }

    /// The addresses at which a scheduler that listens on `bound` may reach its group.
    pub fn group_addresses(&self, bound: &str) -> Result<Vec<String>, MembersError> {
        let members = self.members(bound)?;
        let own = members.own();
        let mut urls = vec![own.client_url.clone(), own.peer_address.clone()];
        urls.extend(members.other_addresses());
        let addresses = urls.iter().flat_map(|url| Address::parse_url(url));
        Ok(addresses.map(|address| address.connectable().to_string()).collect())
    }

    /// Checks the settings without starting a scheduler.
    pub fn validate(&self) -> Result<(), MembersError> {
        self.check_limits()
            .map_err(|ConfigError { field, reason }| MembersError { setting: field, reason })?;
        self.members("127.0.0.1:0")?;
        match self.core().problem() {
            Some((setting, reason)) => Err(MembersError { setting, reason }),
            None => Ok(()),
        }
    }

    /// The id for a cluster that is founded now.
    pub(super) fn fresh_cluster_id(&self) -> u64 {
        if self.cluster_id_seed.is_some() {
            return self.random_id();
        }
        let since_epoch = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        proto::cluster_id::founded_at(since_epoch.as_millis() as u64, random())
    }

    /// A number that is not 0, and positive as a signed 64-bit number.
    fn random_id(&self) -> u64 {
        let seed = self.cluster_id_seed.unwrap_or_else(random);
        // One step of SplitMix64, which gives unrelated ids to seeds that are close together.
        let mut id = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        id = (id ^ (id >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        id = (id ^ (id >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((id ^ (id >> 31)) >> 1).max(1)
    }
}
