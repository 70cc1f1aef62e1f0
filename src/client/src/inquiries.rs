//! Lets all attempts that wait for one silent peer share their inquiry about its successor.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use proto::ids::RegionId;
use tokio::sync::OnceCell;

use crate::core::StoreRequest;
use crate::core::silence::Finding;

/// The result of an inquiry. One of the waiting attempts carries it out, and another takes over if
/// that one ends.
type SharedFinding = OnceCell<Finding>;

/// The inquiries that are under way, by the region and the id of its silent peer.
#[derive(Debug, Default)]
pub(crate) struct Inquiries(Mutex<BTreeMap<(RegionId, u64), Weak<SharedFinding>>>);

impl Inquiries {
    pub(crate) fn about(&self, unanswered: &StoreRequest) -> Arc<SharedFinding> {
        let mut running = self.0.lock();
        let key = (unanswered.region, unanswered.peer.id);
        if let Some(shared) = running.get(&key).and_then(Weak::upgrade) {
            return shared;
        }
        running.retain(|_, shared| shared.strong_count() > 0);
        let shared = Arc::default();
        running.insert(key, Arc::downgrade(&shared));
        shared
    }
}
