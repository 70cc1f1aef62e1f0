//! The data directory of a member of etcd that has stopped, or was restored from a snapshot.

use std::fmt::Display;
use std::io;
use std::path::Path;

use internal::internalpb::EtcdData;

use super::load::EtcdFile;
use super::members::{self, RecordedMember};
use super::wal::Log;

/// Where the database and the log are within a data directory.
pub const DATABASE_PATH: &str = "member/snap/db";
pub const LOG_PATH: &str = "member/wal";
/// Raft's snapshots are beside the database.
const SNAPSHOTS_PATH: &str = "member/snap";

pub struct EtcdDirectory {
    pub database: EtcdFile,
    pub data: EtcdData,
    pub member_id: u64,
    /// The members that have started; none if the directory does not tell them.
    pub members: Vec<RecordedMember>,
    /// The members with a vote, also those of which the directory does not know a start.
    pub voters: Vec<RecordedMember>,
}

impl EtcdDirectory {
    /// Reads the whole database, and changes nothing.
    pub fn open(dir: &Path, log_dir: &Path) -> io::Result<EtcdDirectory> {
        let database = EtcdFile::open_unused(&dir.join(DATABASE_PATH))?;
        let log = Log::read(log_dir).map_err(unreadable_log)?;
        let data = EtcdData {
            cluster_id: log.metadata.cluster_id,
            revision: database.revision,
            applied_index: database.applied_index,
            logged_index: log.last_write,
            is_restored: !log.has_run,
            is_of_version_3_4: !database.has_term,
        };
        let mut members = Vec::new();
        let mut changes = log.member_changes;
        // After a restore only the log counts, because version 3.4 puts the members nowhere else.
        if !data.is_restored {
            members = members::parse(&database.members).unwrap_or_default();
            if !database.has_format_version {
                members::retain_known_to_raft(&mut members, &dir.join(SNAPSHOTS_PATH), log_dir)
                    .map_err(unreadable_log)?;
            }
            // The applied index of version 3.4 may be behind the removals in its database.
            changes.retain(|index, change| {
                members::may_be_unapplied(*index, change, &data)
                    && !database.has_removed(change.member_id)
            });
        }
        let unapplied = Vec::from_iter(changes.into_values());
        members::add_logged(&mut members, &unapplied);
        let voters = members::voters(&members, &unapplied);
        members.retain(|member| !member.name.is_empty());
        Ok(EtcdDirectory { database, data, member_id: log.metadata.member_id, members, voters })
    }

    /// Whether the member was removed from its cluster. A restore may have given its id to another.
    pub fn is_removed(&self) -> bool {
        let is_listed = self.members.iter().any(|member| member.id == self.member_id);
        !is_listed && self.database.has_removed(self.member_id)
    }
}

/// etcd repairs a log whose last record a power cut has torn.
fn unreadable_log(cause: impl Display) -> io::Error {
    io::Error::other(format!(
        "its write-ahead log cannot be read ({cause}): start etcd once more, and stop it with \
         SIGTERM"
    ))
}

/// Says why the database of a member may lack writes of the log.
pub(crate) fn describe_lag(data: &EtcdData) -> &'static str {
    match data.is_of_version_3_4 {
        true => {
            "etcd 3.4 records its position only with a change of keys, so its database cannot show \
             that it has the last requests: start etcd once more, put any key, and stop it"
        }
        false => {
            "its write-ahead log has writes that its database lacks: start etcd once more, and stop \
             it with SIGTERM"
        }
    }
}

impl EtcdFile {
    fn has_removed(&self, member_id: u64) -> bool {
        let id = format!("{member_id:x}");
        self.removed_members.iter().any(|removed| *removed == id)
    }

    /// Takes a file, or etcd's data directory. It changes neither.
    pub fn open(path: &Path) -> io::Result<EtcdFile> {
        if !path.is_dir() {
            return EtcdFile::open_unused(path);
        }
        if path.join("member").is_file() || !path.join(DATABASE_PATH).try_exists()? {
            let reason = format!("it is no data directory of etcd: it lacks {DATABASE_PATH}");
            return Err(io::Error::other(reason));
        }
        let EtcdDirectory { database, data, .. } = EtcdDirectory::open(path, &path.join(LOG_PATH))?;
        if data.logged_index <= data.applied_index {
            return Ok(database);
        }
        Err(io::Error::other(format!(
            "{}. Or import {}, which may lack the last writes",
            describe_lag(&data),
            path.join(DATABASE_PATH).display()
        )))
    }
}
