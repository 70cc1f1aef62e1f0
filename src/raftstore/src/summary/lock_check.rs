//! Finds out which of the regions that may hold locks have none.
//!
//! The applier cannot count locks, because it does not know whether a put replaces one. So a region
//! may hold locks from each write of a lock on, until a check finds none.

use engine::{Cf, Engine};
use proto::ids::RegionId;

use super::{ChangeIndex, Summary};
use crate::keys::txn_range;
use crate::records::{ReadError, RegionRecord};

impl ChangeIndex {
    /// Whether [`ChangeIndex::check_locks`] has anything to do.
    pub fn has_locks_to_check(&self) -> bool {
        !self.lock().locked.is_empty()
    }

    /// Checks all led regions that may hold locks. It may wait for the disk.
    pub fn check_locks(&self, engine: &dyn Engine) -> Result<(), ReadError> {
        let regions = self.lock().locked.clone();
        regions.into_iter().try_for_each(|region| self.check_locks_of(region, engine))
    }

    fn check_locks_of(&self, region: RegionId, engine: &dyn Engine) -> Result<(), ReadError> {
        // The range, the applied index and the locks must be of one moment.
        let snapshot = engine.snapshot();
        let Some(record) = RegionRecord::read(&*snapshot, region)? else { return Ok(()) };
        let Some((state, _)) = Summary::read(&*snapshot, region)? else { return Ok(()) };
        let has_lock = snapshot.iter(Cf::Lock, txn_range(&record.region)).seek_to_first()?;
        if !has_lock {
            self.on_unlocked(region, state.applied_index);
        }
        Ok(())
    }
}
