//! How a member has founded or joined its cluster.
//!
//! etcd ignores its initial cluster once it has data, and tools rewrite those flags. A scheduler
//! needs the same `peers` and `join` at each start, so they are kept in a file.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::net::IpAddr;
use std::path::Path;

use security::Address;
use serde::{Deserialize, Serialize};

use super::translation::Translation;
use crate::error::Error;
use crate::node::{self, PEER_COUNTS, Peer};

const FILE: &str = "first-members.json";

/// The peer addresses of the members in the flags, by their names in etcd.
pub(super) type Members<'a> = BTreeMap<&'a str, Address>;

#[derive(PartialEq, Deserialize, Serialize)]
pub(super) struct FirstMembers {
    /// The name of this node's scheduler.
    name: String,
    /// The addresses of the founders by the names of their schedulers, or only that of this node.
    peers: BTreeMap<String, String>,
    join: Vec<String>,
}

impl FirstMembers {
    /// The first one, three or five members by name found a new cluster, and the others join them.
    pub(super) fn choose(own_name: &str, members: &Members<'_>, is_new: bool) -> FirstMembers {
        let entry = |name: &str| {
            let Peer { name, address } = Peer::named(name, members[name].clone());
            (name, address.to_string())
        };
        let (name, address) = entry(own_name);
        let count = PEER_COUNTS.into_iter().rfind(|count| *count <= members.len()).unwrap_or(1);
        let founders: Vec<&str> = members.keys().copied().take(count).collect();
        if is_new && founders.contains(&own_name) {
            let peers = founders.into_iter().map(entry).collect();
            return FirstMembers { name, peers, join: Vec::new() };
        }
        let others = members.values().map(Address::to_string).filter(|other| *other != address);
        FirstMembers { name, peers: [entry(own_name)].into(), join: others.collect() }
    }

    /// Returns `None` until the node has a cluster, so that a first mistake can be corrected.
    pub(super) fn load(data_dir: &Path) -> Result<Option<FirstMembers>, String> {
        let path = data_dir.join(FILE);
        let failed = |reason: String| format!("{}: {reason}", path.display());
        match std::fs::read(&path) {
            _ if !node::has_cluster(data_dir) => Ok(None),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(error.to_string())),
            Ok(text) => serde_json::from_slice(&text).map_err(|error| failed(error.to_string())),
        }
    }

    pub(super) fn save(&self, data_dir: &Path) -> Result<(), Error> {
        if FirstMembers::load(data_dir).is_ok_and(|saved| saved.as_ref() == Some(self)) {
            return Ok(());
        }
        let path = data_dir.join(FILE);
        let write = || {
            let mut file = std::fs::File::create(&path)?;
            file.write_all(&serde_json::to_vec_pretty(self)?)?;
            file.sync_all()
        };
        write().map_err(Error::file(&path))
    }

    /// Whether the node founds its cluster without any other.
    pub(super) fn is_alone(&self) -> bool {
        self.peers.len() == 1 && self.join.is_empty()
    }

    /// The first address of this node, unless it cannot lead to where the node listens now.
    pub(super) fn address_for(&self, listening: &Address) -> Option<Address> {
        let first = Address::parse(self.peers.get(&self.name)?).ok()?;
        let has_name = first.host.parse::<IpAddr>().is_err() && !first.is_loopback();
        (first.port == listening.port && (has_name || listening.is_unspecified())).then_some(first)
    }

    /// Members may have moved, so the addresses in today's flags come first.
    pub(super) fn translate(
        &self,
        translation: &mut Translation<'_>,
        own: &Address,
        members: &Members<'_>,
    ) {
        let entry = |(name, first_address): (&String, &String)| {
            let current = if *name == self.name { Some(own) } else { members.get(name.as_str()) };
            format!("{name}={}", current.map_or_else(|| first_address.clone(), Address::to_string))
        };
        translation.set("peers", Vec::from_iter(self.peers.iter().map(entry)), "initial-cluster");
        translation.set("join", self.join.clone(), "initial-cluster");
        translation.set("advertise_addr", own.to_string(), "initial-advertise-peer-urls");
        // Five members of etcd outlive the loss of any two.
        if self.peers.len() == 5 {
            translation.set("replicas", 5, "initial-cluster");
        }
    }
}
