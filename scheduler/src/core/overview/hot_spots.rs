//! Finds the work that no placement can spread, for `doctor` to name it.

use proto::internalpb::work::Focus;

use super::boundary_text;
use crate::core::Scheduler;
use crate::core::placement::is_among_keys_of_gateway;
use crate::overview::{HotSpot, HotSpotKind};

impl Scheduler {
    /// The regions that overload their leader's store by themselves, and that no split divides.
    /// A gateway's keys are left out, because its users cannot choose them.
    pub(super) fn hot_spots(&self, now_ms: u64) -> Vec<HotSpot> {
        let level = self.cluster_view(now_ms).work_scale().level;
        let gateway_prefixes = self.gateway_prefixes();
        let hot_spot_on = |store| {
            let &(work, region) = self.regions.load(store)?.by_work.last()?;
            let info = self.regions.by_id(region)?;
            let Focus::MovingKey(key) = info.work.focus.as_deref()? else { return None };
            let kind = HotSpotKind::KeysInOrder;
            let is_named = work as f64 > level
                && info.leader_store() == Some(store)
                && !is_among_keys_of_gateway(key, &gateway_prefixes);
            let key = boundary_text(key);
            is_named.then(|| HotSpot { kind, key, region: region.get(), store: store.get(), work })
        };
        self.regions.stores_with_peers().filter_map(hot_spot_on).collect()
    }
}
