//! The snapshot of a transactional command.
//!
//! A command holds its latches from before the snapshot until after its write. So it may start
//! again on another thread with the same snapshot, without a second lease or permit.

use std::sync::Arc;
use std::time::Duration;

use engine::{KeyRange, Snapshot};
use raftstore::keys;
use txn::concurrency::Leadership;
use txn::{RegionSnapshot, TimeStamp};

use super::RegionReader;
use super::time_limit::{InterruptibleSnapshot, TimeLimit};

pub(crate) struct CommandSnapshot {
    pub(crate) leadership: Leadership,
    pub(crate) engine: Arc<dyn Snapshot>,
    pub(crate) range: KeyRange,
    safe_point: TimeStamp,
}

impl RegionReader<'_> {
    pub(crate) fn command_snapshot(&self) -> CommandSnapshot {
        let engine = self.engine_snapshot();
        let safe_point = self.safe_point();
        let range = keys::txn_range(self.region);
        CommandSnapshot { leadership: self.leadership(), engine, range, safe_point }
    }
}

impl CommandSnapshot {
    /// A view that is interrupted after `slice`, unless that is [`Duration::MAX`].
    pub(crate) fn view_for(&self, slice: Duration) -> RegionSnapshot {
        match slice {
            Duration::MAX => self.view_of(self.engine.clone()),
            _ => self.view_within(TimeLimit::late_slice(slice)),
        }
    }

    pub(crate) fn view_within(&self, limit: TimeLimit) -> RegionSnapshot {
        self.view_of(Arc::new(InterruptibleSnapshot::new(self.engine.clone(), limit)))
    }

    fn view_of(&self, snapshot: Arc<dyn Snapshot>) -> RegionSnapshot {
        RegionSnapshot::new(snapshot, self.range.clone(), self.safe_point)
    }
}
