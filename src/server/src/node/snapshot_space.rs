//! Refuses snapshots while the disk is full, also those whose transfer has begun.

use std::io::{self, Read};
use std::sync::Arc;

use proto::ids::RegionId;
use raft::{LogIndex, Term};
use raftstore::DiskUsage;
use raftstore::snapshot::{SnapshotFileId, SnapshotFiles, SpoolWriter};

use crate::disk_space::DiskSpace;

/// Snapshot files, or one of them, that are written only while there is space.
#[derive(Debug)]
pub(super) struct SpaceChecked<T> {
    pub(super) inner: T,
    pub(super) disk_space: Arc<DiskSpace>,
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
        assert!(writer.append(b"data").is_err() && create().is_err());
    }
}
