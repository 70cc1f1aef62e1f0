//! Writes the state of one revision as a snapshot, from which etcd can start.
//!
//! The snapshot has no history, so its revision counts as compacted. It names no version of its
//! format either, because etcd refuses a newer one than its own. Each takes it for that of 3.5.

use std::io::{self, Write};
use std::path::PathBuf;

use bytes::Buf;
use prost::Message;
use ring::digest::{Context, SHA256};

use super::bolt::Meta;
use super::bolt_writer::BoltWriter;
use super::buckets::{self, StoredLease, revision_key};
use super::sorter::{Pair, Sorted, Sorter};
use crate::api::KeyValue;
use crate::core::{ImportedLease, StoredAccounts};

/// Collects the keys of a snapshot, in any order.
pub struct SnapshotBuilder {
    revision: i64,
    /// The revision of the newest key so far, or that of an empty store.
    newest_change: i64,
    keys: Sorter,
    other_buckets: Vec<(&'static str, Vec<Pair>)>,
}

impl SnapshotBuilder {
    /// More than 32 MiB of keys need a temporary file of their size in `dir`.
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
        SnapshotBuilder { revision, newest_change: 1, keys: Sorter::new(dir), other_buckets }
    }

    pub fn add(&mut self, kvs: &[KeyValue]) -> io::Result<()> {
        kvs.iter().try_for_each(|kv| {
            self.newest_change = self.newest_change.max(kv.mod_revision);
            self.keys.push(kv.mod_revision.to_be_bytes().into(), kv.encode_to_vec())
        })
    }

    pub fn finish(self) -> io::Result<Snapshot> {
        let content = Content {
            keys: self.keys.finish(),
            last_version: (self.newest_change < self.revision).then(|| deletion_at(self.revision)),
            other_buckets: self.other_buckets,
        };
        Ok(Snapshot { meta: content.write(&mut io::sink(), None)?, content })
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

struct Content {
    keys: Sorted,
    last_version: Option<Pair>,
    other_buckets: Vec<(&'static str, Vec<Pair>)>,
}

impl Content {
    fn write(&self, out: &mut dyn Write, meta: Option<Meta>) -> io::Result<Meta> {
        let mut writer = BoltWriter::start(out, meta)?;
        let mut last_revision = 0;
        let mut index = 0;
        let of_keys = self.keys.merge()?.map(|pair| {
            let (revision, kv) = pair?;
            let revision = (&revision[..]).get_i64();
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

    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut hashing = Hashing::new(&mut *out);
        self.content.write(&mut hashing, Some(self.meta))?;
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

    #[test]
    fn a_saved_lease_has_no_remaining_time_that_would_limit_its_renewals() {
        let (_, value) = lease_pair(&ImportedLease { id: 1, granted_seconds: 30, left_seconds: 7 });
        let saved = StoredLease::decode(&value[..]).unwrap();
        assert_eq!((saved.granted_seconds, saved.left_seconds), (30, 0));
    }
}
