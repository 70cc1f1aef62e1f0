//! Limits the time of a client's write. A read has the limits of its requests to the cluster.
//!
//! A write that waits behind others on a slow link gets its turn, and a timeout would only make its
//! client send it again. So it waits for as long as the revision advances, and its caller does.

use std::pin::Pin;
use std::time::Duration;

use futures::future::{Either, select};

use crate::core::error::{Error, Result, require};
use crate::core::gateway::Gateway;

/// This is etcd's limit for a whole write, with its default election timeout.
const STANDSTILL_MAX: Duration = Duration::from_secs(7);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Gateway {
    /// The steps of a large deletion change only the number of keys.
    fn progress(&self) -> (i64, u64) {
        let head = self.tail.head();
        (head.revision, head.keys)
    }

    /// Ends a write with [`Error::Timeout`] when no key has changed for seven seconds of its wait.
    pub async fn in_time<T>(
        &self,
        mut write: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> Result<T> {
        let mut standstill = Duration::ZERO;
        loop {
            let before = self.progress();
            let next_check = self.tail.store.sleep(CHECK_INTERVAL);
            if let Either::Left((outcome, _)) = select(write.as_mut(), next_check).await {
                return outcome;
            }
            let has_advanced = self.progress() != before;
            standstill = if has_advanced { Duration::ZERO } else { standstill + CHECK_INTERVAL };
            require(standstill < STANDSTILL_MAX, Error::Timeout)?;
        }
    }
}
