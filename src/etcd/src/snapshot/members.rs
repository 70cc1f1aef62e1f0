//! The members that a data directory records.
//!
//! Since version 3.6 the database lists them. Before, it has only a copy of the list, in which a
//! restore by version 3.4 leaves the members of the earlier cluster. Raft has never heard of those,
//! so a member of such a database counts only if a snapshot of Raft or the log names it.
//!
//! After a crash, the database lacks the last changes of the list. The additions among them count,
//! and the removals do not: with too few members, a stale one could found a cluster alone.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use internal::internalpb::EtcdData;
use prost::Message;
use serde::Deserialize;

use super::wal::{Log, MemberChange, newest_files};

/// A member as etcd records it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct RecordedMember {
    pub id: u64,
    /// It is empty until the member has started.
    #[serde(default)]
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    pub is_learner: bool,
}

/// The content of a file `*.snap`. This and the next three messages nest.
#[derive(Message)]
struct SnapshotFile {
    #[prost(message, required, tag = 2)]
    snapshot: RaftSnapshot,
}

#[derive(Message)]
struct RaftSnapshot {
    #[prost(message, required, tag = 2)]
    metadata: SnapshotMetadata,
}

#[derive(Message)]
struct SnapshotMetadata {
    #[prost(message, required, tag = 1)]
    configuration: Configuration,
}

#[derive(Message)]
struct Configuration {
    #[prost(uint64, repeated, tag = 1)]
    voters: Vec<u64>,
    #[prost(uint64, repeated, tag = 2)]
    learners: Vec<u64>,
}

/// Takes records in JSON. Returns `None` if one is damaged.
pub(super) fn parse(records: &[Bytes]) -> Option<Vec<RecordedMember>> {
    records.iter().map(|json| serde_json::from_slice(json).ok()).collect()
}

/// Whether a database may lack the change in the entry `index`. A restore by version 3.4 counts the
/// additions of the founders as applied, without storing them. Only founders are added with a name.
pub(super) fn may_be_unapplied(index: u64, change: &MemberChange, data: &EtcdData) -> bool {
    let adds_founder = change.member().is_some_and(|member| !member.name.is_empty());
    index > data.applied_index || (data.is_of_version_3_4 && adds_founder)
}

impl MemberChange {
    fn member(&self) -> Option<RecordedMember> {
        serde_json::from_slice(&self.context).ok()
    }
}

/// Adds the members that only the log has.
pub(super) fn add_logged(members: &mut Vec<RecordedMember>, changes: &[MemberChange]) {
    for change in changes.iter().filter(|change| change.adds_member()) {
        if members.iter().all(|member| member.id != change.member_id) {
            members.extend(change.member());
        }
    }
}

/// The members that vote, or will once the changes are applied.
pub(super) fn voters(members: &[RecordedMember], changes: &[MemberChange]) -> Vec<RecordedMember> {
    let is_promoted = |id| changes.iter().any(|it| it.adds_voter() && it.member_id == id);
    members.iter().filter(|member| !member.is_learner || is_promoted(member.id)).cloned().collect()
}

/// Drops the members of earlier clusters. It reads only as many files as it takes to tell.
pub(super) fn retain_known_to_raft(
    members: &mut Vec<RecordedMember>,
    snapshot_dir: &Path,
    log_dir: &Path,
) -> io::Result<()> {
    let mut unknown: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
    let mut snapshots = newest_files(snapshot_dir, "snap")?;
    while !unknown.is_empty()
        && let Some(path) = snapshots.next()
    {
        let file = SnapshotFile::decode(Bytes::from(fs::read(path)?))?;
        let Configuration { voters, learners } = file.snapshot.metadata.configuration;
        unknown.retain(|id| !voters.contains(id) && !learners.contains(id));
    }
    let mut logs = newest_files(log_dir, "wal")?;
    while !unknown.is_empty()
        && let Some(path) = logs.next()
    {
        let changes = Log::read_file(&path)?.member_changes;
        unknown.retain(|id| changes.values().all(|change| change.member_id != *id));
    }
    members.retain(|member| !unknown.contains(&member.id));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_database_of_version_3_4_may_lack_a_founder_that_it_counts_as_applied() {
        for (name, is_of_version_3_4, index, may_lack) in [
            ("founder", true, 3, true),
            ("founder", false, 3, false),
            ("", true, 3, false),
            ("", false, 4, true),
        ] {
            let mut change = MemberChange::default();
            change.context = format!(r#"{{"id":1,"name":"{name}","peerURLs":[]}}"#).into();
            let data = EtcdData { applied_index: 3, is_of_version_3_4, ..EtcdData::default() };
            assert_eq!(may_be_unapplied(index, &change, &data), may_lack, "{name:?} at {index}");
        }
    }

    #[test]
    fn a_member_counts_only_if_raft_knows_it() {
        let records = (1..=3).map(|id| format!(r#"{{"id":{id},"name":"m","peerURLs":[]}}"#).into());
        let mut members = parse(&Vec::from_iter(records)).unwrap();
        let dir = tempfile::tempdir().unwrap();
        // A checksum, and a snapshot with the voter 1 and the learner 3.
        let file = [0x08, 0, 0x12, 8, 0x12, 6, 0x0a, 4, 0x08, 1, 0x10, 3];
        fs::write(dir.path().join("1-1.snap"), file).unwrap();
        retain_known_to_raft(&mut members, dir.path(), dir.path()).unwrap();
        assert_eq!(Vec::from_iter(members.iter().map(|member| member.id)), [1, 3]);
    }
}
