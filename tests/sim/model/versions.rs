//! All versions committed by transactions. They are kept when garbage collection removes them from
//! the stores, since earlier reads must have returned them.

use super::region::contains;
use super::{DataKey, Failure};
use crate::checkers::replay::{self, Change};
use bytes::Bytes;
use engine::{Cf, KeyRange};
use proto::flotillapb::{self, mutation::Op};
use proto::metapb;
use raftstore::keys::Family;
use std::collections::BTreeMap;
use std::rc::Rc;
use txn::Key;
use txn::record::{Write, WriteKind};

#[derive(Debug, Default)]
pub struct Versions {
    writes: BTreeMap<Bytes, BTreeMap<u64, Write>>,
    /// Values too long for the write record, by user key and start timestamp.
    values: BTreeMap<(Bytes, u64), Bytes>,
}

/// The versions that a region had in a range, before that was destroyed or recovered.
#[derive(Debug)]
pub struct Removal {
    range: KeyRange,
    region: Rc<metapb::Region>,
    pub versions: replay::Versions,
}

impl Removal {
    /// Whether this user key lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        let key = Key::from_user(key);
        self.range.contains(key.encoded()) && contains(&self.region, key.encoded())
    }
}

/// The write and value records in some requests: column family, engine key, value.
pub(super) fn records(requests: &[flotillapb::Request]) -> Vec<(Cf, Bytes, Bytes)> {
    let mutations = requests.iter().flat_map(|request| &request.mutations);
    let puts = mutations.filter_map(|mutation| match &mutation.op {
        Some(Op::Put(put)) => Some(put),
        _ => None,
    });
    let record = |put: &flotillapb::mutation::Put| {
        let family = u8::try_from(put.cf).ok().and_then(Family::from_number)?;
        let versioned = matches!(family, Family::Write | Family::Default);
        versioned.then(|| (family.cf(), put.key.clone(), put.value.clone()))
    };
    puts.filter_map(record).collect()
}

/// The ranges in which some requests delete all versions.
pub(super) fn deleted_ranges(requests: &[flotillapb::Request]) -> Vec<KeyRange> {
    let mutations = requests.iter().flat_map(|request| &request.mutations);
    let range = |mutation: &flotillapb::Mutation| match &mutation.op {
        Some(Op::DeleteRange(range)) if range.cf == i32::from(Family::Write.number()) => {
            let upper = (!range.end_key.is_empty()).then(|| range.end_key.clone());
            Some(KeyRange { lower: range.start_key.clone(), upper })
        }
        _ => None,
    };
    mutations.filter_map(range).collect()
}

/// Checks that the region has the value of every committed record that refers to one.
pub(super) fn check_values(
    records: &[(Cf, Bytes, Bytes)],
    data: &BTreeMap<DataKey, Bytes>,
) -> Result<(), Failure> {
    for (_, key, value) in records.iter().filter(|(cf, ..)| *cf == Cf::Write) {
        let (Ok((key, _)), Ok(write)) = (Key::split(key), Write::decode(value)) else { continue };
        let has_long_value = write.kind == WriteKind::Put && write.short_value.is_none();
        if has_long_value && !data.contains_key(&(Cf::Default, key.at(write.start_ts))) {
            let what = format!("{key:?} is committed without its value: {write:?}");
            return Err(Failure::new("I12 a committed version has its value", what));
        }
    }
    Ok(())
}

impl Versions {
    /// Removes the versions in a range, as far as it lies in the region.
    pub(super) fn delete_range(&mut self, range: KeyRange, region: Rc<metapb::Region>) -> Removal {
        let removal = Removal { range, region, versions: replay::Versions::new() };
        let removed = self.writes.extract_if(.., |key, _| removal.contains(key)).collect();
        Removal { versions: self.with_values(&removed), ..removal }
    }

    /// Whether a record is a rollback in the place of one that is no longer `stored`. A transaction
    /// may start at the commit timestamp of another, and be rolled back after that version was
    /// collected. Such a record changes no version.
    pub(super) fn is_rollback_after_gc(
        &self,
        (cf, place, value): &(Cf, Bytes, Bytes),
        stored: &BTreeMap<DataKey, Bytes>,
    ) -> bool {
        let was_written = |(key, timestamp): (Key, txn::TimeStamp)| {
            self.writes.get(&key.to_user()).is_some_and(|all| all.contains_key(&timestamp.get()))
        };
        *cf == Cf::Write
            && Write::decode(value).is_ok_and(|write| write.kind == WriteKind::Rollback)
            && Key::split(place).is_ok_and(was_written)
            && !stored.contains_key(&(Cf::Write, place.clone()))
    }

    /// Adds a record that a store applies.
    pub(super) fn add(&mut self, cf: Cf, key: &Bytes, value: Bytes) -> Result<(), Failure> {
        let fail = |what: String| Failure::new("I12 versions are immutable", what);
        let (key, timestamp) = Key::split(key).map_err(|fault| fault.to_string()).map_err(fail)?;
        let key = key.to_user();
        let timestamp = timestamp.get();
        if cf == Cf::Default {
            self.values.insert((key, timestamp), value);
            return Ok(());
        }
        let write = Write::decode(&value).map_err(|fault| fail(fault.to_string()))?;
        let history = self.writes.entry(key.clone()).or_default();
        let before = history.insert(timestamp, write.clone());
        let Some(before) = before.filter(|before| before.kind != WriteKind::Rollback) else {
            return Ok(());
        };
        if (before.kind, before.start_ts) != (write.kind, write.start_ts) {
            let what = format!("{key:?} had {before:?} at {timestamp}, and has {write:?} now");
            return Err(fail(what));
        }
        Ok(())
    }

    /// All versions in the form that the checker needs.
    pub fn for_checker(&self) -> replay::Versions {
        self.with_values(&self.writes)
    }

    fn with_values(&self, writes: &BTreeMap<Bytes, BTreeMap<u64, Write>>) -> replay::Versions {
        let mut for_checker = replay::Versions::new();
        for (key, history) in writes {
            for (commit_ts, write) in history {
                let change = match write.kind {
                    WriteKind::Rollback => continue,
                    WriteKind::Lock => Change::Lock,
                    WriteKind::Delete => Change::Delete,
                    WriteKind::Put => Change::Put(self.value(key, write)),
                };
                let version = replay::Version { start_ts: write.start_ts.get(), change };
                for_checker.entry(key.clone()).or_default().insert(*commit_ts, version);
            }
        }
        for_checker
    }

    fn value(&self, key: &Bytes, write: &Write) -> Bytes {
        let long = || self.values.get(&(key.clone(), write.start_ts.get())).cloned();
        write.short_value.clone().or_else(long).unwrap_or_else(|| Bytes::from_static(b"(lost)"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use txn::TimeStamp;

    #[test]
    fn only_a_rollback_may_take_the_place_of_a_collected_version() {
        let mut versions = Versions::default();
        let empty = BTreeMap::new();
        let key = Key::from_user(b"x").at(TimeStamp::new(9));
        let put = Write::new(WriteKind::Put, 5.into(), None).encode();
        let rollback = (Cf::Write, key.clone(), Write::rollback(9.into(), true).encode());
        assert!(!versions.is_rollback_after_gc(&rollback, &empty));
        versions.add(Cf::Write, &key, put.clone()).unwrap();
        let stored = BTreeMap::from([((Cf::Write, key.clone()), put.clone())]);
        assert!(!versions.is_rollback_after_gc(&rollback, &stored));
        assert!(versions.is_rollback_after_gc(&rollback, &empty));
        assert!(!versions.is_rollback_after_gc(&(Cf::Write, key, put), &empty));
    }

    #[test]
    fn a_changed_version_is_detected() {
        let mut versions = Versions::default();
        let key = Key::from_user(b"x").at(TimeStamp::new(9));
        let put = |start_ts: u64| {
            let value = Some(Bytes::from_static(b"v"));
            Write::new(WriteKind::Put, start_ts.into(), value).encode()
        };
        let rollback = Write::rollback(9.into(), true).encode();
        assert!(versions.add(Cf::Write, &key, rollback.clone()).is_ok());
        assert!(versions.add(Cf::Write, &key, put(5)).is_ok(), "a commit may replace a rollback");
        assert!(versions.add(Cf::Write, &key, put(5)).is_ok(), "the same record again");
        assert_eq!(versions.for_checker()[&Bytes::from_static(b"x")].len(), 1);
        assert_fails(versions.add(Cf::Write, &key, put(6)), "I12 versions are immutable");
        assert_fails(versions.add(Cf::Write, &key, rollback), "I12 versions are immutable");
    }
}
