//! How a member has founded or joined its cluster.
//!
//! etcd ignores its initial cluster once it has data, and tools rewrite those flags. A scheduler
//! needs the same `peers` and `join` at each start, so they are kept in a file. An address in it
//! changes only when a flag for it does.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use security::Address;
use serde::{Deserialize, Serialize};

use super::own_address::{LastFlags, OwnFlags};
use super::translation::Translation;
use crate::error::Error;
use crate::node::{self, PEER_COUNTS, Peer, member_dir};

const FILE: &str = "first-members.json";

/// The peer addresses of members, by their names in etcd.
pub(super) type Members = BTreeMap<String, Address>;

#[derive(PartialEq, Deserialize, Serialize)]
pub(super) struct FirstMembers {
    /// The name of this node's scheduler.
    name: String,
    /// The addresses of the founders by the names of their schedulers, or only that of this node.
    peers: BTreeMap<String, String>,
    join: Vec<String>,
    /// Version 0.1.5 has not kept them, so all its flags count as changed.
    #[serde(default)]
    last_flags: LastFlags,
}

impl FirstMembers {
    /// The first one, three or five members by name found a new cluster, and the others join them.
    pub(super) fn choose(own_name: &str, members: &Members, is_new: bool) -> FirstMembers {
        let entry = |name: &str| {
            let Peer { name, address } = Peer::named(name, members[name].clone());
            (name, address.to_string())
        };
        let (name, address) = entry(own_name);
        let count = PEER_COUNTS.into_iter().rfind(|count| *count <= members.len()).unwrap_or(1);
        let founders: Vec<&str> = members.keys().map(String::as_str).take(count).collect();
        let last_flags = LastFlags::default();
        if is_new && founders.contains(&own_name) {
            let peers = founders.into_iter().map(entry).collect();
            return FirstMembers { name, peers, join: Vec::new(), last_flags };
        }
        let others = members.values().map(Address::to_string).filter(|other| *other != address);
        FirstMembers { name, peers: [entry(own_name)].into(), join: others.collect(), last_flags }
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
        let text = serde_json::to_string_pretty(self).map_err(Error::failed)?;
        member_dir::write_line(data_dir, FILE, &text)
    }

    /// Whether the node founds its cluster without any other.
    pub(super) fn is_alone(&self) -> bool {
        self.peers.len() == 1 && self.join.is_empty()
    }

    /// The address of this node.
    pub(super) fn own_address(&self) -> Result<Address, String> {
        let own = self.peers.get(&self.name).and_then(|address| Address::parse(address).ok());
        own.ok_or_else(|| format!("{FILE} lacks the address of {}", self.name))
    }

    /// Takes the addresses that have changed in the flags of the member `name`.
    pub(super) fn follow_moves(
        &mut self,
        name: &str,
        own: &OwnFlags,
        listed: &Members,
    ) -> Result<(), String> {
        if own.have_moved(name, &self.own_address()?, &self.last_flags) {
            self.peers.insert(self.name.clone(), own.address().connectable().to_string());
        }
        for (other, address) in self.peers.iter_mut().filter(|(other, _)| **other != self.name) {
            if let Some(now) = listed.get(other)
                && self.last_flags.listed.get(other) != Some(&now.to_string())
            {
                *address = now.clone().connectable().to_string();
            }
        }
        Ok(())
    }

    pub(super) fn remember_flags(&mut self, own: &OwnFlags, listed: &Members) {
        self.last_flags.update(own, listed);
    }

    pub(super) fn translate(&self, translation: &mut Translation<'_>, own: &Address) {
        let entry = |(name, address): (&String, &String)| format!("{name}={address}");
        translation.set("peers", Vec::from_iter(self.peers.iter().map(entry)), "initial-cluster");
        translation.set("join", self.join.clone(), "initial-cluster");
        translation.set("advertise_addr", own.to_string(), "initial-advertise-peer-urls");
        // Five members of etcd outlive the loss of any two.
        if self.peers.len() == 5 {
            translation.set("replicas", 5, "initial-cluster");
        }
    }
}
