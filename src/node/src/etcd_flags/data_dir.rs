//! Finds what etcd has left in the data directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use etcd::snapshot::{EtcdDirectory, LOG_PATH, RecordedMember, describe_v2_keys};
use proto::internalpb::EtcdData;
use security::Address;

use super::StandIn;
use super::addresses::Origin;
use super::sources::Flags;
use crate::error::Error;
use crate::node::{self, member_dir};
use crate::systemd::LongStep;

/// With these values of `--v2-deprecation`, etcd too goes on without the keys of its v2 API.
const WITHOUT_V2_KEYS: [&str; 3] = ["write-only-drop-data", "write-only-skip-check", "gone"];

/// A directory that etcd has used or restored, and whose keys a cluster can take.
pub(super) struct EtcdDataDir {
    pub(super) data: EtcdData,
    requires_login: bool,
    member_id: u64,
    members: BTreeMap<u64, RecordedMember>,
}

impl EtcdDataDir {
    /// Reads all of etcd's data, if the directory has any.
    pub(super) fn read(flags: &Flags, dir: &Path) -> Result<Option<EtcdDataDir>, String> {
        let log_dir = flags.text("wal-dir")?.map_or_else(|| dir.join(LOG_PATH), PathBuf::from);
        if !member_dir::has_etcd_data(dir) {
            return check_no_log(flags, dir, &log_dir).map(|()| None);
        }
        let refused = |error: std::io::Error| {
            let reason = format!("etcd's data in {} cannot be adopted: {error}", dir.display());
            flags.error("data-dir", reason)
        };
        let _reading = LongStep::begin("reading the data of etcd");
        let directory = EtcdDirectory::open(dir, &log_dir).map_err(refused)?;
        if directory.is_removed && !flags.is_on("force-new-cluster")? {
            let reason = "the member was removed: empty the directory before you add it again";
            return Err(refused(std::io::Error::other(reason)));
        }
        if let Some(reason) = describe_v2_keys(&directory.v2_keys)
            && !flags.text("v2-deprecation")?.is_some_and(|stage| WITHOUT_V2_KEYS.contains(&stage))
        {
            let reason = format!(
                "{reason}. Or leave them behind with --v2-deprecation={}",
                WITHOUT_V2_KEYS[0]
            );
            return Err(refused(std::io::Error::other(reason)));
        }
        let EtcdDirectory { database, mut data, member_id, members, .. } = directory;
        let requires_login = database.accounts.is_enabled;
        data.keys_hash = etcd::admin::check_adoptable(database).map_err(refused)?;
        Ok(Some(EtcdDataDir { data, requires_login, member_id, members }))
    }

    /// etcd ignores `--initial-cluster` once it has data. A lone member may have moved.
    pub(super) fn origin(&self) -> Result<Origin, String> {
        if !self.members.contains_key(&self.member_id) {
            return Ok(Origin::Unrecorded);
        }
        if self.members.len() == 1 {
            return Ok(Origin::Alone);
        }
        let mut entries = Vec::new();
        for (id, member) in &self.members {
            let name = self.unique_name(*id)?;
            entries.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
        }
        Ok(Origin::Recorded { entries, own_name: self.unique_name(self.member_id)? })
    }

    /// All members must derive the same names, so their flags do not count. etcd allows equal ones.
    fn unique_name(&self, id: u64) -> Result<String, String> {
        let RecordedMember { name, peer_urls, .. } = &self.members[&id];
        if name.is_empty() {
            return Err(format!(
                "etcd's data cannot be adopted: they do not show that the member at {} has \
                 started, which may have newer data. On all members, start etcd once more, and \
                 stop it with SIGTERM. If that member has never run, remove it in etcd, or use \
                 --force-new-cluster",
                peer_urls.join(", ")
            ));
        }
        let is_shared = self.members.values().filter(|other| other.name == *name).count() > 1;
        Ok(if is_shared { format!("{name}-{id:x}") } else { name.clone() })
    }

    /// The addresses of the members that had no vote.
    pub(super) fn learners(&self) -> Vec<String> {
        self.members.values().filter(|member| member.is_learner).flat_map(addresses_of).collect()
    }
}

impl StandIn {
    /// Gives the node its peer secret, and closes its port from the start if etcd had passwords.
    pub fn restrict_peer_port(&self, options: &mut node::Options) -> Result<(), Error> {
        options.etcd_requires_login = self.etcd_dir.as_ref().is_some_and(|it| it.requires_login);
        node::peer_port::give_secret(options)
    }
}

fn addresses_of(member: &RecordedMember) -> impl Iterator<Item = String> {
    let addresses = member.peer_urls.iter().flat_map(|url| Address::parse_url(url));
    addresses.map(|address| address.connectable().to_string())
}

/// A log without its database means that a volume is missing. After an adoption it is left over.
fn check_no_log(flags: &Flags, dir: &Path, log_dir: &Path) -> Result<(), String> {
    let mut files = std::fs::read_dir(log_dir).into_iter().flatten().flatten();
    let has_log = files.any(|file| file.path().extension().is_some_and(|it| it == "wal"));
    if !has_log || member_dir::is_used_by_node(dir) {
        return Ok(());
    }
    let reason = format!(
        "{} holds a log of etcd, but {} lacks its database: restore that, or move the log away",
        log_dir.display(),
        dir.display()
    );
    Err(flags.error("data-dir", reason))
}

/// Returns the data directory of the member `name`.
pub(super) fn find(flags: &Flags, name: &str) -> Result<PathBuf, String> {
    Ok(flags.text("data-dir")?.map_or_else(|| format!("{name}.etcd").into(), PathBuf::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The origin of the first of these members.
    fn origin_among(names: &[&str]) -> Result<Origin, String> {
        let member = |(id, name): (u64, &&str)| {
            let peer_urls = vec![format!("u{id}")];
            (id, RecordedMember { name: (*name).to_owned(), peer_urls, is_learner: false })
        };
        let members = (1..).zip(names).map(member).collect();
        EtcdDataDir { data: EtcdData::default(), requires_login: false, member_id: 1, members }
            .origin()
    }

    #[test]
    fn no_member_is_left_out_because_of_its_name() {
        let Ok(Origin::Recorded { entries, own_name }) = origin_among(&["a", "a", "b"]) else {
            panic!("etcd has recorded the members");
        };
        assert_eq!(entries, ["a-1=u1", "a-2=u2", "b=u3"]);
        assert_eq!(own_name, "a-1");
        let error = origin_among(&["a", ""]).err().unwrap();
        assert!(error.contains("the member at u2 has started"), "{error}");
    }
}
