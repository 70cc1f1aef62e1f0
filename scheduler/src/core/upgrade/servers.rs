//! Lists the servers of the cluster with their versions.

use proto::cluster_version::VersionReport;
use proto::escape::show;
use proto::flotillapb::SchedulerMember;
use proto::internalpb::ServerVersion;

use super::reports::ServerId;
use crate::core::Scheduler;
use crate::core::cluster::store::StoreInfo;

impl Scheduler {
    /// Takes the members of the scheduler's own group, which are no part of its records.
    pub fn note_schedulers(&mut self, members: Vec<SchedulerMember>) {
        self.server_versions.schedulers = members;
    }

    pub fn note_version(&mut self, server: ServerId, report: VersionReport, unix_ms: u64) {
        self.server_versions.note(server, report, self.time.at(unix_ms));
    }

    /// The server has stopped, so its version says nothing about the next one at its address.
    pub fn forget_version(&mut self, server: &ServerId) {
        self.server_versions.reports.remove(server);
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

    /// All schedulers and stores, and the gateways that run or may still run an old version.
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
        // A silent gateway may only be paused or cut off, and nothing stops it when it returns.
        let admits_old = self.cluster_version().required < self.config.version;
        for gateways in &self.registrations.gateways {
            let silent = gateways.silent.iter().filter(|_| admits_old);
            for address in gateways.running.iter().chain(silent) {
                let id = ServerId::Gateway(address.clone());
                servers.push(known.describe(&id, show(&gateways.prefix), address, now_ms));
            }
        }
        servers
    }
}
