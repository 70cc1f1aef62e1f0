//! The address that a member advertises to its peers.
//!
//! A member keeps the address with which it has entered its cluster, or which etcd has recorded for
//! it, until its flags change. etcd ignores these flags once it has data, so they may have been out
//! of date for years. Only a change of them is a statement about the present.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

use security::Address;
use serde::{Deserialize, Serialize};

/// What the flags of one start say about the address of the member.
pub(super) struct OwnFlags {
    /// Its entry in `--initial-cluster`.
    pub(super) listed: Option<Address>,
    /// The preferred one of `--initial-advertise-peer-urls` comes first.
    pub(super) advertised: Vec<Address>,
    pub(super) listening: Address,
}

/// The last value of each flag that names peer addresses.
#[derive(Default, PartialEq, Deserialize, Serialize)]
pub(super) struct LastFlags {
    /// The entries of `--initial-cluster`.
    pub(super) listed: BTreeMap<String, String>,
    advertised: Option<String>,
    listening: Option<String>,
}

impl OwnFlags {
    /// The listed address, unless the advertised ones lead elsewhere. Peers call the listed one,
    /// and a pod may advertise a short name that only it can resolve.
    pub(super) fn confirmed_entry(&self) -> Option<&Address> {
        let listed = self.listed.as_ref()?;
        let is_confirmed = self.advertised.is_empty()
            || self.advertised.contains(listed)
            || self.advertised.iter().any(|advertised| resolve_alike(advertised, listed));
        is_confirmed.then_some(listed)
    }

    /// The address that the flags name.
    pub(super) fn address(&self) -> Address {
        self.confirmed_entry().or(self.advertised.first()).unwrap_or(&self.listening).clone()
    }

    /// Whether the member `name` has left the address `current` since the `last` flags.
    pub(super) fn have_moved(&self, name: &str, current: &Address, last: &LastFlags) -> bool {
        let has_changed = |now: Option<&Address>, last: Option<&String>| {
            now.is_some_and(|now| now != current && last != Some(&now.to_string()))
        };
        if self.listed.is_some() || !self.advertised.is_empty() {
            return has_changed(self.listed.as_ref(), last.listed.get(name))
                || has_changed(self.advertised.first(), last.advertised.as_ref());
        }
        let has_name = current.ip().is_none() && !current.is_loopback();
        let may_lead_here =
            current.port == self.listening.port && (has_name || self.listening.is_unspecified());
        has_changed(Some(&self.listening), last.listening.as_ref()) && !may_lead_here
    }
}

impl LastFlags {
    /// A flag or an entry that is missing now keeps its last value.
    pub(super) fn update(&mut self, own: &OwnFlags, listed: &BTreeMap<String, Address>) {
        self.listed.extend(listed.iter().map(|(name, it)| (name.clone(), it.to_string())));
        self.advertised = own.advertised.first().map(Address::to_string).or(self.advertised.take());
        self.listening = Some(own.listening.to_string());
    }
}

/// Whether both lead to a common socket. A name that cannot be resolved leads nowhere.
fn resolve_alike(first: &Address, second: &Address) -> bool {
    let resolve = |address: &Address| -> Vec<SocketAddr> {
        address.to_string().to_socket_addrs().into_iter().flatten().collect()
    };
    first.port == second.port && {
        let sockets = resolve(first);
        resolve(second).iter().any(|socket| sockets.contains(socket))
    }
}
