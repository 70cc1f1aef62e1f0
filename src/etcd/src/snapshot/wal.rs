//! Reads what etcd's write-ahead log says about its member.
//!
//! etcd commits its database only now and then, and at a clean stop. After a crash, writes that it
//! has acknowledged may be only in this log.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

/// A record has a header of 8 bytes with its length in the low 56 bits, and is padded to a multiple
/// of 8 bytes.
const LENGTH_MASK: u64 = (1 << 56) - 1;
const ALIGNMENT: u64 = 8;
const METADATA_RECORD: i64 = 1;
const ENTRY_RECORD: i64 = 2;
const NORMAL_ENTRY: i32 = 0;
const MEMBER_ENTRY: i32 = 1;
const ADD_VOTER: i32 = 0;
const ADD_LEARNER: i32 = 3;

/// A request with one of these fields of etcd's `InternalRaftRequest` changes no key, lease or
/// account. They are the old API, reads, compactions, alarms, checkpoints of leases, logins, and
/// the attributes of the cluster.
const FIELDS_WITHOUT_WRITE: [u32; 14] =
    [2, 3, 7, 10, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302];

#[derive(Message)]
struct Record {
    #[prost(int64, tag = 1)]
    kind: i64,
    #[prost(bytes = "bytes", tag = 3)]
    data: Bytes,
}

#[derive(Message)]
pub(super) struct Metadata {
    #[prost(uint64, tag = 1)]
    pub(super) member_id: u64,
    #[prost(uint64, tag = 2)]
    pub(super) cluster_id: u64,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = 1)]
    kind: i32,
    #[prost(uint64, tag = 3)]
    index: u64,
    #[prost(bytes = "bytes", tag = 4)]
    data: Bytes,
}

#[derive(Message)]
pub(super) struct MemberChange {
    #[prost(int32, tag = 2)]
    kind: i32,
    #[prost(uint64, tag = 3)]
    pub(super) member_id: u64,
    /// The member in JSON, if one is added.
    #[prost(bytes = "bytes", tag = 4)]
    pub(super) context: Bytes,
}

impl MemberChange {
    pub(super) fn adds_member(&self) -> bool {
        self.kind == ADD_VOTER || self.kind == ADD_LEARNER
    }

    /// The promotion of a learner adds a voter too.
    pub(super) fn adds_voter(&self) -> bool {
        self.kind == ADD_VOTER
    }
}

/// What the newest files of a log contain, back to the last write.
#[derive(Default)]
pub(super) struct Log {
    pub(super) metadata: Metadata,
    /// The index of the last entry that may change data, or 0.
    pub(super) last_write: u64,
    /// Whether the log has a normal entry, which every elected leader appends. False for a
    /// directory that `etcdutl snapshot restore` has made and in which no leader was elected yet.
    pub(super) has_run: bool,
    /// By the index of their entries. A later leader may have written an index again.
    pub(super) member_changes: BTreeMap<u64, MemberChange>,
}

impl Log {
    pub(super) fn read(dir: &Path) -> io::Result<Log> {
        let mut paths = newest_files(dir, "wal")?;
        let mut log = Log::default();
        while log.last_write == 0
            && let Some(path) = paths.next()
        {
            log.add_file(&path)?;
        }
        Ok(log)
    }

    pub(super) fn read_file(path: &Path) -> io::Result<Log> {
        let mut log = Log::default();
        log.add_file(path)?;
        Ok(log)
    }

    fn add_file(&mut self, path: &Path) -> io::Result<()> {
        let mut file = BufReader::new(File::open(path)?);
        while let Some(record) = read_record(&mut file)? {
            self.add(record)?;
        }
        Ok(())
    }

    fn add(&mut self, record: Record) -> io::Result<()> {
        if record.kind == METADATA_RECORD {
            self.metadata = Metadata::decode(record.data)?;
        } else if record.kind == ENTRY_RECORD {
            let entry = Entry::decode(record.data)?;
            if entry.kind == MEMBER_ENTRY {
                self.member_changes.insert(entry.index, MemberChange::decode(entry.data)?);
            } else if entry.kind == NORMAL_ENTRY {
                self.has_run = true;
                if may_write(entry.data)? {
                    self.last_write = entry.index;
                }
            }
        }
        Ok(())
    }
}

/// The files with an extension, the newest first. etcd's names sort by age.
pub(super) fn newest_files(
    dir: &Path,
    extension: &str,
) -> io::Result<impl Iterator<Item = PathBuf> + use<>> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|own| own == extension));
    paths.sort();
    Ok(paths.into_iter().rev())
}

fn may_write(mut request: Bytes) -> io::Result<bool> {
    // A new leader appends an empty entry.
    if request.is_empty() {
        return Ok(false);
    }
    while !request.is_empty() {
        let (field, wire_type) = decode_key(&mut request)?;
        if FIELDS_WITHOUT_WRITE.contains(&field) {
            return Ok(false);
        }
        skip_field(wire_type, field, &mut request, DecodeContext::default())?;
    }
    Ok(true)
}

fn read_record(file: &mut impl Read) -> io::Result<Option<Record>> {
    let mut header = [0; 8];
    match file.read_exact(&mut header) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        outcome => outcome?,
    }
    let length = u64::from_le_bytes(header) & LENGTH_MASK;
    // The unused rest of a file has zeros.
    if length == 0 {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    file.take(length.next_multiple_of(ALIGNMENT)).read_to_end(&mut bytes)?;
    bytes.truncate(length as usize);
    Ok(Some(Record::decode(Bytes::from(bytes))?))
}

#[cfg(test)]
mod tests {
    use prost::encoding::bytes;

    use super::*;

    fn request_with(field: u32) -> Bytes {
        const HEADER: u32 = 100;
        let mut request = Vec::new();
        bytes::encode(HEADER, &Bytes::new(), &mut request);
        bytes::encode(field, &Bytes::new(), &mut request);
        request.into()
    }

    #[test]
    fn deleting_an_account_is_a_write_and_reading_one_is_not() {
        for (name, field, is_write) in [
            ("auth_user_delete", 1101, true),
            ("auth_user_get", 1102, false),
            ("auth_role_delete", 1201, true),
            ("auth_role_get", 1202, false),
        ] {
            assert_eq!(may_write(request_with(field)).unwrap(), is_write, "{name}");
        }
    }
}
