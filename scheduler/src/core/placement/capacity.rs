//! Disk space: how full stores are in relation to each other, and whether a peer fits.
//!
//! Peers leave a store whose free space is below the *reserve* (`low_space_percent`). Only repairs
//! and requested moves may use the *headroom* above the reserve, so balancing does not bring back
//! what had to leave. The headroom has to exceed what compactions add and free, so it grows with
//! the store's own files: on a large disk that others have filled, a small store still gets peers.

use std::collections::BTreeMap;

use proto::ids::StoreId;

use crate::core::cluster::store::StoreInfo;
use crate::core::cluster::stores::Stores;
use crate::core::settings::Settings;

/// The headroom is as large as the reserve, but at most this share of the disk.
const HEADROOM_PERCENT_MAX: u64 = 5;
/// The headroom is also at most a tenth of the store's own files, or this size if that is more.
const HEADROOM_BYTES_OF_SMALL_STORE: u64 = 1 << 30;
/// The bits of a share behind its binary point.
const SHARE_BITS: u32 = 60;

/// The part of a disk that has to stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepFree {
    Reserve,
    ReserveAndHeadroom,
}

impl StoreInfo {
    /// Free bytes beyond those to keep, negative if less is free; `None` if not reported.
    pub(super) fn spare_bytes(&self, settings: &Settings, keep: KeepFree) -> Option<i128> {
        let disk = self.disk()?;
        let percent = settings.low_space_percent;
        let of_disk = |percent: u64| i128::from(disk.capacity) * i128::from(percent) / 100;
        let headroom = match keep {
            KeepFree::Reserve => 0,
            KeepFree::ReserveAndHeadroom => of_disk(percent.min(HEADROOM_PERCENT_MAX))
                .min((disk.used_size / 10).max(HEADROOM_BYTES_OF_SMALL_STORE).into()),
        };
        Some(i128::from(disk.available) - of_disk(percent) - headroom)
    }
}

/// The bytes that each store can use: its own files and the free space, without reserve and
/// headroom. Other files on the same disk reduce it.
#[derive(Debug)]
pub(crate) struct Capacities {
    reported: BTreeMap<StoreId, i128>,
    /// The mean capacity, which is assumed for stores that report no disk.
    mean: i128,
}

impl Capacities {
    pub(crate) fn new(stores: &Stores, settings: &Settings) -> Self {
        let members = stores.iter().filter(|store| !store.is_tombstone());
        let disks = members.filter_map(|store| Disk::of(store, settings));
        let reported = without_noise(disks.collect());
        let mean = reported.values().sum::<i128>().checked_div(reported.len() as i128);
        Self { reported, mean: mean.unwrap_or(1) }
    }

    fn of(&self, store: StoreId) -> i128 {
        self.reported.get(&store).copied().unwrap_or(self.mean)
    }

    /// `amount` divided by the store's capacity, as a fixed-point number.
    pub(crate) fn share(&self, store: StoreId, amount: i64) -> i128 {
        (i128::from(amount) << SHARE_BITS) / self.of(store)
    }

    /// The bytes that are this [`Self::share`] of the mean capacity.
    pub(super) fn bytes_of_mean(&self, share: i128) -> f64 {
        share as f64 * self.mean as f64 / (1_u64 << SHARE_BITS) as f64
    }

    /// `amount`, reduced in proportion if `store` is smaller than `other`.
    pub(super) fn scale_down(&self, amount: i64, store: StoreId, other: StoreId) -> i64 {
        (i128::from(amount) * self.of(store) / self.of(store).max(self.of(other))) as i64
    }
}

/// The disk of a store. Disks are ordered by size, then by usable bytes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Disk {
    size: u64,
    usable: i128,
    store: StoreId,
}

impl Disk {
    /// Returns `None` if the store has not reported its disk.
    fn of(store: &StoreInfo, settings: &Settings) -> Option<Disk> {
        let stats = store.disk()?;
        let spare = store.spare_bytes(settings, KeepFree::ReserveAndHeadroom)?;
        let usable = (spare + i128::from(stats.used_size)).clamp(1, stats.capacity.into());
        Some(Disk { size: stats.capacity, usable, store: store.id() })
    }
}

/// Returns the capacity of each store.
///
/// Stores measure at different moments, while compactions and other programs write. So among disks
/// of one size, what is within an eighth of their median counts as the median. From a quarter on a
/// difference counts in full; a step in between would turn noise into moves again.
fn without_noise(mut disks: Vec<Disk>) -> BTreeMap<StoreId, i128> {
    disks.sort_unstable();
    let mut capacities = BTreeMap::new();
    for equal_disks in disks.chunk_by(|a, b| a.size == b.size) {
        let median = equal_disks[equal_disks.len() / 2].usable;
        for Disk { usable, store, .. } in equal_disks {
            let difference = usable - median;
            let counted = (2 * (difference.abs() - median / 8)).clamp(0, difference.abs());
            capacities.insert(*store, median + counted * difference.signum());
        }
    }
    capacities
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_differences_between_equal_disks_are_ignored() {
        let disks = [(999, 400), (999, 650), (999, 800), (999, 810), (999, 900), (888, 790)];
        let stores = (1..).zip(disks).map(|(id, (size, usable))| Disk {
            size,
            usable,
            store: StoreId::new(id),
        });
        let capacities: Vec<i128> = without_noise(stores.collect()).into_values().collect();
        assert_eq!(capacities, [400, 700, 800, 800, 800, 790]);
    }
}
