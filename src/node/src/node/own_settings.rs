//! The settings of a node itself.

use std::fmt::{self, Display};
use std::path::PathBuf;

use security::{Address, AddressError};
use settings::{Declared, declare};

/// The longest name that a scheduler accepts.
const NAME_CHARS_MAX: usize = 64;
/// The numbers of members with which a group of schedulers can begin.
pub(crate) const PEER_COUNTS: [usize; 3] = [1, 3, 5];

declare! {
    /// The settings of a node itself. They take the place of its roles' settings of the same names.
    #[derive(Clone, Debug)]
    pub struct NodeSettings {
        /// Address to listen on, host:port, for all clients and the other nodes.
        addr: String = "127.0.0.1:2379".into();
        /// Address that clients and other nodes connect to; empty: the address it listens on, or
        /// for 0.0.0.0 that of this machine.
        advertise_addr: String = String::new();
        /// The first nodes of a new cluster, with this one: 3 or 5 times host:port or
        /// name=host:port; empty: this node alone.
        peers: Vec<String> = Vec::new();
        /// Addresses of nodes or schedulers, host:port, whose cluster this node joins. All nodes
        /// may have the same list; `flotilla init` then founds their cluster.
        join: Vec<String> = Vec::new();
        /// Name of this node in lists and commands; empty: its name in peers, or one derived from
        /// its first address.
        name: String = String::new();
        /// Address of a node that is removed as soon as this new one has taken its place.
        replace: String = String::new();
        /// Data directory.
        data_dir: PathBuf = "data/node".into();
        /// Memory for the whole process, at least 32 MiB; a busy node may exceed a budget below
        /// 512 MiB; a percentage, such as "25%", is of the cgroup's or machine's memory.
        memory_budget_bytes: usize = 1 << 30, min = 32 << 20;
        /// Whether the node serves etcd's API.
        serve_etcd: bool = true;
        /// Whether TLS checks certificates; false: it only encrypts, with cert_path and key_path,
        /// and admits everybody.
        verify_peers: bool = true;
        /// Revocation list for the certificates of callers at `addr`, PEM or DER; empty: none.
        crl_path: PathBuf = PathBuf::new();
        /// Maximum concurrent calls on one connection; further calls wait.
        streams_per_connection_max: u32 = 8192, min = 1;
    }
}

impl NodeSettings {
    pub(super) fn validate(&self) -> Result<(), String> {
        self.check_limits().map_err(|error| error.to_string())?;
        let of =
            |setting: &'static str| move |why: AddressError| format!("setting `{setting}` {why}");
        Address::parse_listening(&self.addr).map_err(of("addr"))?;
        for entry in &self.peers {
            Peer::parse(entry).map_err(of("peers"))?;
        }
        for address in &self.join {
            Address::parse_url(address).map_err(of("join"))?;
        }
        if !self.peers.is_empty() && !PEER_COUNTS.contains(&self.peers.len()) {
            return Err("setting `peers` must name 1, 3 or 5 nodes; others --join them".to_owned());
        }
        if !self.name.is_empty() && !is_name(&self.name) {
            return Err(format!(
                "setting `name` must have at most {NAME_CHARS_MAX} letters, digits, `-`, `_` or `.`"
            ));
        }
        if !self.replace.is_empty() {
            Address::parse(&self.replace).map_err(of("replace"))?;
            if self.join.is_empty() {
                return Err("setting `replace` needs --join with a node that stays".to_owned());
            }
        }
        Ok(())
    }

    pub(super) fn scheduler_dir(&self) -> PathBuf {
        self.data_dir.join("scheduler")
    }
}

/// Whether a scheduler accepts the text as its name.
pub(super) fn is_name(text: &str) -> bool {
    let is_usual = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    (1..=NAME_CHARS_MAX).contains(&text.len()) && text.chars().all(is_usual)
}

/// An entry of the setting `peers`.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) address: Address,
}

impl Peer {
    pub(super) fn parse(entry: &str) -> Result<Peer, AddressError> {
        match entry.split_once('=') {
            Some((name, url)) => {
                Ok(Peer { name: name.to_owned(), address: Address::parse_url(url)? })
            }
            None => Address::parse_url(entry).map(Peer::at),
        }
    }

    /// Takes the name if a scheduler accepts it, and otherwise derives one.
    pub(crate) fn named(name: &str, address: Address) -> Peer {
        match is_name(name) {
            true => Peer { name: name.to_owned(), address },
            false => Peer::at(address),
        }
    }

    /// Long host names differ at their start, so their end is cut.
    pub(super) fn at(address: Address) -> Peer {
        let port = format!("-{}", address.port);
        let is_foreign = |letter: char| !letter.is_ascii_alphanumeric() && letter != '.';
        let mut host = address.host.trim_start_matches(is_foreign).replace(is_foreign, "-");
        host.truncate(NAME_CHARS_MAX - port.len());
        Peer { name: host + &port, address }
    }
}

impl Display for Peer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.name, self.address)
    }
}
