//! The garbage collections that keep failing on this store, for its status.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::flotillapb::StuckWork;
use proto::flotillapb::stuck_work::Kind;
use proto::ids::RegionId;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GcJob {
    /// Resolves the old locks of the cluster, so that the safe point can advance.
    ResolveLocks,
    /// Removes the old versions of a region.
    Collect(RegionId),
}

/// The jobs whose last attempt has failed, each with the time of its first failure in a row.
#[derive(Debug, Default)]
pub(crate) struct GcFailures(Mutex<BTreeMap<GcJob, (Instant, StuckWork)>>);

impl GcFailures {
    /// `key` is where the job has stopped. The age of a job is the time between its first and its
    /// last failure, so one that merely waits for its next attempt does not get old.
    pub(crate) fn on_failure(&self, job: GcJob, key: Bytes, reason: String) {
        let mut failures = self.0.lock();
        let (since, work) = failures.entry(job).or_insert((Instant::now(), StuckWork::default()));
        let region_id = match job {
            GcJob::ResolveLocks => 0,
            GcJob::Collect(region) => region.get(),
        };
        let kind = Kind::GarbageCollection.into();
        let age_ms = since.elapsed().as_millis() as u64;
        *work = StuckWork { kind, region_id, key, reason, age_ms };
    }

    /// The job has succeeded, or is no longer due here.
    pub(crate) fn forget(&self, job: GcJob) {
        self.0.lock().remove(&job);
    }

    /// Forgets the regions that are no longer due here.
    pub(crate) fn retain_regions(&self, is_due: impl Fn(RegionId) -> bool) {
        self.0.lock().retain(|job, _| match job {
            GcJob::ResolveLocks => true,
            GcJob::Collect(region) => is_due(*region),
        });
    }

    pub(crate) fn list(&self) -> Vec<StuckWork> {
        self.0.lock().values().map(|(_, work)| work.clone()).collect()
    }
}
