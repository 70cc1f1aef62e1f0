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

use bytes::{Bytes, BytesMut};
use crossbeam_channel::{Receiver, Sender, unbounded};
use engine::{Cf, Engine, Op, WriteBatch};
use parking_lot::Mutex;
use proto::ids::RegionId;
use proto::{limits, metapb};
use raftstore::command::{Mutation, Request, WriteResult};
use raftstore::keys::{self, Family, RawCf};
use raftstore::raw_value::{self, RawValue, UnixMs};
use raftstore::{ReadMiss, ReadPermit, RegionError, Reply, RequestHeader};
use txn::concurrency::Leadership;

use super::{Backend, ReadFn, RegionReader};

pub struct StandaloneBackend {
    engine: Arc<dyn Engine>,
    /// The only region; it covers all keys.
    whole_region: metapb::Region,
    writer: Mutex<Writer>,
    syncer: Option<JoinHandle<()>>,
    /// Set after a failed write or sync; shared with the sync thread.
    failure: Arc<Mutex<Option<String>>>,
}

struct Writer {
    /// `None` once the backend is being dropped.
    unsynced: Option<Sender<Unsynced>>,
}

/// A write that is applied but not yet durable.
struct Unsynced {
    reply: Reply<WriteResult>,
    result: WriteResult,
}

impl StandaloneBackend {
    pub fn new(engine: Arc<dyn Engine>) -> std::io::Result<StandaloneBackend> {
        let (sender, receiver) = unbounded();
        let failure = Arc::new(Mutex::new(None));
        let syncer = {
            let (engine, failure) = (engine.clone(), failure.clone());
            std::thread::Builder::new()
                .name("sync".to_owned())
                .spawn(move || sync_loop(&*engine, &receiver, &failure))?
        };
        let writer = Mutex::new(Writer { unsynced: Some(sender) });
        let whole_region = metapb::Region::default();
        Ok(StandaloneBackend { engine, whole_region, writer, syncer: Some(syncer), failure })
    }

    fn stopped_error(&self) -> Option<RegionError> {
        let reason = self.failure.lock().clone()?;
        Some(RegionError::StoreStopped { reason })
    }

    fn apply(&self, mutations: &[Mutation]) -> engine::Result<WriteResult> {
        let mut batch = WriteBatch::default();
        let mut result = WriteResult::Applied;
        for mutation in mutations {
            match mutation {
                Mutation::Put { cf: Family::Raw(cf), key, value } => {
                    put(&mut batch, *cf, key, value.clone(), None);
                }
                Mutation::PutExpiring { cf, key, value, expires_at } => {
                    put(&mut batch, *cf, key, value.clone(), Some(*expires_at));
                }
                Mutation::Put { cf, key, value } => {
                    batch.put(cf.cf(), cf.engine_key(key), value.clone());
                }
                Mutation::Delete { cf, key } => batch.delete(cf.cf(), cf.engine_key(key)),
                Mutation::DeleteRange { cf, start, end } => {
                    let (start, end) = cf.bounds(start, end);
                    batch.delete_range(cf.cf(), start, end);
                }
                // Nothing is garbage-collected in standalone mode.
                Mutation::RaiseSafePoint { .. } => {}
                Mutation::DeleteExpired { cf, key, now } => {
                    if self.read(&batch, *cf, key)?.is_some_and(|old| old.is_expired(*now)) {
                        batch.delete(Cf::Raw, keys::raw(*cf, key));
                    }
                }
                Mutation::Append { cf, key, value, now } => {
                    let old = self.read(&batch, *cf, key)?.and_then(|old| old.alive(*now));
                    let expires_at = old.as_ref().and_then(|old| old.expires_at);
                    let old = old.map_or(Bytes::new(), |old| old.value);
                    let size = old.len() + value.len();
                    if size > limits::VALUE_BYTES_MAX {
                        let max = limits::VALUE_BYTES_MAX;
                        let reason = format!("the value would have {size} bytes, over {max}");
                        return Ok(WriteResult::Refused { reason });
                    }
                    let mut whole = BytesMut::with_capacity(size);
                    whole.extend_from_slice(&old);
                    whole.extend_from_slice(value);
                    result = WriteResult::Appended { value_bytes: size as u64 };
                    put(&mut batch, *cf, key, whole.freeze(), expires_at);
                }
                Mutation::CompareAndSwap { cf, key, expected, value, expires_at, now } => {
                    let old = self.read(&batch, *cf, key)?.and_then(|old| old.alive(*now));
                    let previous = old.map(|old| old.value);
                    let swapped = previous == *expected;
                    result = WriteResult::Swapped { swapped, previous };
                    if !swapped {
                        return Ok(result);
                    }
                    put(&mut batch, *cf, key, value.clone(), *expires_at);
                }
            }
        }
        self.engine.write(&batch)?;
        Ok(result)
    }

    /// The value of a raw key after `batch`, expired or not.
    fn read(
        &self,
        batch: &WriteBatch,
        cf: RawCf,
        key: &[u8],
    ) -> engine::Result<Option<RawValue<Bytes>>> {
        let key = keys::raw(cf, key);
        let stored = match value_in_batch(batch, &key) {
            Some(stored) => stored,
            None => self.engine.get(Cf::Raw, &key)?,
        };
        Ok(stored.map(raw_value::decode).transpose()?)
    }
}

fn put(batch: &mut WriteBatch, cf: RawCf, key: &[u8], value: Bytes, expires_at: Option<UnixMs>) {
    batch.put(Cf::Raw, keys::raw(cf, key), raw_value::encode(value, expires_at));
}

impl Backend for StandaloneBackend {
    fn read_now(&self, _header: &RequestHeader, read: ReadFn<'_>) -> Result<(), ReadMiss> {
        if let Some(error) = self.stopped_error() {
            return Err(ReadMiss::Refused(error));
        }
        read(&RegionReader::new(&*self.engine, &self.whole_region));
        Ok(())
    }

    fn request_permit(&self, _header: RequestHeader, reply: Reply<ReadPermit>) {
        // Not called: `read_now` never reports a missing lease.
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
        match self.apply(&mutations) {
            Ok(result) => {
                if let Some(unsynced) = &writer.unsynced {
                    // Fails only during shutdown; the dropped reply then reports an error.
                    let _ = unsynced.send(Unsynced { reply, result });
                }
            }
            Err(error) => {
                self.engine_failed(&error);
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
        self.writer.lock().unsynced = None;
        if let Some(syncer) = self.syncer.take() {
            // A panic of the thread was logged when it happened.
            let _ = syncer.join();
        }
    }
}

/// `None` if the batch does not write the raw `key`, else the value after it.
fn value_in_batch(batch: &WriteBatch, key: &[u8]) -> Option<Option<Bytes>> {
    batch.ops().iter().rev().find_map(|op| match op {
        Op::Put { cf: Cf::Raw, key: put, value } => (put == key).then(|| Some(value.clone())),
        Op::Delete { cf: Cf::Raw, key: deleted } => (deleted == key).then_some(None),
        Op::DeleteRange { cf: Cf::Raw, start, end } => {
            (&start[..] <= key && key < &end[..]).then_some(None)
        }
        Op::Put { .. } | Op::Delete { .. } | Op::DeleteRange { .. } => None,
    })
}

fn sync_loop(engine: &dyn Engine, queue: &Receiver<Unsynced>, failure: &Mutex<Option<String>>) {
    while let Ok(first) = queue.recv() {
        let mut due = vec![first];
        due.extend(queue.try_iter());
        let failed = failure.lock().clone().or_else(|| engine.sync().err().map(|e| e.to_string()));
        match failed {
            None => {
                for Unsynced { reply, result } in due {
                    reply.send(Ok(result));
                }
            }
            Some(reason) => {
                failure.lock().get_or_insert_with(|| reason.clone());
                for Unsynced { reply, result: _ } in due {
                    reply.fail(RegionError::StoreStopped { reason: reason.clone() });
                }
            }
        }
    }
}
