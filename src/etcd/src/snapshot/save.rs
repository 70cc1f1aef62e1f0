//! Writes the state of one revision as a snapshot, from which etcd can start.
//!
//! The snapshot has no history, so its revision counts as compacted. It names no version of its
//! format either, because etcd refuses a newer one than its own. Each takes it for that of 3.5.
//!
//! The file has the keys in the order of their revisions, and begins with its own size. So the keys
//! are sorted, and the file is laid out before it is written. Large values take part in both only
//! by their sizes, and are read while the file is written.

use std::io::{self, Write};
use std::path::PathBuf;

use bytes::{Buf, Bytes};
use prost::Message;
use ring::digest::{Context, SHA256};

use super::bolt::Meta;
use super::bolt_writer::BoltWriter;
use super::buckets::{self, StoredLease, revision_key};
use super::sorter::{Pair, Sorted, Sorter};
use crate::api::KeyValue;
use crate::core::{ImportedLease, StoredAccounts, StoredKv};

/// Collects the keys of a snapshot, in any order.
pub struct SnapshotBuilder {
    revision: i64,
    /// The revision of the newest key so far, or that of an empty store.
    newest_change: i64,
    /// The keys that have their values.
    keys: Sorter,
    /// The keys that only name their large values.
    large_keys: Sorter,
    other_buckets: Vec<(&'static str, Vec<Pair>)>,
}

impl SnapshotBuilder {
    /// More than 32 MiB of keys and small values need a temporary file of their size in `dir`.
    pub fn new(
        revision: i64,
        leases: &[ImportedLease],
        accounts: &StoredAccounts,
        dir: PathBuf,
    ) -> SnapshotBuilder {
        let compactions = buckets::COMPACTIONS.map(|name| (name.into(), revision_key(revision, 0)));
        let switches = vec![
            (buckets::AUTH_ENABLED.into(), vec![accounts.is_enabled.into()]),
            (buckets::AUTH_REVISION.into(), accounts.revision().to_be_bytes().into()),
        ];
        let mut other_buckets = vec![
            (buckets::META, compactions.into()),
            (buckets::LEASES, leases.iter().map(lease_pair).collect()),
            (buckets::AUTH, switches),
            (buckets::USERS, accounts.users.iter().map(named_pair).collect()),
            (buckets::ROLES, accounts.roles.iter().map(named_pair).collect()),
        ];
        other_buckets.extend(buckets::OF_CLUSTER.map(|name| (name, Vec::new())));
        other_buckets.iter_mut().for_each(|(_, pairs)| pairs.sort());
        let keys = Sorter::new(dir.clone());
        let large_keys = Sorter::new(dir);
        SnapshotBuilder { revision, newest_change: 1, keys, large_keys, other_buckets }
    }

    pub fn add(&mut self, kvs: impl IntoIterator<Item = impl Into<StoredKv>>) -> io::Result<()> {
        kvs.into_iter().map(Into::into).try_for_each(|kv| {
            self.newest_change = self.newest_change.max(kv.mod_revision);
            let sorter = if kv.blob.is_some() { &mut self.large_keys } else { &mut self.keys };
            sorter.push(kv.mod_revision.to_be_bytes().into(), kv.encode_to_vec())
        })
    }

    pub fn finish(self) -> io::Result<Snapshot> {
        let content = Content {
            keys: self.keys.finish(),
            large_keys: self.large_keys.finish(),
            last_version: (self.newest_change < self.revision).then(|| deletion_at(self.revision)),
            other_buckets: self.other_buckets,
        };
        let blank = |kv: StoredKv| (kv.mod_revision, vec![0; kv.loaded_len()]);
        let large = content.large_keys()?.map(|kv| kv.map(blank));
        Ok(Snapshot { meta: content.write(&mut io::sink(), None, large)?, content })
    }
}

/// `etcdutl` takes the revision of a snapshot from its last version, also for `--bump-revision`. So
/// one without a key of that revision ends with a deletion of the empty key, which nobody can have.
fn deletion_at(revision: i64) -> Pair {
    let key = [&revision_key(revision, 0), buckets::DELETION_MARK].concat();
    (key, KeyValue::default().encode_to_vec())
}

fn named_pair((name, message): (&String, &impl Message)) -> Pair {
    (name.clone().into(), message.encode_to_vec())
}

/// The remaining time is left out, as in etcd's own snapshots. With its default settings, etcd
/// would grant only that time at every later renewal, although it reports the full time.
fn lease_pair(&ImportedLease { id, granted_seconds, .. }: &ImportedLease) -> Pair {
    let lease = StoredLease { id, granted_seconds, left_seconds: 0 };
    (id.to_be_bytes().into(), lease.encode_to_vec())
}

/// A revision, and an encoded key of that revision.
type Version = (i64, Vec<u8>);

/// Merges two sequences that are ordered by revision. An error comes first.
fn merge(
    first: impl Iterator<Item = io::Result<Version>>,
    second: impl Iterator<Item = io::Result<Version>>,
) -> impl Iterator<Item = io::Result<Version>> {
    let mut first = first.peekable();
    let mut second = second.peekable();
    let revision = |version: &io::Result<Version>| version.as_ref().map_or(i64::MIN, |own| own.0);
    std::iter::from_fn(move || {
        let bound = second.peek().map_or(i64::MAX, revision);
        first.next_if(|version| revision(version) <= bound).or_else(|| second.next())
    })
}

struct Content {
    keys: Sorted,
    large_keys: Sorted,
    last_version: Option<Pair>,
    other_buckets: Vec<(&'static str, Vec<Pair>)>,
}

impl Content {
    fn large_keys(&self) -> io::Result<impl Iterator<Item = io::Result<StoredKv>> + use<>> {
        Ok(self.large_keys.merge()?.map(|pair| Ok(StoredKv::decode(Bytes::from(pair?.1))?)))
    }

    fn write(
        &self,
        out: &mut dyn Write,
        meta: Option<Meta>,
        large: impl Iterator<Item = io::Result<Version>>,
    ) -> io::Result<Meta> {
        let mut writer = BoltWriter::start(out, meta)?;
        let mut last_revision = 0;
        let mut index = 0;
        let version_of = |(revision, kv): Pair| ((&revision[..]).get_i64(), kv);
        let small = self.keys.merge()?.map(|pair| pair.map(version_of));
        let of_keys = merge(small, large).map(|version| {
            let (revision, kv) = version?;
            index = if revision == last_revision { index + 1 } else { 0 };
            last_revision = revision;
            Ok((revision_key(revision, index), kv))
        });
        let mut versions = of_keys.chain(self.last_version.clone().map(Ok));
        writer.add_bucket(buckets::KEYS, &mut versions)?;
        for (name, pairs) in &self.other_buckets {
            writer.add_bucket(name, &mut pairs.iter().cloned().map(Ok))?;
        }
        writer.finish()
    }
}

/// A snapshot that is ready to be written.
pub struct Snapshot {
    content: Content,
    meta: Meta,
}

impl Snapshot {
    /// The size of the file without its checksum.
    pub fn database_bytes(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    /// The keys whose values [`Snapshot::write`] needs, in that order. It is about the order of the
    /// values in the log.
    pub fn large_keys(&self) -> io::Result<impl Iterator<Item = io::Result<StoredKv>> + use<>> {
        self.content.large_keys()
    }

    /// `loaded` has the [large keys](Snapshot::large_keys) with their values.
    pub fn write(
        &self,
        out: &mut dyn Write,
        loaded: impl IntoIterator<Item = io::Result<KeyValue>>,
    ) -> io::Result<()> {
        let mut hashing = Hashing::new(&mut *out);
        let encode = |kv: KeyValue| (kv.mod_revision, kv.encode_to_vec());
        let large = loaded.into_iter().map(|kv| kv.map(encode));
        // Without its checksum, no client takes the file for whole.
        if self.content.write(&mut hashing, Some(self.meta), large)? != self.meta {
            return Err(io::Error::other("a value has another size than its key says"));
        }
        let checksum = hashing.finish();
        // etcd sends the checksum in a message of its own.
        out.flush()?;
        out.write_all(&checksum)?;
        out.flush()
    }
}

/// Computes the checksum of what is written.
pub(super) struct Hashing<W> {
    out: W,
    context: Context,
}

impl<W> Hashing<W> {
    pub(super) fn new(out: W) -> Hashing<W> {
        Hashing { out, context: Context::new(&SHA256) }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.context.finish().as_ref().to_vec()
    }
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.context.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::BlobId;
    use crate::snapshot::EtcdFile;

    fn kv(number: u8, value_bytes: usize) -> KeyValue {
        let mod_revision = 2 + i64::from(number % 3);
        let value = vec![number; value_bytes].into();
        KeyValue { key: vec![number].into(), mod_revision, value, ..KeyValue::default() }
    }

    /// Every second key has a large value, which has `loaded_bytes` when it is written.
    fn saved(kvs: &[KeyValue], loaded_bytes: usize) -> io::Result<Vec<u8>> {
        let stored = |kv: &KeyValue| {
            let stored = StoredKv::from(kv.clone());
            let id = BlobId::new(Default::default(), 0, &kv.value);
            if kv.key[0] % 2 == 1 { stored.with_blob(id) } else { stored }
        };
        let mut builder = SnapshotBuilder::new(4, &[], &Default::default(), std::env::temp_dir());
        builder.add(kvs.iter().map(stored))?;
        let snapshot = builder.finish()?;
        let loaded = snapshot.large_keys()?.map(|own| Ok(kv(own?.key[0], loaded_bytes)));
        let mut file = Vec::new();
        snapshot.write(&mut file, loaded)?;
        Ok(file)
    }

    #[test]
    fn large_values_are_written_among_the_others_and_must_have_their_size() {
        let kvs = Vec::from_iter((1..50).map(|number| kv(number, 5_000)));
        let mut file = EtcdFile::read(io::Cursor::new(saved(&kvs, 5_000).unwrap())).unwrap();
        assert!(std::iter::from_fn(|| file.next_key().unwrap()).eq(kvs.clone()));
        assert!(saved(&kvs, 9_000).unwrap_err().to_string().contains("another size"));
    }

    #[test]
    fn a_saved_lease_has_no_remaining_time_that_would_limit_its_renewals() {
        let (_, value) = lease_pair(&ImportedLease { id: 1, granted_seconds: 30, left_seconds: 7 });
        let saved = StoredLease::decode(&value[..]).unwrap();
        assert_eq!((saved.granted_seconds, saved.left_seconds), (30, 0));
    }
}
