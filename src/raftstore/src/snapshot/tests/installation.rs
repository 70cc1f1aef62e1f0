//! The installation of a received snapshot: its crashes, its repetition, and what it deletes.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use engine::Op;

use super::*;

/// The power fails after every engine operation of an installation, with every number of unsynced
/// batches kept. The installation is finished when the store opens.
#[test]
fn an_installation_survives_a_crash_at_every_step() {
    let spooled = MemFiles::new();
    let received = receive(&spooled, parts(&sender(5, b"new"))).expect("received");
    let mut crashes = 0;
    for step in 0.. {
        let files = spooled.crash(false);
        let (engine, install) = follower(received.clone());
        let disk = Breaking::new(engine, step);
        let outcome = crate::snapshot::install(&disk, &files, &install);
        let unsynced = disk.engine.unsynced_batches();
        for keep in 0..=unsynced {
            let after: Arc<dyn Engine> = Arc::new(disk.fork_and_crash(keep));
            let files = files.crash(false);
            finish_pending(&after, &files).expect("finished");
            check_installed(after.as_ref());
            assert_eq!(files.list().expect("list"), [], "no orphan");
            let again = finish_pending(&after, &files).expect("nothing to do");
            assert_eq!(again, []);
            crashes += 1;
        }
        if outcome.is_ok() {
            break;
        }
    }
    assert!(crashes > 5, "{crashes} crashes");
}

#[test]
fn an_installation_can_be_repeated() {
    let files = MemFiles::new();
    let received = receive(&files, parts(&sender(5, b"new"))).expect("received");
    let (engine, install) = follower(received);
    crate::snapshot::install(&engine, &files.crash(false), &install).expect("installed");
    let once = dump(&engine);
    crate::snapshot::install(&engine, &files, &install).expect("installed again");
    assert_eq!(dump(&engine), once);
}

#[test]
fn only_ranges_that_have_keys_are_deleted() {
    let files = MemFiles::new();
    let received = receive(&files, parts(&sender(5, b"new"))).expect("received");
    let (used, install) = follower(received);
    let range_deletes = |engine| {
        let disk = Breaking::new(engine, usize::MAX);
        crate::snapshot::install(&disk, &files.crash(false), &install).expect("installed");
        disk.range_deletes.into_inner()
    };
    let empty = MemEngine::new();
    let mut batch = WriteBatch::new();
    put_marker(&install, &mut batch);
    empty.write(&batch).expect("write");
    assert_eq!(range_deletes(empty), 0);
    assert!(range_deletes(used) > 0);
}

/// An engine whose power fails after some operations: the next operation and all later ones return
/// an error.
#[derive(Debug)]
struct Breaking {
    engine: MemEngine,
    left: AtomicUsize,
    range_deletes: AtomicUsize,
}

impl Breaking {
    fn new(engine: MemEngine, operations: usize) -> Breaking {
        Breaking { engine, left: operations.into(), range_deletes: 0.into() }
    }

    fn spend(&self) -> engine::Result<()> {
        let spent = self.left.try_update(SeqCst, SeqCst, |left| left.checked_sub(1));
        spent.map(|_| ()).map_err(|_| engine::Error::Poisoned("power is gone".to_owned()))
    }

    /// The disk after the crash if `keep` unsynced batches reached it. Does not change this engine.
    fn fork_and_crash(&self, keep: usize) -> MemEngine {
        self.engine.crash(keep)
    }
}

impl Engine for Breaking {
    fn write(&self, batch: &WriteBatch) -> engine::Result<()> {
        self.spend()?;
        let deletes = batch.ops().iter().filter(|op| matches!(op, Op::DeleteRange { .. }));
        self.range_deletes.fetch_add(deletes.count(), SeqCst);
        self.engine.write(batch)
    }

    fn sync(&self) -> engine::Result<()> {
        self.spend()?;
        self.engine.sync()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> engine::Result<Option<Bytes>> {
        self.engine.get(cf, key)
    }

    fn snapshot(&self) -> Arc<dyn engine::Snapshot> {
        self.engine.snapshot()
    }

    fn ingest(
        &self,
        cf: Cf,
        sorted: &mut dyn Iterator<Item = engine::Result<(Bytes, Bytes)>>,
    ) -> engine::Result<()> {
        self.spend()?;
        self.engine.ingest(cf, sorted)
    }

    fn approximate_size_bytes(&self, cf: Cf, start: &[u8], end: &[u8]) -> engine::Result<u64> {
        self.engine.approximate_size_bytes(cf, start, end)
    }

    fn counters(&self) -> engine::Counters {
        self.engine.counters()
    }
}
