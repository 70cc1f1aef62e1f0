//! Stage 4a: the records of a transaction and how they are found. TinyKV's scenarios by name.
//!
//! TinyKV tests its MvccTxn; its writing half is `txn::Modifies` here, its reading half
//! `txn::mvcc::MvccReader`.
#![expect(non_snake_case, reason = "TinyKV's names")]

use crate::project4::{Store, b};
use bytes::Bytes;
use engine::{Cf, Op};
use txn::mvcc::{MvccReader, TxnRecord};
use txn::record::{Lock, LockKind, Write, WriteKind};
use txn::{Key, Modifies, TimeStamp};

fn key() -> Key {
    Key::from_user(&[16, 240])
}

fn only(modifies: Modifies) -> Op {
    let [modify] = modifies.into_vec().try_into().unwrap();
    modify
}

fn a_lock() -> Lock {
    Lock::new(LockKind::Put, b(&[16]), 100.into(), 100_000)
}

#[test]
fn TestPutLock4A() {
    let mut modifies = Modifies::new();
    modifies.put_lock(&key(), &a_lock());
    // TinyKV stores a lock under the plain key; TiKV and Flotilla use the encoded one.
    let cf = Cf::Lock;
    let key = key().encoded().clone();
    let value = a_lock().encode();
    assert_eq!(only(modifies), Op::Put { cf, key, value });
}

#[test]
fn TestPutWrite4A() {
    let write = Write::new(WriteKind::Put, 100.into(), None);
    let mut modifies = Modifies::new();
    modifies.put_write(&key(), 110.into(), &write);
    let cf = Cf::Write;
    let key = key().at(110.into());
    let value = write.encode();
    assert_eq!(only(modifies), Op::Put { cf, key, value });
}

#[test]
fn TestPutValue4A() {
    let value = Bytes::from_static(&[1, 1, 2, 3, 5, 8, 13]);
    let mut modifies = Modifies::new();
    modifies.put_value(&key(), 453_325_345.into(), value.clone());
    let cf = Cf::Default;
    let key = key().at(453_325_345.into());
    assert_eq!(only(modifies), Op::Put { cf, key, value });
}

#[test]
fn TestGetLock4A() {
    let store = Store::new();
    let mut modifies = Modifies::new();
    modifies.put_lock(&key(), &a_lock());
    store.apply(&modifies);
    let view = store.view();
    assert_eq!(MvccReader::new(&view).lock(&key()).unwrap(), Some(a_lock()));
    assert_eq!(MvccReader::new(&view).lock(&Key::from_user(&[16])).unwrap(), None);
}

#[test]
fn TestDeleteLock4A() {
    let mut modifies = Modifies::new();
    modifies.delete_lock(&key());
    assert_eq!(only(modifies), Op::Delete { cf: Cf::Lock, key: key().encoded().clone() });
}

#[test]
fn TestDeleteValue4A() {
    let mut modifies = Modifies::new();
    modifies.delete_value(&key(), 63_454_245.into());
    let key = key().at(63_454_245.into());
    assert_eq!(only(modifies), Op::Delete { cf: Cf::Default, key });
}

/// A long value, so that the family of long values is read, too.
fn value(byte: u8) -> Bytes {
    vec![byte; 300].into()
}

fn put(store: &Store, byte: u8, start_ts: u64, commit_ts: u64) {
    let mut modifies = Modifies::new();
    modifies.put_value(&key(), start_ts.into(), value(byte));
    modifies.put_write(
        &key(),
        commit_ts.into(),
        &Write::new(WriteKind::Put, start_ts.into(), None),
    );
    store.apply(&modifies);
}

fn single_entry() -> Store {
    let store = Store::new();
    put(&store, 42, 40, 42);
    store
}

fn two_entries() -> Store {
    let store = single_entry();
    put(&store, 43, 50, 52);
    store
}

fn deleted() -> Store {
    let store = single_entry();
    store.deleted(&[16, 240], 45, 50);
    store
}

fn get(store: &Store, ts: u64) -> Option<Bytes> {
    MvccReader::new(&store.view()).value_at(&key(), ts.into()).unwrap()
}

#[test]
fn TestGetValueSimple4A() {
    assert_eq!(get(&single_entry(), 43), Some(value(42)));
}

#[test]
fn TestGetValueMissing4A() {
    let view = single_entry().view();
    assert_eq!(
        MvccReader::new(&view).value_at(&Key::from_user(&[16, 239]), 43.into()).unwrap(),
        None
    );
}

#[test]
fn TestGetValueTooEarly4A() {
    assert_eq!(get(&single_entry(), 41), None);
}

#[test]
fn TestGetValueOverwritten4A() {
    assert_eq!(get(&two_entries(), 52), Some(value(43)));
}

#[test]
fn TestGetValueNotOverwritten4A() {
    // The second transaction began at 50, but a read goes by its commit timestamp.
    assert_eq!(get(&two_entries(), 50), Some(value(42)));
}

#[test]
fn TestGetValueDeleted4A() {
    assert_eq!(get(&deleted(), 60), None);
}

#[test]
fn TestGetValueNotDeleted4A() {
    assert_eq!(get(&deleted(), 45), Some(value(42)));
}

#[test]
fn TestCurrentWrite4A() {
    let store = two_entries();
    let view = store.view();
    let mut reader = MvccReader::new(&view);
    for (start_ts, at) in [(40u64, 42u64), (50, 52)] {
        let record = reader.txn_record(&key(), start_ts.into()).unwrap();
        let TxnRecord::Committed { commit_ts, write } = record else { panic!("{record:?}") };
        assert_eq!((commit_ts, write.start_ts), (at.into(), start_ts.into()));
    }
    assert_eq!(reader.txn_record(&key(), 41.into()).unwrap(), TxnRecord::None { overlapped: None });
    store.rolled_back(&[16, 240], 60);
    let view = store.view();
    let record = MvccReader::new(&view).txn_record(&key(), 60.into()).unwrap();
    assert_eq!(record, TxnRecord::RolledBack { is_protected: true });
}

#[test]
fn TestMostRecentWrite4A() {
    let view = two_entries().view();
    let mut reader = MvccReader::new(&view);
    let (ts, write) = reader.seek_write(&key(), TimeStamp::MAX).unwrap().unwrap();
    assert_eq!((ts, write.start_ts), (52.into(), 50.into()));
    assert_eq!(reader.seek_write(&Key::from_user(&[17]), TimeStamp::MAX).unwrap(), None);
}
