//! What lets the balancer come to rest although the reported work keeps varying.
//!
//! Sooner or later, some step at the edge of a fixed margin would seem to gain. So it takes more to
//! begin than to go on: the margin for work is wide at rest, and narrow for a while after an event.
//!
//! A relief ends `REST_MS` after its last step for an overloaded store. That limit is needed on
//! saturated stores, where each step stalls the clients and so disturbs the next reports.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::StoreId;

use crate::core::placement::ClusterView;

/// The fraction by which a store's work may be off: during a relief, and at rest.
pub(super) const WORK_ERROR: f64 = 0.07;
const WORK_ERROR_AT_REST: f64 = 0.2;
/// The time from the last event until the balancer is at rest.
const REST_MS: u64 = 20_000;
/// A relief begins once a store has been overloaded for this long. That is more than the time
/// between two reports of a region, so one unusual report moves nothing.
const OVERLOAD_MS_MIN: u64 = 15_000;

/// How much busier than reported the target of a step counts.
#[derive(Clone, Copy, Debug)]
pub(super) enum TargetMargin {
    /// For a relief.
    Narrow,
    /// For other steps at rest.
    Wide,
    /// For other steps after an event. Regions with little work may fill a store up to the level,
    /// since a relief ends well above that. A busy region needs more room: its measurement is less
    /// sure than the sum of many small ones, and each of its steps disturbs many clients.
    ByWork,
}

impl TargetMargin {
    /// The margin as a fraction, for a step that shifts this fraction of the level.
    pub(super) fn error(self, shifted_share: f64) -> f64 {
        match self {
            TargetMargin::Narrow => WORK_ERROR,
            TargetMargin::Wide => WORK_ERROR_AT_REST,
            TargetMargin::ByWork => (2.0 * shifted_share).min(WORK_ERROR_AT_REST),
        }
    }
}

/// Decides when stores are relieved of work.
#[derive(Debug, Default)]
pub(crate) struct Overloads {
    /// Since when stores have been above the level by the wide margin.
    since_ms: BTreeMap<StoreId, u64>,
    relieves_until_ms: u64,
}

impl Overloads {
    pub(crate) fn observe(&mut self, view: ClusterView<'_>) {
        let scale = view.work_scale();
        let is_overloaded =
            |store: &StoreId| scale.is_overload(view.burden(*store).work, WORK_ERROR_AT_REST);
        let overloaded = BTreeSet::from_iter(view.up_stores().filter(is_overloaded));
        // A store that is too busy gives its leaderships away, and the overload goes with them. So
        // one that begins just when another ends is the same one.
        let ended = self.since_ms.iter().filter(|(store, _)| !overloaded.contains(store));
        let begin_ms = ended.map(|(_, since_ms)| *since_ms).min().unwrap_or(view.now_ms);
        self.since_ms.retain(|store, _| overloaded.contains(store));
        for store in overloaded {
            self.since_ms.entry(store).or_insert(begin_ms);
        }
    }

    /// Notes a step that relieves a store. If the store is above the level by the wide margin,
    /// those above the narrow one are relieved too for a while. Their steps do not prolong that
    /// time: a step disturbs the next measurements, so there would always be a reason for another.
    pub(crate) fn note_relief(&mut self, store: StoreId, now_ms: u64) {
        if self.since_ms.contains_key(&store) {
            self.relieves_until_ms = now_ms + REST_MS;
        }
    }

    pub(super) fn may_relieve(&self, store: StoreId, now_ms: u64) -> bool {
        let has_waited = |since_ms: &u64| now_ms >= since_ms + OVERLOAD_MS_MIN;
        now_ms < self.relieves_until_ms || self.since_ms.get(&store).is_some_and(has_waited)
    }
}

/// Notices when the placement changes: by the balancer, an election, a split or a new store.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// For each balanced store, the numbers of its leaders, its peers and its pending peers.
    counts: Vec<(StoreId, (usize, usize), u64)>,
    rests_from_ms: u64,
}

impl Changes {
    /// Whether the placement has been the same at all calls for a while.
    pub(crate) fn is_at_rest(&mut self, view: ClusterView<'_>) -> bool {
        let pending = |store| view.tree.load(store).map_or(0, |load| load.pending);
        let count = |store| (store, view.tree.counts(store), pending(store));
        let counts = Vec::from_iter(view.balanced_stores().into_iter().map(count));
        if counts != self.counts {
            self.counts = counts;
            self.rests_from_ms = view.now_ms + REST_MS;
        }
        view.now_ms >= self.rests_from_ms
    }
}
