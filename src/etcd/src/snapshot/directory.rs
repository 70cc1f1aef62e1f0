//! The data directory of a member of etcd that has stopped, or was restored from a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::path::Path;

use proto::internalpb::EtcdData;

use super::load::EtcdFile;
use super::members::Membership;
use super::raft_snapshot::RaftSnapshot;
use super::v2_keys::{self, describe_v2_keys};
use super::wal::Log;
use super::wal::RecordedMember;
use crate::api::{AlarmKind, RaisedAlarm};

/// Where the database and the log are within a data directory.
pub const DATABASE_PATH: &str = "member/snap/db";
pub const LOG_PATH: &str = "member/wal";
/// Raft's snapshots are beside the database.
const SNAPSHOTS_PATH: &str = "member/snap";

pub struct EtcdDirectory {
    pub database: EtcdFile,
    pub data: EtcdData,
    pub member_id: u64,
    /// The members by their ids. A member that has not caught up since it was added lacks itself.
    pub members: BTreeMap<u64, RecordedMember>,
    /// Whether the member was removed from its cluster.
    pub is_removed: bool,
    /// The keys of the API of version 2, which the database lacks.
    pub v2_keys: BTreeSet<String>,
}

impl EtcdDirectory {
    /// Reads the whole database, and changes nothing.
    pub fn open(dir: &Path, log_dir: &Path) -> io::Result<EtcdDirectory> {
        let database = EtcdFile::open_unused(&dir.join(DATABASE_PATH))?;
        let snapshot =
            RaftSnapshot::read_newest(&dir.join(SNAPSHOTS_PATH)).map_err(unreadable_log)?;
        let log = Log::read(log_dir, snapshot.index).map_err(unreadable_log)?;
        let committed_index = log.committed_index.max(database.applied_index);
        let mut membership =
            Membership::replay(&snapshot, &log.changes, committed_index).map_err(unreadable_log)?;
        membership.name_founders(&log.earlier_changes);
        let Membership { members, removed } = membership;
        let member_id = log.metadata.member_id;
        // The alarms in a restored database are those of the earlier cluster.
        if log.has_run {
            check_alarms(&database.alarms, member_id).map_err(io::Error::other)?;
        }
        let data = EtcdData {
            cluster_id: log.metadata.cluster_id,
            revision: database.revision,
            applied_index: database.applied_index,
            logged_index: log.last_write,
            is_restored: !log.has_run,
            is_of_version_3_4: !database.has_term,
            ..EtcdData::default()
        };
        let is_removed = removed.contains(&member_id);
        let v2_keys = v2_keys::find(&snapshot, &log.changes, committed_index);
        Ok(EtcdDirectory { database, data, member_id, members, is_removed, v2_keys })
    }
}

/// etcd repairs a log whose last record a power cut has torn, and sets a damaged snapshot aside.
fn unreadable_log(cause: impl Display) -> io::Error {
    io::Error::other(format!(
        "Raft's log or snapshot cannot be read ({cause}): start etcd once more, and stop it with \
         SIGTERM"
    ))
}

/// Fails if etcd takes the member for corrupt. An alarm for the member 0 means that it cannot tell.
pub(crate) fn check_alarms(alarms: &[RaisedAlarm], member_id: u64) -> Result<(), String> {
    let mut corrupt = alarms.iter().filter(|alarm| alarm.kind() == AlarmKind::Corrupt);
    let whom = match corrupt.find(|alarm| [0, member_id].contains(&alarm.member_id)) {
        None => return Ok(()),
        Some(RaisedAlarm { member_id: 0, .. }) => "its cluster",
        Some(_) => "this member",
    };
    Err(format!(
        "etcd has raised the alarm CORRUPT for {whom}: while etcd runs, replace the member whose \
         `etcdctl endpoint hashkv` differs, and run `etcdctl alarm disarm`"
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
    /// Takes a file, or etcd's data directory. It changes neither.
    pub fn open(path: &Path) -> io::Result<EtcdFile> {
        if !path.is_dir() {
            return EtcdFile::open_unused(path);
        }
        if path.join("member").is_file() || !path.join(DATABASE_PATH).try_exists()? {
            let reason = format!("it is no data directory of etcd: it lacks {DATABASE_PATH}");
            return Err(io::Error::other(reason));
        }
        let EtcdDirectory { database, data, v2_keys, .. } =
            EtcdDirectory::open(path, &path.join(LOG_PATH))?;
        let (reason, lack) = match describe_v2_keys(&v2_keys) {
            _ if data.logged_index > data.applied_index => {
                (describe_lag(&data).to_owned(), "may lack the last writes")
            }
            Some(reason) => (reason, "lacks them"),
            None => return Ok(database),
        };
        let file = path.join(DATABASE_PATH);
        Err(io::Error::other(format!("{reason}. Or import {}, which {lack}", file.display())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_of_corruption_counts_unless_it_names_another_member() {
        let check = |kind: AlarmKind, member_id| {
            check_alarms(&[RaisedAlarm { member_id, kind: kind.into() }], 7)
        };
        assert!(check(AlarmKind::Corrupt, 7).unwrap_err().contains("CORRUPT for this member"));
        assert!(check(AlarmKind::Corrupt, 0).unwrap_err().contains("CORRUPT for its cluster"));
        assert_eq!(check(AlarmKind::Corrupt, 8), Ok(()));
        assert_eq!(check(AlarmKind::Nospace, 7), Ok(()));
    }
}
