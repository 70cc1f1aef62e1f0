//! Finds long values in the column family Default.
//!
//! The values of neighbouring keys are neighbours too, so a read of many keys finds them by a
//! [`Walk`]. Whatever that does not find is looked up.

use bytes::Bytes;
use engine::{Cf, Iter, reads};

use super::walk::{Direction, PASSED_VALUE_BYTES_MAX, Walk};
use crate::error::Error;
use crate::region_snapshot::RegionSnapshot;

/// An iterator costs about as much as this many look-ups. So a walk begins only after this many
/// small values in a row.
const LOOKUPS_BEFORE_WALK: usize = 3;

pub(super) struct ValueCursor<'a> {
    snapshot: &'a RegionSnapshot,
    walk: Option<Walk<'a>>,
    /// A bulk scan seeks instead of a look-up, which would add each value to the cache.
    spares_cache: bool,
}

impl<'a> ValueCursor<'a> {
    /// A cursor that looks up each value.
    pub(super) fn new(snapshot: &'a RegionSnapshot) -> Self {
        Self { snapshot, walk: None, spares_cache: false }
    }

    pub(super) fn walking(snapshot: &'a RegionSnapshot, direction: Direction) -> Self {
        let mut walk = Walk::new(snapshot, Cf::Default, direction);
        walk.pause(LOOKUPS_BEFORE_WALK);
        Self { walk: Some(walk), ..Self::new(snapshot) }
    }

    pub(super) fn for_scan(snapshot: &'a RegionSnapshot, direction: Direction) -> Self {
        Self { spares_cache: reads::is_bulk(), ..Self::walking(snapshot, direction) }
    }

    /// The value at `place`, which is a key with a start timestamp.
    pub(super) fn get(&mut self, place: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(walk) = &mut self.walk else { return self.snapshot.get(Cf::Default, place) };
        let mut found = value_at(walk.reach(place)?, place);
        if found.is_none() && self.spares_cache {
            found = value_at(walk.seek(place)?, place);
        }
        if found.is_none() {
            found = self.snapshot.get(Cf::Default, place)?;
        }
        if found.as_ref().is_some_and(|value| value.len() > PASSED_VALUE_BYTES_MAX) {
            walk.pause(LOOKUPS_BEFORE_WALK);
        }
        Ok(found)
    }
}

/// The value of the iterator's entry, if that is at `place`.
fn value_at(iter: Option<&dyn Iter>, place: &[u8]) -> Option<Bytes> {
    let iter = iter.filter(|iter| iter.valid() && iter.key() == place)?;
    Some(Bytes::copy_from_slice(iter.value()))
}
