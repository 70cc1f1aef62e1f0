//! The replicated store.
//!
//! Reads run on the network thread, with a permit of the store loop or under a lease.
//! Writes are proposed through the store loop and answered by the apply thread.

use std::sync::Arc;

use bytes::Bytes;
use engine::Engine;
use proto::ids::RegionId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::metapb;
use raftstore::cluster_clock::TimeBounds;
use raftstore::command::{Request, WriteResult};
use raftstore::raw_changes::ChangeNotes;
use raftstore::summary::ChangeIndex;
use raftstore::worker::{Clock, Router, Worker};
use raftstore::{
    AdminCommand, AdminRequest, LocalReader, PingNumber, ReadMiss, ReadPermit, ReadRequest,
    RegionError, Reply, RequestHeader, StoreMsg, WriteRequest,
};

use tokio::sync::oneshot;
use txn::concurrency::Leadership;

use super::{Backend, ReadFn, RegionReader};
use crate::expiry_clock::ExpiryClock;

pub(crate) struct RaftBackend {
    engine: Arc<dyn Engine>,
    reader: LocalReader,
    router: Router,
    change_notes: ChangeNotes,
    clock: Clock,
    expiry_clock: ExpiryClock,
}

impl RaftBackend {
    /// `clock` must be the one that the store loop uses, as leases depend on it.
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        worker: &Worker,
        clock: Clock,
        expiry_clock: ExpiryClock,
    ) -> RaftBackend {
        RaftBackend {
            engine,
            reader: worker.reader(),
            router: worker.router(),
            change_notes: worker.change_notes(),
            clock,
            expiry_clock,
        }
    }

    fn send(&self, msg: StoreMsg) {
        // If the store has stopped, the reply inside the message has been answered.
        let _ = self.router.send(msg);
    }
}

impl Backend for RaftBackend {
    fn read_now(&self, header: &RequestHeader, read: ReadFn<'_>) -> Result<(), ReadMiss> {
        let clock = || self.clock.now();
        self.reader
            .read_granted(header, clock, |grant| read(&RegionReader::granted(&*self.engine, grant)))
    }

    fn read_unconfirmed(&self, header: &RequestHeader, read: ReadFn<'_>) -> Result<(), ReadMiss> {
        self.reader
            .read_unconfirmed(header, |grant| read(&RegionReader::granted(&*self.engine, grant)))
    }

    fn confirm_leadership(&self, leadership: Leadership, reply: Reply<()>) {
        let Leadership { region, term, version } = leadership;
        let header = RequestHeader::in_term(region, version, raft::Term(term));
        match self.reader.check_lease(&header, self.clock.now()) {
            Ok(()) => reply.send(Ok(())),
            Err(ReadMiss::Refused(error)) => reply.fail(error),
            Err(ReadMiss::NoLease) => {
                let on_permit = |permit: Result<ReadPermit, _>| reply.send(permit.map(drop));
                self.request_permit(header, Reply::new(on_permit));
            }
        }
    }

    fn awaits_pings(&self) -> bool {
        self.change_index().awaits_pings(None, self.clock.now())
    }

    fn confirm_leases(&self, reply: Reply<PingNumber>) {
        self.send(StoreMsg::ConfirmLeases(reply));
    }

    fn permit_by_support(&self, header: &RequestHeader, id: u64) -> Option<ReadPermit> {
        self.reader.permit_by_support(header, &[id])
    }

    fn request_permit(&self, header: RequestHeader, reply: Reply<ReadPermit>) {
        self.send(StoreMsg::Read(ReadRequest { header, reply }));
    }

    fn read_with_permit(&self, permit: &ReadPermit, read: ReadFn<'_>) -> Result<(), RegionError> {
        permit.read_granted(|grant| read(&RegionReader::granted(&*self.engine, grant)))
    }

    fn write(&self, header: RequestHeader, request: Request, reply: Reply<WriteResult>) {
        self.send(StoreMsg::Write(WriteRequest { header, request, reply }));
    }

    fn split(&self, header: RequestHeader, keys: Vec<Bytes>, reply: Reply<()>) {
        let command = AdminCommand::Split { keys };
        self.send(StoreMsg::Admin(AdminRequest { header, command, reply }));
    }

    fn is_still_leader(&self, leadership: Leadership) -> bool {
        self.reader.leads(leadership.region, raft::Term(leadership.term), leadership.version)
    }

    fn led_region(&self, region: RegionId) -> Option<Arc<metapb::Region>> {
        self.reader.led_region(region)
    }

    fn expiry_time(&self) -> Option<TimeBounds> {
        self.expiry_clock.now()
    }

    fn change_notes(&self) -> ChangeNotes {
        self.change_notes.clone()
    }

    fn keep_snapshot(&self, reader: u64) -> u64 {
        self.change_notes.snapshots().keep(reader, self.change_index(), &*self.engine)
    }

    fn change_index(&self) -> &ChangeIndex {
        self.reader.change_index()
    }

    fn changed_ranges(
        &self,
        request: &ChangedRangesRequest,
        memory_locks: &[Bytes],
        last_ping: Option<PingNumber>,
    ) -> ChangedRangesResponse {
        self.change_index().answer(request, memory_locks, last_ping, || self.clock.now())
    }

    fn check_locks(&self) {
        if let Err(error) =
            engine::reads::in_bulk(|| self.change_index().check_locks(&*self.engine))
        {
            self.send(StoreMsg::WriteFailed { reason: format!("a read failed: {error}") });
        }
    }

    fn engine_failed(&self, error: &engine::Error) {
        self.send(StoreMsg::WriteFailed { reason: format!("a read failed: {error}") });
    }
}

/// Waits for the reply to a request that `send` sends.
pub(crate) async fn answer<T: Send + 'static>(
    send: impl FnOnce(Reply<T>),
) -> Result<T, RegionError> {
    let (sender, receiver) = oneshot::channel();
    send(Reply::new(move |outcome| {
        // Fails only if the caller has gone.
        let _ = sender.send(outcome);
    }));
    receiver.await.unwrap_or(Err(RegionError::StaleCommand))
}

/// Sends a message to the store loop and waits for its reply.
pub(crate) async fn ask_store<T: Send + 'static>(
    router: &Router,
    message: impl FnOnce(Reply<T>) -> StoreMsg,
) -> Result<T, RegionError> {
    // If the store has stopped, the reply has been answered.
    answer(|reply| router.send(message(reply)).unwrap_or(())).await
}
