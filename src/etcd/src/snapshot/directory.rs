//! The data directory of a member of etcd that has stopped, or was restored from a snapshot.

use std::io;
use std::path::Path;

use bytes::Bytes;
use internal::internalpb::EtcdData;
use serde::Deserialize;

use super::load::EtcdFile;
use super::wal::Log;

/// Where the database and the log are within a data directory.
pub const DATABASE_PATH: &str = "member/snap/db";
pub const LOG_PATH: &str = "member/wal";

/// A member as etcd records it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct RecordedMember {
    pub id: u64,
    /// It is empty until the member has started.
    #[serde(default)]
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
}

pub struct EtcdDirectory {
    pub database: EtcdFile,
    pub data: EtcdData,
    pub member_id: u64,
    /// The members that have started, unless the directory does not tell them reliably.
    pub members: Option<Vec<RecordedMember>>,
}

impl EtcdDirectory {
    /// Reads the whole database, and changes nothing.
    pub fn open(dir: &Path, log_dir: &Path) -> io::Result<EtcdDirectory> {
        let database = EtcdFile::open_unused(&dir.join(DATABASE_PATH))?;
        let log = Log::read(log_dir).map_err(|error| {
            io::Error::other(format!("its write-ahead log cannot be read ({error})"))
        })?;
        let data = EtcdData {
            cluster_id: log.metadata.cluster_id,
            revision: database.revision,
            applied_index: database.applied_index,
            logged_index: log.last_write,
            is_restored: !log.has_run,
            is_of_version_3_4: !database.has_term,
        };
        // A restore by version 3.4 leaves the members of the earlier cluster in the database.
        let members = if data.is_restored {
            started_members(&log.added_members)
        } else if data.is_of_version_3_4 {
            None
        } else {
            started_members(&database.members)
        };
        Ok(EtcdDirectory { database, data, member_id: log.metadata.member_id, members })
    }
}

fn started_members(records: &[Bytes]) -> Option<Vec<RecordedMember>> {
    let parsed = records.iter().map(|json| serde_json::from_slice(json).ok());
    let mut members: Vec<RecordedMember> = parsed.collect::<Option<_>>()?;
    members.retain(|member| !member.name.is_empty());
    Some(members).filter(|members| !members.is_empty())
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
