//! The servers of the cluster, and the versions that they have reported to this leader.

use std::collections::BTreeMap;

use internal::internalpb::ServerVersion;
use internal::internalpb::server_version::Role;
use internal::version::VersionReport;
use proto::escape::show;
use proto::flotillapb::SchedulerMember;
use proto::ids::StoreId;

use crate::core::Scheduler;
use crate::core::cluster::store::StoreInfo;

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
pub(in crate::core) struct ServerVersions {
    schedulers: Vec<SchedulerMember>,
    /// The last report of each server, and the monotonic time of its arrival.
    reports: BTreeMap<ServerId, (VersionReport, u64)>,
}

impl ServerVersions {
    pub(super) fn forget_old_reports(&mut self, now_ms: u64) {
        self.reports.retain(|_, (_, at_ms)| now_ms < *at_ms + REPORT_LIFE_MS);
    }

    fn describe(&self, id: &ServerId, name: String, address: &str, now_ms: u64) -> ServerVersion {
        let role = match id {
            ServerId::Scheduler(_) => Role::Scheduler,
            ServerId::Store(_) => Role::Store,
            ServerId::Gateway(_) => Role::Gateway,
        };
        let report = self.reports.get(id).filter(|(_, at_ms)| now_ms < at_ms + REPORT_LIFE_MS);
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

impl Scheduler {
    /// Takes the members of the scheduler's own group, which are no part of its records.
    pub fn note_schedulers(&mut self, members: Vec<SchedulerMember>) {
        self.server_versions.schedulers = members;
    }

    pub fn note_version(&mut self, server: ServerId, report: VersionReport, unix_ms: u64) {
        self.server_versions.reports.insert(server, (report, self.time.at(unix_ms)));
    }

    /// Whether [`Self::list_servers`] is complete.
    pub(super) fn knows_all_servers(&self) -> bool {
        self.is_bootstrapped()
            && self.has_confirmed_records()
            && !self.server_versions.schedulers.is_empty()
    }

    /// The stores that may get messages. A lost one counts until its peers are replaced.
    pub(super) fn member_stores(&self) -> impl Iterator<Item = &StoreInfo> {
        self.stores.iter().filter(|store| {
            let is_gone = store.is_lost() && self.regions.peer_count(store.id()) == 0;
            !store.is_tombstone() && !is_gone
        })
    }

    /// All schedulers and stores, and the gateways that run.
    pub(super) fn list_servers(&self, unix_ms: u64) -> Vec<ServerVersion> {
        let now_ms = self.time.at(unix_ms);
        let known = &self.server_versions;
        let mut servers = Vec::new();
        for member in &known.schedulers {
            let id = ServerId::Scheduler(member.id);
            servers.push(known.describe(&id, member.name.clone(), &member.peer_address, now_ms));
        }
        for store in self.member_stores() {
            let id = ServerId::Store(store.id());
            let name = store.id().to_string();
            let mut server = known.describe(&id, name, &store.meta.address, now_ms);
            if server.is_silent {
                server.version.clone_from(&store.meta.version);
            }
            servers.push(server);
        }
        for gateways in &self.registrations.gateways {
            for address in &gateways.running {
                let id = ServerId::Gateway(address.clone());
                servers.push(known.describe(&id, show(&gateways.prefix), address, now_ms));
            }
        }
        servers
    }
}
