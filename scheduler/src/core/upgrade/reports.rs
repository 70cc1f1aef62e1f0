//! The versions that servers have reported to this leader.

use std::collections::BTreeMap;

use proto::cluster_version::VersionReport;
use proto::flotillapb::SchedulerMember;
use proto::ids::StoreId;
use proto::internalpb::ServerVersion;
use proto::internalpb::server_version::Role;

/// A report counts for this long. Every server sends one at least every two seconds.
const REPORT_LIFE_MS: u64 = 5000;

/// The sender of a report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerId {
    /// The scheduler with this member id.
    Scheduler(u64),
    Store(StoreId),
    /// The gateway at this address.
    Gateway(String),
}

#[derive(Debug, Default)]
pub(crate) struct ServerVersions {
    pub(super) schedulers: Vec<SchedulerMember>,
    /// The last report of each server, and the monotonic time of its arrival.
    pub(super) reports: BTreeMap<ServerId, (VersionReport, u64)>,
}

impl ServerVersions {
    /// Gateways on different machines may have the same address, such as the default one. The
    /// oldest of them counts.
    pub(super) fn note(&mut self, id: ServerId, report: VersionReport, now_ms: u64) {
        let has_older =
            self.current(&id, now_ms).is_some_and(|(old, _)| old.version < report.version);
        if !(has_older && matches!(id, ServerId::Gateway(_))) {
            self.reports.insert(id, (report, now_ms));
        }
    }

    fn current(&self, id: &ServerId, now_ms: u64) -> Option<&(VersionReport, u64)> {
        self.reports.get(id).filter(|(_, at_ms)| now_ms < at_ms + REPORT_LIFE_MS)
    }

    pub(super) fn forget_old_reports(&mut self, now_ms: u64) {
        self.reports.retain(|_, (_, at_ms)| now_ms < *at_ms + REPORT_LIFE_MS);
    }

    pub(super) fn describe(
        &self,
        id: &ServerId,
        name: String,
        address: &str,
        now_ms: u64,
    ) -> ServerVersion {
        let role = match id {
            ServerId::Scheduler(_) => Role::Scheduler,
            ServerId::Store(_) => Role::Store,
            ServerId::Gateway(_) => Role::Gateway,
        };
        let report = self.current(id, now_ms);
        let version = report.map(|(report, _)| report.version.to_string());
        let directory = report.and_then(|(report, _)| report.directory);
        ServerVersion {
            role: role.into(),
            name,
            address: address.to_owned(),
            version: version.unwrap_or_default(),
            directory_version: directory.map(|version| version.to_string()).unwrap_or_default(),
            is_silent: report.is_none(),
            report_age_ms: report.map_or(0, |(_, at_ms)| now_ms.saturating_sub(*at_ms)),
        }
    }
}
