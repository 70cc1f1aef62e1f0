//! Size checks and load-based splits.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::ids::RegionId;
use proto::metapb;

use super::state::{Context, Peer, RegionSize, is_too_large};
use crate::msg::{Amount, SplitChecked};
use crate::scan::{is_valid_split_key, split_key_of_sample};

impl Peer {
    /// Requests a size check that yields the key which halves the region, whatever its size.
    pub(crate) fn start_split_at_middle(&mut self, context: &Context<'_>) {
        self.stats.size.start_check(0, 0, context.tick);
    }

    /// The scanner has carried a size check out.
    pub(crate) fn on_split_checked(&mut self, checked: SplitChecked, context: &Context<'_>) {
        let SplitChecked { check, bytes, keys, row_bytes_max, split_keys, amounts_before } =
            checked;
        let version = |region: &metapb::Region| region.region_epoch.unwrap_or_default().version;
        if !self.is_leader() || version(&check.region) != version(self.region()) {
            self.stats.size.discard_check();
            return;
        }
        self.stats.size.on_checked(Amount { bytes, keys }, row_bytes_max);
        let halve = check.part_bytes == 0 && check.part_keys == 0;
        if halve || is_too_large(Amount { bytes, keys }, context.config) {
            self.stats.size.mark(split_keys.iter().cloned().zip(amounts_before).collect());
            self.request_split(split_keys, context);
        }
    }

    /// The region was split into `parts`. Keeps the size of its own, and returns the others.
    pub(crate) fn divide_size(
        &mut self,
        parts: &[metapb::Region],
        context: &Context<'_>,
    ) -> BTreeMap<RegionId, RegionSize> {
        let sizes = self.stats.size.divide(parts, self.is_leader(), context.config);
        let mut sizes: BTreeMap<_, _> =
            parts.iter().map(|part| part.id.into()).zip(sizes).collect();
        self.set_size(sizes.remove(&self.region.id()).unwrap_or_default());
        sizes
    }

    pub(crate) fn set_size(&mut self, size: RegionSize) {
        self.stats.size = size;
    }

    /// Asks for the ids that a split at `keys` needs.
    fn request_split(&mut self, mut keys: Vec<Bytes>, context: &Context<'_>) {
        keys.retain(|key| is_valid_split_key(self.region(), key));
        if !keys.is_empty() && self.is_leader() {
            self.stats.size.request_split(keys, context.tick);
        }
    }

    /// Adds what the readers have counted to the region's load.
    pub(super) fn collect_reads(&mut self) {
        let delegate = self.leadership.delegate();
        if let Some(load) = delegate.and_then(|delegate| delegate.take_load()) {
            self.stats.load.on_reads(load);
        }
    }

    /// A period of `split_check_ticks` has passed at the leader.
    pub(super) fn tick_load(&mut self, context: &Context<'_>) {
        self.collect_reads();
        let limit = context.config.split_requests_per_second;
        if let Some(sample) = self.stats.load.end_period(context.now, limit)
            && let Some(key) = split_key_of_sample(sample)
        {
            self.request_split(vec![key], context);
        }
    }
}
