//! The local engine of `--standalone`: one process, no replication, one region.
//!
//! Region headers are not checked: all keys are here. Sessions are rejected, as exactly-once writes
//! need the replicated session table.
//!
//! # Life of a write
//! The network thread only queues it, because a swap may have to read from the disk.
//! The writer thread applies everything queued, syncs the engine once, and then sends the replies:
//! acknowledged writes are durable, and many writers share a sync. A value may be read before it is
//! durable; its writer has no response yet.
//!
//! After the first failed write or sync every request fails with [`RegionError::StoreStopped`].
//!
//! Tests: below, and `kv/tests/mod.rs`.

use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use bytes::Bytes;
use engine::Engine;
use proto::ids::RegionId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::metapb;
use raftstore::apply::mutate_unreplicated;
use raftstore::cluster_clock::TimeBounds;
use raftstore::command::{RegionWrite, Request, WriteResult};
use raftstore::raw_changes::ChangeNotes;
use raftstore::summary::ChangeIndex;
use raftstore::worker::{WorkQueue, WorkSender};
use raftstore::{PingNumber, ReadMiss, ReadPermit, RegionError, Reply, RequestHeader};
use txn::concurrency::Leadership;

use super::{Backend, ReadFn, RegionReader};
use crate::wall_clock::unix_now;

/// The size of the results that may wait for one sync. The memory budget counts them only later.
const RETURNED_BYTES_MAX: usize = 4 << 20;

pub(crate) struct StandaloneBackend {
    engine: Arc<dyn Engine>,
    /// The only region; it covers all keys.
    whole_region: metapb::Region,
    /// It stays empty.
    change_index: ChangeIndex,
    /// The writer thread and its queue. `None` once the backend is being dropped.
    writer: Option<(WorkSender<Write>, JoinHandle<()>)>,
    failure: Arc<Failure>,
    /// Without a cluster, values expire by the wall clock. Tests replace it.
    pub(crate) expiry_time: fn() -> Option<TimeBounds>,
}

struct Write {
    mutations: Vec<RegionWrite>,
    reply: Reply<WriteResult>,
}

impl StandaloneBackend {
    pub(crate) fn new(engine: Arc<dyn Engine>) -> std::io::Result<StandaloneBackend> {
        let (sender, receiver) = WorkQueue::unbounded();
        let failure = Arc::new(Failure::default());
        let thread = {
            let engine = engine.clone();
            let failure = failure.clone();
            std::thread::Builder::new()
                .name("writer".to_owned())
                .spawn(move || write_loop(&*engine, &receiver, &failure))?
        };
        let writer = Some((sender, thread));
        let whole_region = metapb::Region::default();
        Ok(StandaloneBackend {
            engine,
            whole_region,
            writer,
            failure,
            change_index: ChangeIndex::default(),
            expiry_time: || Some(TimeBounds::exactly(unix_now())),
        })
    }
}

impl Backend for StandaloneBackend {
    fn expiry_time(&self) -> Option<TimeBounds> {
        (self.expiry_time)()
    }

    /// Without a log there are no cursors, so every query gets all keys.
    fn change_notes(&self) -> ChangeNotes {
        ChangeNotes::new(0)
    }

    fn change_index(&self) -> &ChangeIndex {
        &self.change_index
    }

    /// It keeps no summary, and so attests to nothing.
    fn changed_ranges(
        &self,
        _: &ChangedRangesRequest,
        _: &[Bytes],
        _: Option<PingNumber>,
    ) -> ChangedRangesResponse {
        ChangedRangesResponse { is_whole_list: true, ..ChangedRangesResponse::default() }
    }

    fn check_locks(&self) {}

    fn read_now(&self, _header: &RequestHeader, read: ReadFn<'_>) -> Result<(), ReadMiss> {
        self.failure.check().map_err(ReadMiss::Refused)?;
        read(&RegionReader::new(&*self.engine, &self.whole_region));
        Ok(())
    }

    fn read_unconfirmed(&self, header: &RequestHeader, read: ReadFn<'_>) -> Result<(), ReadMiss> {
        self.read_now(header, read)
    }

    fn confirm_leadership(&self, _: Leadership, reply: Reply<()>) {
        reply.send(Ok(()));
    }

    fn awaits_pings(&self) -> bool {
        false
    }

    fn confirm_leases(&self, reply: Reply<PingNumber>) {
        reply.send(Ok(PingNumber::default()));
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
        if let Some((queue, _)) = &self.writer {
            // Fails only if the thread has panicked; the dropped reply then reports an error.
            let _ = queue.send(Write { mutations, reply });
        }
    }

    fn split(&self, _header: RequestHeader, _keys: Vec<Bytes>, reply: Reply<()>) {
        reply.fail(RegionError::Refused { reason: "a local engine has one region".to_owned() });
    }

    fn is_still_leader(&self, _lead: Leadership) -> bool {
        self.failure.check().is_ok()
    }

    fn led_region(&self, _region: RegionId) -> Option<Arc<metapb::Region>> {
        Some(Arc::new(self.whole_region.clone()))
    }

    fn engine_failed(&self, error: &engine::Error) {
        self.failure.record(error);
    }
}

impl Drop for StandaloneBackend {
    fn drop(&mut self) {
        if let Some((queue, thread)) = self.writer.take() {
            drop(queue);
            // A panic of the thread was logged when it happened.
            let _ = thread.join();
        }
    }
}

/// The reason of the first failed read, write or sync.
#[derive(Default)]
struct Failure(OnceLock<String>);

impl Failure {
    fn check(&self) -> Result<(), RegionError> {
        match self.0.get() {
            Some(reason) => Err(RegionError::StoreStopped { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    fn record(&self, error: &impl ToString) -> RegionError {
        RegionError::StoreStopped { reason: self.0.get_or_init(|| error.to_string()).clone() }
    }

    /// Runs `act`, unless something has failed before.
    fn unless_failed<T, E: ToString>(
        &self,
        act: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, RegionError> {
        self.check()?;
        act().map_err(|error| self.record(&error))
    }
}

/// Applies the writes that are queued, syncs once, and then answers them.
fn write_loop(engine: &dyn Engine, queue: &WorkQueue<Write>, failure: &Failure) {
    while let Some(first) = queue.recv() {
        // A steady stream of writes must not put the sync off.
        let queued = queue.try_iter().take(queue.depth());
        let mut applied = Vec::new();
        let mut returned_bytes = 0;
        for Write { mutations, reply } in [first].into_iter().chain(queued) {
            let outcome = failure.unless_failed(|| mutate_unreplicated(engine, mutations));
            returned_bytes += outcome.as_ref().map_or(0, WriteResult::returned_bytes);
            applied.push((reply, outcome));
            if returned_bytes >= RETURNED_BYTES_MAX {
                break;
            }
        }
        let synced = failure.unless_failed(|| engine.sync());
        for (reply, outcome) in applied {
            reply.send(synced.clone().and(outcome));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use engine::mem::MemEngine;
    use raftstore::keys::RawCf;
    use raftstore::raw_value::UnixMs;

    use super::*;

    fn swap(value: &Bytes) -> Vec<RegionWrite> {
        vec![RegionWrite::CompareAndSwap {
            cf: RawCf::Default,
            key: Bytes::from_static(b"k"),
            expected: None,
            value: value.clone(),
            expires_at: None,
            now: UnixMs(1),
        }]
    }

    #[test]
    fn few_large_results_wait_for_a_sync() {
        let engine = MemEngine::new();
        let value = Bytes::from(vec![7; RETURNED_BYTES_MAX / 2]);
        mutate_unreplicated(&engine, swap(&value)).unwrap();
        let (sender, queue) = WorkQueue::unbounded();
        let queue = Arc::new(queue);
        let (report, reports) = mpsc::channel();
        for _ in 0..6 {
            let queue = queue.clone();
            let report = report.clone();
            let reply = Reply::new(move |_| report.send(queue.depth()).unwrap());
            assert!(sender.send(Write { mutations: swap(&value), reply }).is_ok());
        }
        drop(sender);
        write_loop(&engine, &queue, &Failure::default());
        let queued_at_each_reply: Vec<usize> = reports.try_iter().collect();
        assert_eq!(queued_at_each_reply, [4, 4, 2, 2, 0, 0]);
    }
}
