//! DeleteRange: deletes all records, locks and values in a range, without a transaction.
//!
//! It latches the whole range. Otherwise a commit that has read its lock before the deletion would
//! write a version afterwards whose value is gone.

use engine::KeyRange;

use super::outcome::{Done, Outcome};
use crate::error::Error;
use crate::modify::Modifies;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::Reply;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    /// The range of encoded keys. The part outside of the region is ignored.
    pub range: KeyRange,
}

impl DeleteRange {
    pub(super) fn process(&self, snapshot: &RegionSnapshot) -> Result<Outcome, Error> {
        let mut modifies = Modifies::new();
        // Clients send the request to all regions; those without data get no log entry.
        if snapshot.holds_any(&self.range)? {
            modifies.delete_range(self.range.clone());
        }
        Ok(Done::new(modifies, Reply::DeleteRange).into())
    }
}
