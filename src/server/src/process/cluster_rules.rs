//! Gives a store the [`ClusterRules`] that follow from the settings in its last checkpoint. So it
//! keeps them while no scheduler answers, even across a restart.

use std::sync::Arc;

use proto::pdpb::SplitLimits;
use raftstore::worker::Router;
use raftstore::{ClusterRules, Config, StoreMsg};

use super::checkpoints::Checkpoints;

pub(super) struct RulesSource {
    checkpoints: Arc<Checkpoints>,
    /// The store's own settings.
    own: Config,
    router: Router,
}

impl RulesSource {
    /// Sends the first rules.
    pub(super) fn start(
        checkpoints: &Arc<Checkpoints>,
        own: &Config,
        router: Router,
    ) -> RulesSource {
        let source = RulesSource { checkpoints: Arc::clone(checkpoints), own: own.clone(), router };
        source.send();
        source
    }

    fn current(&self) -> ClusterRules {
        ClusterRules::new(&self.own, &self.checkpoints.settings())
    }

    pub(super) fn send(&self) {
        // A store that has stopped needs no rules.
        let _ = self.router.send(StoreMsg::ClusterRules(self.current()));
    }

    pub(super) fn split_limits(&self) -> SplitLimits {
        let rules = self.current();
        SplitLimits {
            bytes: rules.region_max_bytes,
            keys: rules.region_max_keys,
            requests_per_second: self.own.split_requests_per_second,
        }
    }
}
