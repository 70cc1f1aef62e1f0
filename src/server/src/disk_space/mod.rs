//! Which requests are refused when the disk is nearly full: those that add data.
//!
//! Everything else goes on: reads, deletions, and the commands that finish transactions and remove
//! their locks. They need little space, and deletions free some. Writes that add a little in
//! order to delete much are served from a bounded `reserve`.
//!
//! The disk of the leader counts, and those of its followers if the region has no majority without
//! them. One full disk of three must not stop the writes of a whole cluster.
//!
//! The less of its reserve is free, the more a store refuses:
//!
//! - Below 3/4, it refuses new data, and gives up leaderships where others have space.
//! - Below 1/2, it takes no snapshots, and entries only where the majority needs it.
//! - Below 1/4, it refuses transactions that mostly delete, and writes with `AllowedOnAlmostFull`.
//! - Below 1/8, it takes no entries for peers that are behind, and refuses writes with
//!   `AllowedOnAlreadyFull`.

mod balance;
mod budget;
mod reserve;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use proto::ids::{RegionId, StoreId};
use proto::kvrpcpb::DiskFullOpt;
use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raft::{LogIndex, Term};
use raftstore::membership::is_voter;
use raftstore::snapshot::{ReceivedSnapshot, SnapshotFileId, SnapshotFiles, SpoolWriter};
use raftstore::worker::Router;
use raftstore::{DiskUsage, LocalReader, StoreMsg};
use transport::MessageHandler;

pub(crate) use self::balance::MEASURED_BYTES_MAX;
pub(crate) use self::budget::FreeSpace;
use self::budget::Shortage;
pub(crate) use self::reserve::{Reserve, SpaceCheck};

/// Whether the disk has room for more data. `process::disk_reserve` keeps it up to date.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    usage: RwLock<DiskUsage>,
    /// A copy of what `usage` means for writes, which read it without a lock.
    is_low: AtomicBool,
    /// A standalone store never sets this.
    store: OnceLock<(Router, LocalReader)>,
    /// For each other store, whether its last message said that its disk is nearly full.
    others: RwLock<BTreeMap<u64, bool>>,
    pub(crate) reserve: Arc<Reserve>,
}

impl DiskSpace {
    /// The store is told of all changes from now on.
    pub(crate) fn connect(&self, router: Router, reader: LocalReader) {
        assert!(self.store.set((router, reader)).is_ok(), "`connect` is called once");
    }

    pub(crate) fn set_usage(&self, usage: DiskUsage) {
        *self.usage.write() = usage;
        self.is_low.store(usage >= DiskUsage::Low, Ordering::Relaxed);
        if let Some((router, _)) = self.store.get() {
            // Fails only if the store has stopped.
            let _ = router.send(StoreMsg::DiskUsage(usage));
        }
    }

    pub(crate) fn usage(&self) -> DiskUsage {
        *self.usage.read()
    }

    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    fn set_other_low(&self, store: u64, is_low: bool) {
        if self.others.read().get(&store) != Some(&is_low) {
            self.others.write().insert(store, is_low);
        }
        if is_low {
            self.reserve.budget.lock().note_alive(store.into());
        }
    }

    /// Whether the disk of this store or of another is nearly full.
    pub(crate) fn is_any_low(&self) -> bool {
        self.is_low() || self.others.read().values().any(|is_low| *is_low)
    }

    /// The other stores whose disks are nearly full.
    pub(crate) fn low_stores(&self) -> Vec<StoreId> {
        let others = self.others.read();
        others.iter().filter(|(_, is_low)| **is_low).map(|(store, _)| (*store).into()).collect()
    }

    /// The check for a request to a region that the store `own` leads; `None` if it has space.
    pub(crate) fn check(
        &self,
        own: StoreId,
        region: &metapb::Region,
        option: DiskFullOpt,
    ) -> Option<SpaceCheck> {
        let is_own_low = self.is_low();
        let mut low_followers = self.low_stores();
        low_followers.retain(|store| region.peers.iter().any(|peer| peer.store_id == store.get()));
        let store = if is_own_low { own } else { self.full_follower(region, &low_followers)? };
        let store_count = 1 + self.others.read().len() as u64;
        let shortage = Shortage { store, is_own_low, low_followers, store_count };
        Some(SpaceCheck { reserve: self.reserve.clone(), shortage, option })
    }

    /// One of the other stores without space, if `region` has no majority without them.
    fn full_follower(&self, region: &metapb::Region, low: &[StoreId]) -> Option<StoreId> {
        let voters = || region.peers.iter().filter(|peer| is_voter(peer));
        let full = || voters().filter(|peer| low.contains(&peer.store_id.into()));
        let is_needed = 2 * full().count() >= voters().count();
        if is_needed {
            return full().next().map(|peer| peer.store_id.into());
        }
        // The leader knows whether a voter with space is down.
        let (_, reader) = self.store.get()?;
        reader.full_follower(region.id.into()).filter(|store| low.contains(store))
    }
}

/// Describes the state of the disk for operators; `None` if it has space.
pub(crate) fn disk_problem(usage: DiskUsage) -> Option<String> {
    let effect = match usage {
        DiskUsage::Normal => return None,
        DiskUsage::Low => "the disk is nearly full: the store refuses new data of clients",
        DiskUsage::Full | DiskUsage::Exhausted => "the disk is full: the store's peers fall behind",
    };
    Some(format!("{effect}; free or add space, or add a store"))
}

/// Reads from the Raft messages of other stores whether their disks are nearly full.
pub(crate) struct DiskReports<T> {
    pub(crate) inner: T,
    pub(crate) disk_space: Arc<DiskSpace>,
}

impl<T: MessageHandler> MessageHandler for DiskReports<T> {
    fn on_messages(&self, messages: Vec<RaftMessage>) -> bool {
        // All messages of a batch are from one store.
        if let Some(RaftMessage { from_peer: Some(from), disk_low, .. }) = messages.last() {
            self.disk_space.set_other_low(from.store_id, *disk_low);
        }
        self.inner.on_messages(messages)
    }

    fn on_snapshot(&self, message: RaftMessage, file: ReceivedSnapshot) -> bool {
        self.inner.on_snapshot(message, file)
    }
}

/// Snapshot files, or one of them, that are written only while there is space. So a full disk also
/// refuses the snapshots whose transfer has begun.
#[derive(Debug)]
pub(crate) struct SpaceChecked<T> {
    pub(crate) inner: T,
    pub(crate) disk_space: Arc<DiskSpace>,
}

impl<T> SpaceChecked<T> {
    fn check(&self) -> io::Result<()> {
        if self.disk_space.usage() >= DiskUsage::Full {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is full"));
        }
        Ok(())
    }
}

impl SnapshotFiles for SpaceChecked<Arc<dyn SnapshotFiles>> {
    fn create(
        &self,
        region: RegionId,
        term: Term,
        index: LogIndex,
    ) -> io::Result<(SnapshotFileId, Box<dyn SpoolWriter>)> {
        self.check()?;
        let (id, inner) = self.inner.create(region, term, index)?;
        Ok((id, Box::new(SpaceChecked { inner, disk_space: self.disk_space.clone() })))
    }

    fn open(&self, id: SnapshotFileId) -> io::Result<Box<dyn Read + Send>> {
        self.inner.open(id)
    }

    fn remove(&self, id: SnapshotFileId) -> io::Result<()> {
        self.inner.remove(id)
    }

    fn list(&self) -> io::Result<Vec<SnapshotFileId>> {
        self.inner.list()
    }
}

impl SpoolWriter for SpaceChecked<Box<dyn SpoolWriter>> {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.check()?;
        self.inner.append(bytes)
    }

    fn finish(self: Box<Self>) -> io::Result<()> {
        self.inner.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_ends_a_transfer_and_begins_none() {
        let inner: Arc<dyn SnapshotFiles> = Arc::new(raftstore::MemFiles::new());
        let files = SpaceChecked { inner, disk_space: Arc::default() };
        let create = || files.create(2.into(), Term(6), LogIndex(7));
        files.disk_space.set_usage(DiskUsage::Low);
        let (_, mut writer) = create().expect("there is space");
        writer.append(b"data").expect("there is space");
        files.disk_space.set_usage(DiskUsage::Full);
        assert_eq!(writer.append(b"data").unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(create().err().map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
    }
}
