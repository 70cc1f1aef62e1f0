//! The reader of etcd's database. An input is a list of changes to a valid file without a checksum,
//! because no fuzzer would find the checksums of its first pages.

use std::io::Cursor;
use std::sync::LazyLock;

use bytes::Buf;
use etcd::api::{KeyValue, Role, User};
use etcd::core::{ImportedLease, StoredAccounts};
use etcd::snapshot::{EtcdFile, SnapshotBuilder};

use crate::random::Random;

const PAGE_BYTES: usize = 4096;
/// A change has the number of a page, two bytes for the place in it, and the new byte.
const CHANGE_BYTES: usize = 4;

/// It has a branch, leaves of one and of several pages, a lease, a user and a role.
static DATABASE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let lease = ImportedLease { id: 1, granted_seconds: 60, left_seconds: 7 };
    let mut accounts = StoredAccounts { is_enabled: true, ..StoredAccounts::default() };
    accounts.users.insert("root".into(), User { name: "root".into(), ..User::default() });
    accounts.roles.insert("root".into(), Role { name: "root".into(), ..Role::default() });
    let kv = |number: u8| KeyValue {
        key: vec![b'a' + number].into(),
        create_revision: 2,
        mod_revision: 20 - i64::from(number),
        version: 1,
        value: vec![number; if number == 5 { 20_000 } else { 3 }].into(),
        lease: i64::from(number % 2),
    };
    let mut builder = SnapshotBuilder::new(30, &[lease], &accounts, std::env::temp_dir());
    builder.add((0..10).map(kv)).expect("the keys stay in memory");
    let snapshot = builder.finish().expect("the keys stay in memory");
    let mut file = Vec::new();
    snapshot.write(&mut file, []).expect("a vector takes all bytes");
    file.truncate(snapshot.database_bytes() as usize);
    file
});

pub(super) fn check(input: &[u8]) -> bool {
    let mut database = DATABASE.clone();
    for change in input.as_chunks::<CHANGE_BYTES>().0 {
        let mut change = change.as_slice();
        let page_start = usize::from(change.get_u8()) * PAGE_BYTES;
        let place = (page_start + usize::from(change.get_u16())) % database.len();
        database[place] = change.get_u8();
    }
    let Ok(mut file) = EtcdFile::read(Cursor::new(database)) else { return false };
    let next_key = || file.next_key().expect("damage shows when the file is opened");
    let kvs: Vec<KeyValue> = std::iter::from_fn(next_key).collect();
    assert_eq!(kvs.len() as u64, file.keys);
    assert!(kvs.is_sorted_by(|earlier, later| earlier.key < later.key));
    for kv in kvs {
        assert!(kv.mod_revision <= file.revision, "{kv:?} is from the future");
        assert!(kv.lease == 0 || file.leases.contains_key(&kv.lease), "{kv:?} lacks its lease");
    }
    true
}

/// Most of the structure of a page is at its start.
pub(super) fn generate(random: &mut Random) -> Vec<u8> {
    let end = random.pick(&[32, 128, 512]);
    let [high, low] = (random.below(end) as u16).to_be_bytes();
    vec![random.below(256) as u8, high, low, random.odd_number() as u8]
}
