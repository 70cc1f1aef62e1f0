//! The settings of a node's roles, as they follow from those of the node.

use std::path::Path;
use std::sync::Arc;

use admin::nodes::founding::Contacts;
use proto::internalpb::EtcdData;
use security::{Address, OwnNode, Security, SecurityConfig, host_port};
use server::LocalReplicas;
use settings::{Declared, Setting, Table};

use super::identity;
use super::own_settings::{NodeSettings, Peer};
use crate::error::Error;
use crate::protection::Protection;

/// The settings of the roles that a node does not offer, because it derives them.
const DERIVED: [&str; 4] = ["schedulers", "listen", "advertise_url", "initial_stores"];

const STORE_DIR: &str = "store";

/// Whether the node with this directory has founded or joined a cluster.
pub(crate) fn has_cluster(data_dir: &Path) -> bool {
    server::saved_scheduler_count(&data_dir.join(STORE_DIR)) > 0
}

/// The options of a node.
#[derive(Clone)]
pub struct Options {
    /// Its own settings.
    pub node: NodeSettings,
    /// The settings of its store, which has those of the port and of TLS too.
    pub store: server::Config,
    pub(super) protection: Protection,
    pub(super) scheduler: scheduler::server::Config,
    pub(crate) gateway: etcd::server::Config,
    /// The name of the node, after [`Options::place_at`].
    pub(super) name: String,
    /// The members with which the node would found a cluster, after [`Options::place_at`].
    pub(super) first_members: Vec<Peer>,
    /// What etcd has left in the directory of a node that stands in for it.
    pub(crate) etcd_data: Option<EtcdData>,
    /// The addresses of the learners that those data name.
    pub(crate) etcd_learners: Vec<String>,
    /// Whether those data have passwords enabled.
    pub(crate) etcd_requires_login: bool,
    /// The store puts its replicas here while it runs, also for whoever has started the node.
    pub(crate) replicas: LocalReplicas,
    /// Tells the status page which commands bring stopped servers back.
    pub restarts: fn() -> doctor::Restarts,
}

impl Options {
    /// All settings that [`Options::from_table`] reads, with their defaults.
    pub fn settings() -> Vec<Setting> {
        let mut all = NodeSettings::default().settings();
        let of_roles = [
            crate::store::Options::settings(),
            crate::scheduler::Options::settings(),
            crate::gateway::Options::settings(),
        ];
        for setting in of_roles.concat() {
            if !DERIVED.contains(&setting.name) && all.iter().all(|own| own.name != setting.name) {
                all.push(setting);
            }
        }
        all
    }

    /// Reads and validates the settings. An error names its setting in backticks.
    pub fn from_table(table: &Table) -> Result<Options, String> {
        let node = NodeSettings::from_table(table)?;
        node.validate()?;
        let files = SecurityConfig::of_server(table)?;
        let security = match node.verify_peers {
            true => Security::load_for_server(files),
            false => Security::load_unverified(files),
        };
        let gateway = etcd::server::Config::from_table(table)?;
        let security = security.and_then(|security| security.with_protocols(gateway.protocols()?));
        let security = security.and_then(|security| security.with_revocations(&node.crl_path));
        // Revoked names are refused at the ports for etcd's clients too.
        let security =
            security.and_then(|main| Ok(main.with_authorities_of(&gateway.client_security()?)));
        let security = security.map_err(|error| error.to_string())?;
        // One half is the store's, with the calls of all clients. The other half is for the calls
        // that the relay and the gateway make, for the gateway's cache and log, and the scheduler.
        let half_budget = node.memory_budget_bytes / 2;
        let store = server::Config {
            addr: node.addr.clone(),
            data_dir: node.data_dir.join(STORE_DIR),
            memory_budget_bytes: half_budget,
            streams_per_connection_max: node.streams_per_connection_max,
            raftstore: Declared::from_table(table)?,
            security: security.clone(),
            ..Declared::from_table(table)?
        };
        store.validate().map_err(|error| error.to_string())?;
        let scheduler = scheduler::server::Config {
            name: scheduler::server::Config::default().name,
            peers: Vec::new(),
            initial_stores: node.peers.len().max(1) as u32,
            security: security.clone(),
            ..Declared::from_table(table)?
        };
        scheduler.validate().map_err(|error| error.to_string())?;
        let gateway = etcd::server::Config {
            memory_budget_bytes: half_budget,
            security,
            temporary_dir: node.data_dir.clone(),
            ..gateway
        };
        gateway.validate()?;
        if gateway.has_only_client_port() {
            return Err("setting `cert_file` needs listen_client_urls in a node".to_owned());
        }
        Ok(Options {
            node,
            store,
            protection: Protection::from_table(table)?,
            scheduler,
            gateway,
            name: String::new(),
            first_members: Vec::new(),
            etcd_data: None,
            etcd_learners: Vec::new(),
            etcd_requires_login: false,
            replicas: LocalReplicas::default(),
            restarts: doctor::Restarts::default,
        })
    }

    /// Whether the node has got etcd's flags.
    pub(super) fn stands_in_for_etcd(&self) -> bool {
        self.gateway.initial_cluster.is_some()
    }

    /// The address of the node, after [`Options::place_at`].
    pub(super) fn address(&self) -> &str {
        &self.store.advertise_addr
    }

    pub(super) fn contacts(&self) -> Contacts {
        if !self.node.join.is_empty() {
            Contacts::Join
        } else if self.first_members.len() > 1 {
            Contacts::Peers
        } else {
            Contacts::None
        }
    }

    /// The addresses on the command line, among which may be that of this node.
    pub(super) fn listed(&self) -> Vec<String> {
        let peers = self.node.peers.iter().flat_map(|entry| Peer::parse(entry));
        let mut listed: Vec<String> = self.node.join.iter().map(|url| host_port(url)).collect();
        listed.extend(peers.map(|peer| peer.address.to_string()));
        listed
    }

    /// Tells all roles in which node they run.
    pub(super) fn share(&mut self, node: OwnNode) {
        let node = Arc::new(node);
        let Options { store, scheduler, gateway, .. } = self;
        for security in [&mut store.security, &mut scheduler.security, &mut gateway.security] {
            *security = security.in_node(Arc::clone(&node));
        }
    }

    /// Completes the settings of the roles for a node that has this address. `survivors` are
    /// further nodes that lead to its cluster.
    pub(super) fn place_at(&mut self, own: &Address, survivors: &[String]) -> Result<(), Error> {
        self.first_members = identity::first_members(&self.node, own)?;
        let mut known: Vec<String> = self.node.join.iter().map(|url| host_port(url)).collect();
        if !known.is_empty() && known.iter().all(|address| *address == own.to_string()) {
            let reason = "setting `join` names only this node: give it an --addr of its own";
            return Err(Error::Invalid(reason.to_owned()));
        }
        known.extend(self.first_members.iter().map(|peer| peer.address.to_string()));
        known.splice(..0, survivors.iter().cloned());

        let entry = self.first_members.iter().find(|peer| peer.address == *own);
        let derived = &entry.expect("the node is one of its first members").name;
        let peers = self.first_members.iter().map(Peer::to_string).collect();
        let scheduler = self.scheduler.clone();
        self.scheduler = scheduler::server::Config { name: derived.clone(), peers, ..scheduler };
        self.scheduler.validate().map_err(|error| Error::Invalid(error.to_string()))?;
        let is_used = has_cluster(&self.node.data_dir) || self.node.scheduler_dir().exists();
        self.name = identity::name(&self.node, derived, is_used)?;

        self.store.security.advertise(&own.to_string());
        // The node takes the calls for these hosts also while it runs no scheduler.
        for host in &self.scheduler.forwarded_hosts {
            self.store.security.advertise_host(host);
        }
        self.store.advertise_addr = own.to_string();
        self.store.schedulers = known;
        self.gateway.advertise_addr = own.to_string();
        // The node's own port leads to a scheduler, whichever nodes have come and gone.
        self.gateway.schedulers = vec![own.to_string()];
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(settings: &str, own: &str) -> Result<Options, String> {
        let dir = tempfile::tempdir().unwrap();
        let table = format!("data_dir = {:?}\n{settings}", dir.path()).parse().unwrap();
        let mut options = Options::from_table(&table)?;
        options.place_at(&Address::parse(own).unwrap(), &[]).map_err(|error| error.to_string())?;
        Ok(options)
    }

    #[test]
    fn the_settings_of_the_roles_follow_from_the_peers() {
        let options = placed("peers = ['a:1', '[::1]:2', 'third=c:3']", "[::1]:2").unwrap();
        assert_eq!(options.scheduler.name, "1-2");
        assert_eq!(options.scheduler.peers, ["a-1=a:1", "1-2=[::1]:2", "third=c:3"]);
        assert_eq!(options.scheduler.initial_stores, 3);
        assert_eq!(options.store.schedulers, ["a:1", "[::1]:2", "c:3"]);
    }

    #[test]
    fn settings_that_cannot_work_are_refused_by_name() {
        for (settings, expected) in [
            ("peers = ['a:1', 'b:1']", "`peers` must name 1, 3 or 5"),
            ("peers = ['b:1', 'c:1', 'd:1']", "`peers` lacks this node's address a:1"),
            ("peers = ['a:1', 'b:1', '::1:2']", "`peers` must have an IPv6 address in brackets"),
            ("join = ['a:1']", "`join` names only this node"),
            ("name = 'a b'", "`name` must have at most 64 letters"),
            ("replace = 'b:1'", "`replace` needs --join"),
        ] {
            let error = placed(settings, "a:1").err().unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }
}
