//! Reads the newest state from a snapshot, or from the database of a member that has stopped.
//!
//! Opening reads the whole file, so damage shows before anything is imported. It sorts the places
//! of all versions by their keys; the values stay in the file until they are asked for.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;

use super::bolt::damaged;
use super::bolt_reader::{BoltReader, Element, read_at};
use super::buckets::{self, DELETION_MARK, REVISION_KEY_BYTES, StoredLease};
use super::save::Hashing;
use super::sorter::{Merge, Sorter};
use crate::api::{KeyValue, RaisedAlarm, Role, User};
use crate::core::{ImportedLease, StoredAccounts};

/// A database consists of whole sectors, so the length of a file shows whether it has a checksum.
const SECTOR_BYTES: u64 = 512;
const CHECKSUM_BYTES: u64 = 32;

pub struct EtcdFile<F = File> {
    file: F,
    /// Each key with a [`Version`].
    versions: Merge,
    pub(super) applied_index: u64,
    /// Version 3.4 records no term.
    pub(super) has_term: bool,
    pub(super) alarms: Vec<RaisedAlarm>,
    pub revision: i64,
    /// The number of keys at that revision.
    pub keys: u64,
    pub leases: BTreeMap<i64, ImportedLease>,
    /// The users and roles. etcd's file has no secret for tokens, so that field is empty.
    pub accounts: StoredAccounts,
    /// Without a checksum, a damaged value goes unnoticed.
    pub has_checksum: bool,
}

/// Where a version of a key is. Its encoding sorts by age.
struct Version {
    /// Counts the versions of the file.
    number: u64,
    offset: u64,
    /// The size of its `KeyValue` in the file; 0 for a deletion.
    bytes: u64,
}

impl Version {
    fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        encoded.put_u64(self.number);
        encoded.put_u64(self.offset);
        encoded.put_u64(self.bytes);
        encoded
    }

    fn decode(mut encoded: &[u8]) -> Version {
        Version { number: encoded.get_u64(), offset: encoded.get_u64(), bytes: encoded.get_u64() }
    }

    /// Returns the newest version of the next key that exists.
    fn next_newest(versions: &mut Merge) -> io::Result<Option<Version>> {
        while let Some((key, encoded)) = versions.next().transpose()? {
            let version = Version::decode(&encoded);
            let is_newest = versions.next_key() != Some(&key);
            let is_deletion = version.bytes == 0;
            if is_newest && !is_deletion {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }
}

impl EtcdFile {
    /// etcd locks its database. The shared lock also keeps it from starting during the import.
    pub(super) fn open_unused(path: &Path) -> io::Result<EtcdFile> {
        let file = File::open(path)?;
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return Err(io::Error::other("etcd is running on it: stop that, or give its address"));
        }
        EtcdFile::read(file)
    }
}

impl<F: Read + Seek> EtcdFile<F> {
    pub fn read(mut file: F) -> io::Result<EtcdFile<F>> {
        // A file of another kind must not be called a damaged snapshot.
        BoltReader::open(&mut file)?;
        let has_checksum = verify_checksum(&mut file)?;
        let mut database = BoltReader::open(&mut file)?;
        let mut sorter = Sorter::new(std::env::temp_dir());
        let mut revision = read_versions(&mut database, &mut sorter)?;
        let meta = read_bucket(&mut database, buckets::META)?;
        // A compaction may have removed the last version, if that was a deletion.
        for name in buckets::COMPACTIONS {
            revision = revision.max(number_in(&meta, name)?.cast_signed());
        }
        let alarms = read_bucket(&mut database, buckets::ALARMS)?;
        let sorted = sorter.finish();
        let mut counted = sorted.merge()?;
        let mut keys = 0;
        while Version::next_newest(&mut counted)?.is_some() {
            keys += 1;
        }
        Ok(EtcdFile {
            versions: sorted.merge()?,
            applied_index: number_in(&meta, buckets::APPLIED_INDEX)?,
            has_term: meta.contains_key(buckets::APPLIED_TERM.as_bytes()),
            alarms: alarms.into_keys().map(decode).collect::<io::Result<_>>()?,
            revision,
            keys,
            leases: read_leases(&mut database)?,
            accounts: read_accounts(&mut database)?,
            has_checksum,
            file,
        })
    }

    /// Returns the keys in their order.
    pub fn next_key(&mut self) -> io::Result<Option<KeyValue>> {
        let Some(version) = Version::next_newest(&mut self.versions)? else { return Ok(None) };
        let mut kv: KeyValue = decode(read_at(&mut self.file, version.offset, version.bytes)?)?;
        // If a key's lease is missing, etcd keeps the key for ever.
        if !self.leases.contains_key(&kv.lease) {
            kv.lease = 0;
        }
        Ok(Some(kv))
    }
}

/// Returns whether the file has a checksum.
fn verify_checksum(file: &mut (impl Read + Seek)) -> io::Result<bool> {
    let file_bytes = file.seek(SeekFrom::End(0))?;
    match file_bytes % SECTOR_BYTES {
        0 => return Ok(false),
        CHECKSUM_BYTES => {}
        _ => return Err(damaged(format!("no snapshot has {file_bytes} bytes"))),
    }
    let database_bytes = file_bytes - CHECKSUM_BYTES;
    let mut hashing = Hashing::new(io::sink());
    file.rewind()?;
    io::copy(&mut file.take(database_bytes), &mut hashing)?;
    if read_at(file, database_bytes, CHECKSUM_BYTES)? != hashing.finish() {
        return Err(damaged("its checksum does not match"));
    }
    Ok(true)
}

/// Returns the revision of the last version.
fn read_versions(
    database: &mut BoltReader<impl Read + Seek>,
    sorter: &mut Sorter,
) -> io::Result<i64> {
    let mut revision = 1;
    let mut number = 0;
    let mut add = |Element { mut key, value, value_offset }| {
        let bytes = match key.get(REVISION_KEY_BYTES..) {
            Some([]) => value.len() as u64,
            Some(DELETION_MARK) => 0,
            _ => return Err(damaged("a key has no revision")),
        };
        revision = key.get_i64();
        let kv: KeyValue = decode(value)?;
        if revision < 1 || (bytes > 0 && kv.mod_revision != revision) {
            return Err(damaged(format!("a key does not belong to its revision {revision}")));
        }
        number += 1;
        sorter.push(kv.key.to_vec(), Version { number, offset: value_offset, bytes }.encode())
    };
    if !database.walk_bucket(buckets::KEYS, &mut add)? {
        return Err(io::Error::other("it is a database of bbolt, but not that of etcd"));
    }
    Ok(revision)
}

fn read_leases(
    database: &mut BoltReader<impl Read + Seek>,
) -> io::Result<BTreeMap<i64, ImportedLease>> {
    let mut leases = BTreeMap::new();
    database.walk_bucket(buckets::LEASES, &mut |element| {
        let StoredLease { id, granted_seconds, left_seconds } = decode(element.value)?;
        let left_seconds = if left_seconds > 0 { left_seconds } else { granted_seconds };
        leases.insert(id, ImportedLease { id, granted_seconds, left_seconds });
        Ok(())
    })?;
    Ok(leases)
}

fn read_accounts(database: &mut BoltReader<impl Read + Seek>) -> io::Result<StoredAccounts> {
    let switches = read_bucket(database, buckets::AUTH)?;
    let enabled = switches.get(buckets::AUTH_ENABLED.as_bytes());
    let mut accounts = StoredAccounts {
        is_enabled: enabled.is_some_and(|value| value[..] != [0]),
        changes: number_in(&switches, buckets::AUTH_REVISION)?.saturating_sub(1),
        ..StoredAccounts::default()
    };
    for value in read_bucket(database, buckets::USERS)?.into_values() {
        let user: User = decode(value)?;
        accounts.users.insert(user.name.clone(), user);
    }
    for value in read_bucket(database, buckets::ROLES)?.into_values() {
        let role: Role = decode(value)?;
        accounts.roles.insert(role.name.clone(), role);
    }
    Ok(accounts)
}

fn read_bucket(
    database: &mut BoltReader<impl Read + Seek>,
    name: &str,
) -> io::Result<BTreeMap<Bytes, Bytes>> {
    let mut pairs = BTreeMap::new();
    database.walk_bucket(name, &mut |element| {
        pairs.insert(element.key, element.value);
        Ok(())
    })?;
    Ok(pairs)
}

/// Returns the number with which a value begins, or 0 if there is no such key.
fn number_in(bucket: &BTreeMap<Bytes, Bytes>, key: &str) -> io::Result<u64> {
    let Some(value) = bucket.get(key.as_bytes()) else { return Ok(0) };
    value.clone().try_get_u64().map_err(|_| damaged(format!("{key} is cut short")))
}

fn decode<M: Message + Default>(value: Bytes) -> io::Result<M> {
    M::decode(value).map_err(damaged)
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::snapshot::SnapshotBuilder;

    const LEASE: ImportedLease = ImportedLease { id: -5, granted_seconds: 60, left_seconds: 60 };

    fn keys(count: i64) -> Vec<KeyValue> {
        let kv = |number: i64| KeyValue {
            key: format!("{number:04}").into(),
            create_revision: 2,
            mod_revision: 2 + number * 37 % 50,
            version: 3,
            value: vec![number as u8; 20_000].into(),
            lease: LEASE.id * (number % 2),
        };
        (0..count).map(kv).collect()
    }

    fn saved(kvs: &[KeyValue]) -> Vec<u8> {
        let accounts = StoredAccounts { is_enabled: true, changes: 4, ..StoredAccounts::default() };
        let mut builder = SnapshotBuilder::new(99, &[LEASE], &accounts, std::env::temp_dir());
        builder.add(kvs.to_vec()).unwrap();
        let mut file = Vec::new();
        builder.finish().unwrap().write(&mut file, []).unwrap();
        file
    }

    #[test]
    fn a_snapshot_is_read_as_it_was_saved() {
        // Each key fills a leaf, and 120 leaves fill a branch.
        for count in [0, 1, 2, 121, 122, 241] {
            let kvs = keys(count);
            let mut file = EtcdFile::read(Cursor::new(saved(&kvs))).unwrap();
            assert_eq!((file.revision, file.keys), (99, kvs.len() as u64));
            assert_eq!((file.accounts.is_enabled, file.accounts.changes), (true, 4));
            assert_eq!(file.leases[&LEASE.id], LEASE);
            assert!(std::iter::from_fn(|| file.next_key().unwrap()).eq(kvs));
        }
    }

    #[test]
    fn the_last_version_in_a_snapshot_has_its_revision() {
        let mut file = Cursor::new(saved(&keys(3)));
        let mut database = BoltReader::open(&mut file).unwrap();
        let mut sorter = Sorter::new(std::env::temp_dir());
        assert_eq!(read_versions(&mut database, &mut sorter).unwrap(), 99);
    }

    #[test]
    fn each_kind_of_damage_is_named() {
        let whole = saved(&keys(3));
        let mut changed = whole.clone();
        changed[20_000] ^= 1;
        for (file, reason) in [
            (&changed[..], "its checksum does not match"),
            (&whole[..40_960], "it ends after 40960 bytes"),
            (&whole[..whole.len() - 1], "no snapshot has"),
            (b"", "it is no snapshot or database of etcd"),
        ] {
            let error = EtcdFile::read(Cursor::new(file)).err().unwrap().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
