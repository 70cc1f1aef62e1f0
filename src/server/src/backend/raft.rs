//! The replicated store.
//!
//! Lease reads run on the network thread. Without a lease, the store loop grants a read permit.
//! Writes are proposed through the store loop and answered by the apply thread.

use std::sync::Arc;

use bytes::Bytes;
use engine::Engine;
use proto::ids::RegionId;
use proto::metapb;
use raftstore::command::{Request, WriteResult};
use raftstore::worker::{Clock, Router};
use raftstore::{
    AdminCommand, AdminRequest, LocalReader, ReadMiss, ReadPermit, ReadRequest, RegionError, Reply,
    RequestHeader, StoreMsg, WriteRequest,
};

use ::raft::Term;
use txn::concurrency::Leadership;

use super::{Backend, ReadFn, RegionReader};

pub struct RaftBackend {
    engine: Arc<dyn Engine>,
    reader: LocalReader,
    router: Router,
    clock: Clock,
}

impl RaftBackend {
    /// `clock` must be the one that the store loop uses, as leases depend on it.
    pub fn new(
        engine: Arc<dyn Engine>,
        reader: LocalReader,
        router: Router,
        clock: Clock,
    ) -> RaftBackend {
        RaftBackend { engine, reader, router, clock }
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
        self.reader.leads(leadership.region, Term(leadership.term), leadership.version)
    }

    fn led_region(&self, region: RegionId) -> Option<Arc<metapb::Region>> {
        self.reader.led_region(region)
    }

    fn engine_failed(&self, error: &engine::Error) {
        self.send(StoreMsg::WriteFailed { reason: format!("a read failed: {error}") });
    }
}
