//! The options of a playground.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::data_dir::CERTIFICATES;

/// Settings of a server: the names of its flags without the leading dashes, and their values.
pub type Settings = BTreeMap<String, String>;

/// What a playground consists of, and where it runs.
#[derive(Clone, Debug)]
pub struct Options {
    /// The path of `flotilla`, from which all servers are started.
    pub binary: PathBuf,
    /// The processes to start. An existing cluster keeps the servers that it has.
    pub counts: Counts,
    /// The first of consecutive ports; 0 chooses free ones. `None` prefers the default ports.
    pub first_port: Option<u16>,
    /// Where data and logs are kept.
    pub location: Location,
    /// Whether it uses mutual TLS, with certificates that it creates in its directory.
    pub tls: bool,
    /// Whether it belongs to another program. Commands then use it only if given its address.
    pub with_parent: bool,
    /// The raw keys at which regions are split before it is ready, in ascending order.
    pub split_keys: Vec<Bytes>,
    /// The size above which regions are split, in place of the default.
    pub region_max_bytes: Option<u64>,
    /// Settings for all schedulers, which override those that the playground chooses.
    pub scheduler_settings: Settings,
    /// Settings for all stores, which override those that the playground chooses.
    pub store_settings: Settings,
    /// Settings for all gateways, which override those that the playground chooses.
    pub gateway_settings: Settings,
    /// Settings for all nodes. They also get those of their three roles, which these override.
    pub node_settings: Settings,
}

/// The number of processes of each kind. A playground has either nodes or separate servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of schedulers.
    pub schedulers: usize,
    /// The number of stores.
    pub stores: usize,
    /// The number of gateways. Each node has one, and requesting any starts them all at once.
    pub gateways: usize,
}

/// The directory of a playground's data and logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// The user's default directory, or a temporary one if that cannot be created.
    Default,
    /// This directory, which is created if it is missing.
    Directory(PathBuf),
    /// A new directory that is deleted at the end.
    Temporary,
}

impl Options {
    /// The directory of the certificates. It is absolute, because other commands use it.
    pub(crate) fn certificates(&self, data_dir: &Path) -> Option<PathBuf> {
        let dir = data_dir.join(CERTIFICATES);
        self.tls.then(|| std::path::absolute(&dir).unwrap_or(dir))
    }
}
