//! Settings of a scheduler process.

use std::hash::{BuildHasher, RandomState};

use security::Security;

use super::configured_members::{ConfiguredMembers, MembersError};
use crate::core;

/// Replicas of the first regions if there are enough stores.
const REPLICAS: u32 = 3;
/// Where the ids of a new cluster's regions begin: few enough digits to be typed.
const REGION_IDS: std::ops::Range<u64> = 10_000..900_000;

/// Settings of a scheduler process.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// This member's name. Default: `scheduler`.
    pub name: String,
    /// The first members, including this one: 1, 3 or 5 entries `name=host:port`, or
    /// `name=host:port@host:port` if clients use another address than the members. Addresses may
    /// change between starts. Default: none, for a scheduler of one member.
    pub peers: Vec<String>,
    /// Addresses of members of a running group, which this process joins if its data directory is
    /// empty. Default: none.
    pub join: Vec<String>,
    /// Address that clients of a member without `peers` connect to, `http://host:port`; other
    /// members too, if it listens on all interfaces. Default: the listener's address.
    pub advertise_url: String,
    /// Number of stores that must register before the first regions are created. Default: 3.
    pub initial_stores: u32,
    /// Replicas of each of the first regions; 0: three, or `initial_stores` if that is less.
    /// Default: 0.
    pub replicas: u32,
    /// A store without a heartbeat for this long is disconnected. Default: 10 000.
    pub store_down_ms: u64,
    /// The peers of a store without a heartbeat for this long are replaced, unless the cluster
    /// setting of the same name says otherwise. Default: 600 000.
    pub max_store_down_ms: u64,
    /// Seed for the id of a new cluster. Default: the operating system's randomness.
    pub cluster_id_seed: Option<u64>,
    /// Default: plaintext.
    #[serde(skip)]
    pub security: Security,
}

impl Default for Config {
    fn default() -> Self {
        let core::Config { initial_stores, store_down_ms, max_store_down_ms, .. } =
            core::Config::default();
        Self {
            name: "scheduler".into(),
            peers: Vec::new(),
            join: Vec::new(),
            advertise_url: String::new(),
            initial_stores,
            replicas: 0,
            store_down_ms,
            max_store_down_ms,
            cluster_id_seed: None,
            security: Security::default(),
        }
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
                + self.fresh_cluster_id() % (REGION_IDS.end - REGION_IDS.start),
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

    /// Checks the settings without starting a scheduler.
    pub fn validate(&self) -> Result<(), MembersError> {
        self.members("127.0.0.1:0")?;
        match self.core().problem() {
            Some((setting, reason)) => Err(MembersError { setting, reason }),
            None => Ok(()),
        }
    }

    /// A random id for a new cluster: not 0, and positive as a signed 64-bit number.
    pub(super) fn fresh_cluster_id(&self) -> u64 {
        let seed = self.cluster_id_seed.unwrap_or_else(|| RandomState::new().hash_one("cluster"));
        let mut id = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        id = (id ^ (id >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        id = (id ^ (id >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((id ^ (id >> 31)) >> 1).max(1)
    }
}
