//! Places empty regions before a restore or a load fills them, so that the data are written where
//! they stay.
//!
//! The writer cuts its data into *parts* with a [`Divider`]. [`place`] gives each part a region of
//! its own and scatters these. Nothing depends on that but the amount of later copying, so a caller
//! goes on if it fails.

use std::time::Duration;

use bytes::Bytes;
use proto::flotillapb::add_operator_request::{Scatter, Split, Wish as OperatorRequest};
use proto::flotillapb::{ListRegionsRequest, Operator, OperatorState, StoreLife};
use proto::metapb::PeerRole;

use crate::clock::{Deadline, SystemClock};
use crate::error::Error;
use crate::operators::wait_for_end;
use crate::schedulers::Admin;

/// The parts that are placed together. Regions that stay empty for minutes are merged again, so a
/// long restore places its parts as it comes to them.
pub const PARTS_PER_BATCH: usize = 128;
/// What a row takes in a store beside its key and value, at most.
const ROW_OVERHEAD_BYTES: u64 = 32;
/// The time for the splits of a batch, and again for its moves.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for the new regions to be reported.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Cuts rows in key order into parts of half the size at which stores split a region.
#[derive(Clone, Copy, Debug)]
pub struct Divider {
    part_bytes: u64,
    part_rows: u64,
    /// The sets of stores that can each write a part at the same time.
    parallel_parts: usize,
    /// What the current part has so far.
    bytes: u64,
    rows: u64,
}

impl Divider {
    /// The divider for a cluster. Returns `None` if every store gets all data anyway.
    pub async fn for_cluster(admin: &Admin) -> Result<Option<Divider>, Error> {
        let mut stores = admin.stores(0).await?;
        stores.retain(|store| store.life() == StoreLife::Up);
        let first_region = admin.region_by_key(Bytes::new()).await?.region.unwrap_or_default();
        let replicas = first_region.peers.len().max(1);
        let limits = || stores.iter().filter_map(|store| store.stats.as_ref()?.split_limits);
        let bytes_max = limits().map(|limits| limits.bytes).min();
        let keys_max = limits().map(|limits| limits.keys).min();
        let divider = |(bytes_max, keys_max)| {
            Divider::new(bytes_max, keys_max, stores.len().div_ceil(replicas))
        };
        Ok(bytes_max.zip(keys_max).filter(|_| stores.len() > replicas).map(divider))
    }

    fn new(region_bytes_max: u64, region_keys_max: u64, parallel_parts: usize) -> Divider {
        let part_bytes = (region_bytes_max / 2).max(1);
        // A row of a transaction may take two keys.
        let part_rows = (region_keys_max / 4).max(1);
        Divider { part_bytes, part_rows, parallel_parts, bytes: 0, rows: 0 }
    }

    /// A divider whose parts are this many times smaller.
    pub fn finer(self, factor: u64) -> Divider {
        let part_bytes = (self.part_bytes / factor).max(1);
        Divider { part_bytes, part_rows: (self.part_rows / factor).max(1), ..self }
    }

    /// The size of a part.
    pub fn part_bytes(&self) -> u64 {
        self.part_bytes
    }

    /// How many parts the stores can take at once, if each has stores of its own.
    pub fn parallel_parts(&self) -> usize {
        self.parallel_parts
    }

    /// Adds rows whose keys and values have this size together. Returns whether they begin a part.
    pub fn add(&mut self, rows: u64, bytes: u64) -> bool {
        let is_full = self.bytes >= self.part_bytes || self.rows >= self.part_rows;
        if is_full {
            self.bytes = 0;
            self.rows = 0;
        }
        self.bytes += bytes + rows * ROW_OVERHEAD_BYTES;
        self.rows += rows;
        is_full
    }
}

/// Splits at up to [`PARTS_PER_BATCH`] and one boundaries, and scatters the regions that begin at
/// them. A region stays as it is unless the new parts would have twice the data that it has: a
/// scatter may copy those.
pub async fn place(admin: &Admin, divider: Divider, boundaries: &[Bytes]) -> Result<(), Error> {
    let mut boundaries = boundaries.to_vec();
    boundaries.sort_unstable();
    boundaries.dedup();

    let mut starts = Vec::new();
    let mut splitting = Vec::new();
    for view in admin.regions(range_of(&boundaries)).await? {
        let region = view.region.unwrap_or_default();
        let mut keys =
            Vec::from_iter(boundaries.iter().filter(|key| region.contains(key)).cloned());
        if view.approximate_bytes > keys.len() as u64 * (divider.part_bytes / 2) {
            continue;
        }
        starts.extend_from_slice(&keys);
        keys.retain(|key| *key != region.start_key);
        if !keys.is_empty() {
            let split = Split { region_id: region.id, keys };
            splitting.extend(admin.add_operator(OperatorRequest::Split(split)).await?);
        }
    }
    wait(admin, splitting).await?;

    // A store that fails ends all moves to it. The second scatter goes to the other stores.
    if scatter(admin, &starts).await?.is_some()
        && let Some(Operator { region_id, reason, .. }) = scatter(admin, &starts).await?
    {
        return Err(Error::Unhealthy(format!("region {region_id} was not moved: {reason}")));
    }
    Ok(())
}

/// Scatters the regions that begin at these ascending keys. Returns an operator that has failed.
async fn scatter(admin: &Admin, starts: &[Bytes]) -> Result<Option<Operator>, Error> {
    let region_ids = movable_regions_at(admin, starts).await?;
    if region_ids.is_empty() {
        return Ok(None);
    }
    let started = admin.add_operator(OperatorRequest::Scatter(Scatter { region_ids })).await?;
    let ended = wait(admin, started).await?;
    Ok(ended.into_iter().find(|operator| operator.state() != OperatorState::Finished))
}

/// The regions that begin at these ascending keys, and have a leader and only voters. This waits
/// briefly for all of them: the scheduler may learn of new regions a moment after their split, and
/// has to remove the learners of a failed move.
async fn movable_regions_at(admin: &Admin, starts: &[Bytes]) -> Result<Vec<u64>, Error> {
    let deadline = Deadline::after(&SystemClock, REPORT_TIMEOUT);
    loop {
        let mut views = admin.regions(range_of(starts)).await?;
        views.retain(|view| view.leader.is_some());
        let regions = views.into_iter().filter_map(|view| view.region);
        let found = regions.filter(|region| {
            starts.contains(&region.start_key)
                && region.peers.iter().all(|peer| peer.role() == PeerRole::Voter)
        });
        let ids = Vec::from_iter(found.map(|region| region.id));
        if ids.len() == starts.len() || deadline.next_poll(String::new).await.is_err() {
            return Ok(ids);
        }
    }
}

/// The line that tells a user of an error of [`place`].
pub fn failure_note(error: &Error) -> String {
    format!("note: the data will be spread over the stores only after they are written: {error}")
}

/// The filter for the regions that contain these ascending keys.
fn range_of(keys: &[Bytes]) -> ListRegionsRequest {
    ListRegionsRequest {
        start_key: keys.first().cloned().unwrap_or_default(),
        end_key: [keys.last().map_or(&[][..], |last| last), &[0]].concat().into(),
        ..ListRegionsRequest::default()
    }
}

async fn wait(admin: &Admin, operators: Vec<Operator>) -> Result<Vec<Operator>, Error> {
    let deadline = Deadline::after(&SystemClock, STEP_TIMEOUT);
    wait_for_end(admin, operators, deadline, &|_| {}).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_ends_at_half_of_the_bytes_or_a_quarter_of_the_keys_of_a_region() {
        let first_cut = |row_bytes| {
            let mut divider = Divider::new(20_000, 400, 2);
            (0..1000).find(|_| divider.add(1, row_bytes))
        };
        assert_eq!(first_cut(968), Some(10));
        assert_eq!(first_cut(8), Some(100));
    }
}
