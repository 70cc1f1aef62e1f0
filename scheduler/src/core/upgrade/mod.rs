//! Raises the cluster's version ([`proto::cluster_version`]).
//!
//! **Life of an upgrade.** Servers restart with a new binary, and the cluster keeps its version, so
//! each of them may go back. An administrator or the [`countdown`] then finishes the upgrade:
//!
//! 1. If all [`servers`] report the new version, it becomes *required*. From now on older servers
//!    are refused, and stores and schedulers record the version in their directories.
//! 2. When all of them have reported that record, the version becomes *active*.
//!
//! One step would not do. A store may go back just after its last report, and it serves without a
//! scheduler. Such a store holds up the second step until it is upgraded again or removed.
//!
//! # Invariants
//! 1. Before the first step, the previous release can read every record and directory.
//! 2. After the second step, no directory of a member opens with an older binary. A server that
//!    joins records the version before it gets data.
//!
//! A new cluster gets its version with its first regions, and not earlier, because an empty
//! scheduler may be about to recover a cluster that has not finished its upgrade.
//!
//! A cluster that is older than the previous release gets that release's version as soon as all its
//! servers are new. A new server that meets an old one in such a cluster ends.
//!
//! Tests: `tests.rs`, `tests/sim/scenarios/upgrade.rs`, and `tests/upgrade` with real binaries.

mod countdown;
mod reports;
mod servers;
#[cfg(test)]
mod tests;

use proto::cluster_version::{ClusterVersion, Feature, PREVIOUS_RELEASE};
use proto::flotillapb::version_record::Countdown;
use proto::flotillapb::{Settings, VersionRecord};
use proto::internalpb::UpgradeStatus;
use proto::upgrade::Stage;
use proto::version::Version;

pub use self::reports::ServerId;
pub(super) use self::reports::ServerVersions;
use super::error::refused;
use super::{Change, Error, FORMAT, Record, Scheduler};

impl Scheduler {
    /// The committed version of the cluster.
    pub fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion::recorded_in(&self.settings_record)
    }

    /// Refuses a command that needs a feature which the cluster does not support yet.
    pub fn require(&self, feature: Feature, unix_ms: u64) -> Result<(), Error> {
        if self.cluster_version().supports(feature) {
            return Ok(());
        }
        let obstacles = self.upgrade_status(unix_ms).obstacles();
        refused(format!(
            "this needs version {} of the cluster, which `flotilla upgrade finish` sets{}",
            feature.since(),
            obstacles.map(|servers| format!(", but {servers}")).unwrap_or_default()
        ))
    }

    /// Refuses a server that is too old for this cluster. `server` names it in the error.
    pub fn admit_version(&self, server: &str, version: Version) -> Result<(), Error> {
        let required = self.cluster_version().required.max(PREVIOUS_RELEASE);
        if version >= required {
            return Ok(());
        }
        refused(format!("{server} is too old: this cluster needs Flotilla {required} or later"))
    }

    pub fn upgrade_status(&self, unix_ms: u64) -> UpgradeStatus {
        let version = self.cluster_version();
        UpgradeStatus {
            header: None,
            cluster_version: version.active.to_string(),
            required_version: version.required.to_string(),
            servers: self.list_servers(unix_ms),
            finish_at_ms: self.finish_at_ms().unwrap_or(0),
            collector_version: self.config.version.to_string(),
        }
    }

    /// Takes the first step of finishing, or names the servers that prevent it.
    pub fn finish_upgrade(&self, unix_ms: u64) -> Result<Change, Error> {
        let mut change = Change::default();
        let status = self.upgrade_status(unix_ms);
        if matches!(status.stage(), Stage::Finishing | Stage::Finished) {
            return Ok(change);
        }
        if let Some(refusal) = status.refusal() {
            return refused(refusal);
        }
        if !self.knows_all_servers() {
            return refused("the scheduler has not heard from the servers of its cluster yet");
        }
        let version = ClusterVersion { required: status.target(), ..self.cluster_version() };
        change.put(self.version_record(version, None));
        Ok(change)
    }

    /// Gives a new cluster the oldest version among this scheduler and its first stores.
    pub(super) fn set_first_version(&self, change: &mut Change) {
        let registering = change.puts.iter().filter_map(|record| match record {
            Record::Store(store) => Some(store),
            _ => None,
        });
        let registered = self.member_stores().map(|store| &store.meta);
        let versions = registered.chain(registering).map(|store| Version::parse(&store.version));
        if let Some(oldest) = versions.fold(Some(self.config.version), Ord::min) {
            change.put(self.version_record(ClusterVersion::at(oldest), None));
        }
    }

    /// Takes the steps that need no command.
    pub(super) fn maintain_upgrade(&mut self, unix_ms: u64, change: &mut Change) {
        self.server_versions.forget_old_reports(self.time.at(unix_ms));
        let version = self.cluster_version();
        // In an older cluster this scheduler may have to end, and its predecessor must then lead.
        if self.format < FORMAT && version.active >= PREVIOUS_RELEASE {
            change.put(Record::Format(FORMAT));
        }
        if version.active >= self.config.version || !self.knows_all_servers() {
            return;
        }
        let status = self.upgrade_status(unix_ms);
        let is_unhindered = status.obstacles().is_none();
        if status.stage() == Stage::Finishing {
            if is_unhindered {
                change.put(self.version_record(ClusterVersion::at(version.required), None));
            }
            return;
        }
        // Once all servers of an older cluster are new, the way back leads to the previous release.
        let oldest =
            if is_unhindered { version.active.max(PREVIOUS_RELEASE) } else { version.active };
        if is_unhindered && is_finish_due(&status, unix_ms) {
            let version = ClusterVersion { active: oldest, required: status.target() };
            change.put(self.version_record(version, None));
        } else {
            let countdown =
                self.next_countdown(&status, unix_ms).filter(|_| oldest >= PREVIOUS_RELEASE);
            if oldest != version.active || countdown != self.recorded_countdown() {
                change.put(self.version_record(ClusterVersion::at(oldest), countdown));
            }
        }
    }

    fn version_record(&self, version: ClusterVersion, countdown: Option<Countdown>) -> Record {
        let version = Some(VersionRecord {
            active: version.active.to_string(),
            required: version.required.to_string(),
            countdown,
        });
        Record::Settings(Settings { version, ..self.record_of(&self.settings) })
    }
}

/// A directory with the new version shows that a first step was taken, whose record is lost: an old
/// leader has dropped it, or the records are an older copy.
fn is_finish_due(status: &UpgradeStatus, unix_ms: u64) -> bool {
    let target = status.target();
    let has_begun = status.servers.iter().any(|server| server.has_recorded(target));
    has_begun || (1..=unix_ms).contains(&status.finish_at_ms)
}
