//! The local engine of `--standalone`: one process, no replication, one region.
//!
//! Region headers are not checked: all keys are here. Sessions are rejected, as exactly-once writes
//! need the replicated session table.
//!
//! # Life of a write
//! The network thread applies the mutations to the engine under a lock (an append reads before it
//! writes) and queues the reply. The sync thread syncs the engine once for everything queued, then
//! sends the replies: acknowledged writes are durable, and many writers share a sync. A value may
//! be read before it is durable; its writer has no response yet.
//!
//! After the first failed write or sync every request fails with [`RegionError::StoreStopped`].
//!
//! Tests: `kv/tests/mod.rs`.

use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use engine::Engine;
use parking_lot::Mutex;
use proto::ids::RegionId;
use proto::metapb;
use raftstore::apply::mutate_unreplicated;
use raftstore::command::{Request, WriteResult};
use raftstore::raw_changes::ChangeNotes;
use raftstore::worker::{WorkQueue, WorkSender};
use raftstore::{ReadMiss, ReadPermit, RegionError, Reply, RequestHeader};
use txn::concurrency::Leadership;

use super::{Backend, ReadFn, RegionReader};

pub(crate) struct StandaloneBackend {
    engine: Arc<dyn Engine>,
    /// The only region; it covers all keys.
    whole_region: metapb::Region,
    /// Its lock is held during a write. `None` once the backend is being dropped.
    writer: Mutex<Option<WorkSender<Unsynced>>>,
    syncer: Option<JoinHandle<()>>,
    /// The reason of the first failed write or sync. The sync thread shares it.
    failure: Arc<Mutex<Option<String>>>,
}

/// A write that is applied but not yet durable.
struct Unsynced {
    reply: Reply<WriteResult>,
    result: WriteResult,
}

impl StandaloneBackend {
    pub(crate) fn new(engine: Arc<dyn Engine>) -> std::io::Result<StandaloneBackend> {
        let (sender, receiver) = WorkQueue::unbounded();
        let failure = Arc::new(Mutex::new(None));
        let syncer = {
            let engine = engine.clone();
            let failure = failure.clone();
            std::thread::Builder::new()
                .name("sync".to_owned())
                .spawn(move || sync_loop(&*engine, &receiver, &failure))?
        };
        let writer = Mutex::new(Some(sender));
        let whole_region = metapb::Region::default();
        Ok(StandaloneBackend { engine, whole_region, writer, syncer: Some(syncer), failure })
    }

    fn stopped_error(&self) -> Option<RegionError> {
        let reason = self.failure.lock().clone()?;
        Some(RegionError::StoreStopped { reason })
    }
}

impl Backend for StandaloneBackend {
    /// Without a log there are no cursors, so every query gets all keys.
    fn change_notes(&self) -> ChangeNotes {
        ChangeNotes::new(0)
    }

    fn read_now(&self, _header: &RequestHeader, read: ReadFn<'_>) -> Result<(), ReadMiss> {
        if let Some(error) = self.stopped_error() {
            return Err(ReadMiss::Refused(error));
        }
        read(&RegionReader::new(&*self.engine, &self.whole_region));
        Ok(())
    }

    fn request_permit(&self, _header: RequestHeader, reply: Reply<ReadPermit>) {
        // Nothing calls this: `read_now` never reports a missing lease.
        reply.fail(RegionError::StaleCommand);
    }

    fn read_with_permit(&self, _permit: &ReadPermit, _read: ReadFn<'_>) -> Result<(), RegionError> {
        Err(RegionError::StaleCommand)
    }

    fn write(&self, _header: RequestHeader, request: Request, reply: Reply<WriteResult>) {
        let Request::Mutate { mutations, session: None } = request else {
            let reason = "sessions need a replicated store".to_owned();
            return reply.send(Ok(WriteResult::Refused { reason }));
        };
        let writer = self.writer.lock();
        if let Some(error) = self.stopped_error() {
            return reply.fail(error);
        }
        match mutate_unreplicated(&*self.engine, mutations) {
            Ok(result) => {
                if let Some(unsynced) = &*writer {
                    // Fails only during shutdown; the dropped reply then reports an error.
                    let _ = unsynced.send(Unsynced { reply, result });
                }
            }
            Err(error) => {
                self.failure.lock().get_or_insert_with(|| error.to_string());
                reply.fail(RegionError::StoreStopped { reason: error.to_string() });
            }
        }
    }

    fn split(&self, _header: RequestHeader, _keys: Vec<Bytes>, reply: Reply<()>) {
        reply.fail(RegionError::Refused { reason: "a local engine has one region".to_owned() });
    }

    fn is_still_leader(&self, _lead: Leadership) -> bool {
        self.stopped_error().is_none()
    }

    fn led_region(&self, _region: RegionId) -> Option<Arc<metapb::Region>> {
        Some(Arc::new(self.whole_region.clone()))
    }

    fn engine_failed(&self, error: &engine::Error) {
        self.failure.lock().get_or_insert_with(|| error.to_string());
    }
}

impl Drop for StandaloneBackend {
    fn drop(&mut self) {
        *self.writer.lock() = None;
        if let Some(syncer) = self.syncer.take() {
            // A panic of the thread was logged when it happened.
            let _ = syncer.join();
        }
    }
}

/// Syncs the engine, or returns the reason of an earlier failure.
fn sync_unless_failed(engine: &dyn Engine, failure: &Mutex<Option<String>>) -> Result<(), String> {
    match &*failure.lock() {
        Some(reason) => Err(reason.clone()),
        None => engine.sync().map_err(|error| error.to_string()),
    }
}

/// Syncs once for all writes that are queued, and then answers them.
fn sync_loop(engine: &dyn Engine, queue: &WorkQueue<Unsynced>, failure: &Mutex<Option<String>>) {
    while let Some(first) = queue.recv() {
        let mut due = vec![first];
        due.extend(queue.try_iter());
        match sync_unless_failed(engine, failure) {
            Ok(()) => {
                for Unsynced { reply, result } in due {
                    reply.send(Ok(result));
                }
            }
            Err(reason) => {
                failure.lock().get_or_insert_with(|| reason.clone());
                for Unsynced { reply, result: _ } in due {
                    reply.fail(RegionError::StoreStopped { reason: reason.clone() });
                }
            }
        }
    }
}
