//! This member's part in an upgrade: it passes reports of versions to its core while it leads, and
//! records the version that the cluster requires in its own directory.

use std::sync::Arc;

use proto::cluster_version::{ClusterVersion, VersionReport};
use proto::version::Version;

use super::driver::Driver;
use super::error::Error;
use crate::core::ServerId;
use crate::journal;

impl Driver {
    pub(super) fn own_version(&self) -> VersionReport {
        VersionReport::own(self.replica.engine().required_version())
    }

    /// A member that does not lead drops the report. Servers repeat theirs.
    pub(super) fn note_version(&self, server: ServerId, report: VersionReport) {
        let _ = self.with_time(|leadership, now_ms| {
            leadership.with_core(|core| core.note_version(server, report, now_ms))
        });
    }

    /// Tells the core the members of the group, and the version of this one.
    pub(super) fn note_own_group(&self) {
        self.note_version(ServerId::Scheduler(self.members.me().get()), self.own_version());
        let members = self.members.all();
        let _ = self
            .with_time(|leadership, _| leadership.with_core(|core| core.note_schedulers(members)));
    }

    /// Closes the directory to older binaries, once this member's replica says so.
    pub(super) async fn record_required_version(self: &Arc<Self>) -> Result<(), Error> {
        let own = self.own_version();
        if own.directory == Some(Version::CURRENT) {
            return Ok(());
        }
        let cluster = ClusterVersion::recorded_in(&journal::settings(self.replica.engine())?);
        let Some(version) = cluster.due_in_directory(own) else { return Ok(()) };
        let driver = Arc::clone(self);
        let record = move || driver.replica.engine().require_version(version.numbers());
        let recorded = tokio::task::spawn_blocking(record).await;
        Ok(recorded.map_err(|error| Error::Stopped(error.to_string()))??)
    }
}
