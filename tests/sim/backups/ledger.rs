//! Every state that a cluster has had, taken from its model after each event.
//!
//! The ledger does not use the scheduler's record of breaks. It measures ages in virtual time,
//! which no step of a clock changes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use backup::format::{Header, Section};
use bytes::Bytes;

use super::contents::{Contents, Data, difference, part};
use crate::checkers::replay::{Change, Versions};
use crate::cluster::Cluster;
use crate::model::Removal;
use crate::rng::Rng;
use crate::time::Nanos;

/// A backup may lack a raw write that a replica has applied, while that is not acknowledged.
const UNACKNOWLEDGED_MAX: Nanos = Nanos::secs(15);
const DRAWN_MOMENTS: usize = 3;

/// All versions of a range were destroyed, or replaced by those of a surviving peer.
pub(super) struct Rewrite {
    pub(super) removal: Removal,
    /// The last moment to which the removed versions apply.
    pub(super) last_moment: u64,
    pub(super) time: Nanos,
    pub(super) is_loss: bool,
}

/// A value of a raw key, or its absence.
#[derive(Debug, Default)]
struct RawState {
    value: Option<Bytes>,
    /// The last timestamp that was handed out before the key had this state.
    after: u64,
    replaced_at: Option<Nanos>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The oldest is first.
    pub(super) rewrites: Vec<Rewrite>,
    /// Whether the operation that runs now loses data.
    pub(super) is_losing: bool,
    /// When each timestamp was handed out, in ascending order.
    timestamps: Vec<(u64, Nanos)>,
    raw: BTreeMap<Bytes, Vec<RawState>>,
    /// The number of the model's writes when `raw` was updated.
    writes: u64,
}

impl Ledger {
    pub(super) fn observe(&mut self, cluster: &mut Cluster) {
        let time = cluster.now();
        let timestamp = cluster.last_sent_timestamp();
        if self.timestamps.last().is_none_or(|(last, _)| *last < timestamp) {
            self.timestamps.push((timestamp, time));
        }
        if std::mem::replace(&mut self.writes, cluster.model.writes) == self.writes {
            return;
        }
        for removal in cluster.model.take_removals() {
            // A store may have computed a commit timestamp just above the last one.
            let last_moment = timestamp + 1;
            self.rewrites.push(Rewrite { removal, last_moment, time, is_loss: self.is_losing });
        }
        let values = cluster.model.raw_values();
        for key in values.keys() {
            self.raw.entry(key.clone()).or_insert_with(|| vec![RawState::default()]);
        }
        for (key, states) in &mut self.raw {
            let value = values.get(key);
            if let Some(last) = states.last_mut().filter(|last| last.value.as_ref() != value) {
                last.replaced_at = Some(time);
                let value = value.cloned();
                states.push(RawState { value, after: timestamp, replaced_at: None });
            }
        }
    }

    /// The last moment before each loss of the first key with this prefix, or else of any key.
    pub(super) fn losses(&self, prefix: &Bytes) -> Vec<u64> {
        let losses = self.rewrites.iter().filter(|rewrite| rewrite.is_loss);
        let of_prefix = losses.filter(|loss| prefix.is_empty() || loss.removal.contains(prefix));
        of_prefix.map(|loss| loss.last_moment).collect()
    }

    /// Describes how transactional data differ from those of their moment. `current` are the
    /// versions that the model has at the end.
    pub(super) fn compare_versions(&self, found: &Contents, current: &Versions) -> Option<String> {
        let Header { timestamp, prefix, .. } = &found.header;
        let mut histories: BTreeMap<_, _> = current.iter().collect();
        for later in self.rewrites.iter().rev().filter(|it| it.last_moment >= *timestamp) {
            histories.retain(|key, _| !later.removal.contains(key));
            histories.extend(&later.removal.versions);
        }
        let mut expected = Data::new();
        for (key, history) in histories.into_iter().filter(|(key, _)| key.starts_with(prefix)) {
            let last_write = history.range(..=timestamp).rfind(|(_, it)| it.change != Change::Lock);
            if let Some((_, version)) = last_write
                && let Change::Put(value) = &version.change
            {
                expected.insert((Section::Transactional, key.clone()), value.clone());
            }
        }
        difference(&part(&found.data, Section::Transactional, b""), &expected)
    }

    /// Describes a raw key whose value is from after this moment, or from long before it.
    pub(super) fn compare_raw(&self, found: &Contents, moment: u64) -> Option<String> {
        let since = self.time_of(moment).saturating_sub(UNACKNOWLEDGED_MAX);
        let mut rest = part(&found.data, Section::Raw, b"");
        for (key, states) in
            self.raw.iter().filter(|(key, _)| key.starts_with(&found.header.prefix))
        {
            let value = rest.remove(&(Section::Raw, key.clone()));
            let mut possible = states.iter().filter(|state| {
                state.after < moment && state.replaced_at.is_none_or(|time| time >= since)
            });
            if !possible.any(|state| state.value == value) {
                return Some(format!("raw {key:?} was not {value:?} since {since}: {states:?}"));
            }
        }
        difference(&rest, &Data::new())
    }

    /// Some timestamps of a span that were handed out.
    pub(super) fn draw_moments(&self, span: RangeInclusive<u64>, rng: &mut Rng) -> Vec<u64> {
        let all = self.timestamps.iter().map(|(timestamp, _)| *timestamp);
        let within: Vec<u64> = all.filter(|timestamp| span.contains(timestamp)).collect();
        (0..DRAWN_MOMENTS.min(within.len())).map(|_| *rng.pick(&within)).collect()
    }

    /// When the last timestamp up to this moment was handed out.
    pub(super) fn time_of(&self, moment: u64) -> Nanos {
        let count = self.timestamps.partition_point(|(timestamp, _)| *timestamp <= moment);
        self.timestamps[..count].last().map_or(Nanos::ZERO, |(_, time)| *time)
    }
}
