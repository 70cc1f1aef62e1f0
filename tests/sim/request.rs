//! Requests of simulated clients, and the replies to them.

use super::txn::wire::TxnAnswer;
use bytes::Bytes;
use proto::flotillapb::{GcResponse, HistoryResponse};
use proto::metapb;
use raftstore::command::{Request, WriteResult};
use raftstore::error::RegionError;
use raftstore::msg::RequestHeader;
use raftstore::raw_changes::PageRequest;

#[derive(Clone, Debug)]
pub struct ClientRequest {
    pub attempt: u64,
    pub header: RequestHeader,
    /// Whether a read may use the leader's lease.
    pub lease: bool,
    /// Index that must be applied before a read: the last one acknowledged when the request
    /// arrived, or when a node added its support.
    pub position: u64,
    pub what: RequestKind,
}

#[derive(Clone, Debug)]
pub enum RequestKind {
    /// A read that only shows whether the peer leads.
    NoKeys,
    Write(Request),
    Get(Bytes),
    /// Reads a range inside the region.
    Scan(Bytes, Bytes),
    /// Reads a page of the changes of such a range.
    RawChanges(Box<PageRequest>),
}

#[derive(Clone, Debug)]
pub enum ClientReply {
    Wrote(WriteResult),
    Value(Option<Bytes>),
    Pairs(Vec<(Bytes, Bytes)>),
    RawChanges(Box<client::RawChanges>),
    /// The region of a key and its leader, as the scheduler knows them.
    Located(Option<Box<(metapb::Region, Option<metapb::Peer>)>>),
    /// The first of the allocated ids.
    Ids(u64),
    /// The last of the allocated timestamps, and their number.
    Timestamps(u64, u32),
    /// The state of garbage collection, or why its change was refused.
    Gc(Box<Result<GcResponse, admin::Error>>),
    /// The records of breaks, backups and gateways, or why their change was refused.
    History(Box<Result<HistoryResponse, admin::Error>>),
    /// The scheduler node does not lead; the leader, if it knows one.
    NotLeading(Option<usize>),
    /// The reply to a transactional request.
    Transacted(TxnAnswer),
    Error(RegionError),
    /// No process is running at the address.
    Unreachable,
}
