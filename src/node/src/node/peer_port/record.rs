//! What a member remembers about its peer port, so that it needs no majority after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::node::state::write_line;

const RECORD_FILE: &str = "peer-port.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Record {
    pub(super) is_closed: bool,
    /// The addresses of the cluster's servers, and of those that it expects.
    pub(super) listed: BTreeSet<String>,
    /// A removed member calls until it learns of its removal, so its digest stays. Nobody is asked
    /// at its address, which another machine may get.
    pub(super) removed: BTreeSet<String>,
    /// The last answer from each address. It is `None` for a server that has no secret.
    pub(super) digests: BTreeMap<String, Option<String>>,
}

impl Record {
    pub(super) fn load(dir: &Path) -> Result<Option<Record>, Error> {
        let path = dir.join(RECORD_FILE);
        let loaded = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => text.and_then(|text| Ok(Some(serde_json::from_slice(&text)?))),
        };
        loaded.map_err(Error::file(&path))
    }

    pub(super) fn save(&self, dir: &Path) -> Result<(), Error> {
        write_line(dir, RECORD_FILE, &serde_json::to_string_pretty(self).map_err(Error::failed)?)
    }

    pub(super) fn admitted(&self) -> BTreeSet<String> {
        self.digests.values().flatten().cloned().collect()
    }

    pub(super) fn has_all_digests(&self) -> bool {
        self.listed.iter().all(|address| matches!(self.digests.get(address), Some(Some(_))))
    }

    /// The address of a listed server that has answered without a digest.
    pub(super) fn server_without_secret(&self) -> Option<&String> {
        self.listed.iter().find(|address| self.digests.get(*address) == Some(&None))
    }

    pub(super) fn forget_unlisted(&mut self) {
        let Record { listed, removed, digests, .. } = self;
        digests.retain(|address, _| listed.contains(address) || removed.contains(address));
    }
}
