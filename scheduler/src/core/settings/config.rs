//! Settings that a scheduler process starts with.

use proto::internalpb::Opening;
use proto::limits::REGION_PEERS_MAX;
use proto::version::Version;

use crate::core::error::Error;

/// Settings of a scheduler process that affect decisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Number of stores that must register before the first regions are planned. It has no effect
    /// afterwards.
    pub initial_stores: u32,
    /// Replicas of each of the first regions; at most `initial_stores`.
    pub replicas: u32,
    /// A store without a heartbeat for this long is disconnected.
    pub store_down_ms: u64,
    /// The peers of a store without a heartbeat for this long are replaced, unless a cluster
    /// setting says otherwise.
    pub max_store_down_ms: u64,
    /// The first regions and their peers get greater ids than this. A client that does not name its
    /// cluster is refused by a store of another one only if their regions have different ids.
    pub region_ids_above: u64,
    /// The version of this process. Only simulations of an upgrade set an earlier one.
    pub version: Version,
    /// Whom a new cluster serves at first. It has no effect on one that has records.
    pub opening: Opening,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            initial_stores: 3,
            replicas: 3,
            store_down_ms: 10_000,
            max_store_down_ms: 600_000,
            region_ids_above: 0,
            version: Version::CURRENT,
            opening: Opening::Open,
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), Error> {
        match self.problem() {
            Some((setting, reason)) => Err(Error::invalid(setting, reason)),
            None => Ok(()),
        }
    }

    /// Returns the first invalid setting, and the reason.
    pub(crate) fn problem(&self) -> Option<(&'static str, String)> {
        if self.initial_stores == 0 {
            return Some(("initial_stores", "must be above 0".to_owned()));
        }
        let replicas_max = self.initial_stores.min(REGION_PEERS_MAX as u32);
        if self.replicas == 0 || self.replicas > replicas_max {
            let reason = format!("{} is not between 1 and {replicas_max}", self.replicas);
            return Some(("replicas", reason));
        }
        (self.store_down_ms == 0).then(|| ("store_down_ms", "must be above 0".to_owned()))
    }
}
