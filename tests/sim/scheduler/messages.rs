//! Requests to the scheduler and its replies.

use super::admin_call::AdminCall;
use bytes::Bytes;
use proto::boundary::View;
use proto::ids::RegionId;
use proto::internalpb::RegionReport;
use proto::{flotillapb, metapb, pdpb};
use raftstore::Instant;
use raftstore::msg::{NewRegion, SplitRequest};

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// The store with this process number.
    Store(usize),
    /// A client, with the number of its attempt.
    Client(u64),
    /// The node itself, or a sender that expects no reply.
    Internal,
}

/// A request with its sender.
#[derive(Clone, Debug)]
pub struct SchedulerRequest {
    pub from: Requester,
    pub call: SchedulerCall,
}

/// The calls of the scheduler's services that the simulator needs.
#[derive(Clone, Debug)]
pub enum SchedulerCall {
    RegionHeartbeat(Box<RegionReport>),
    /// The statistics, and the time of sending by the store's monotonic clock.
    StoreHeartbeat(Box<pdpb::StoreStats>, Instant),
    PutStore(metapb::Store),
    Checkpoint(Box<flotillapb::CheckpointReport>),
    Admin(AdminCall),
    /// Allocates ids for a split.
    AskSplit(SplitRequest),
    /// Reports the regions created by a split.
    ReportSplit(Vec<metapb::Region>),
    /// Asks which region contains a key, to find out whether the given region still exists.
    RegionOwner(RegionId, Bytes),
    /// Asks for the region that contains a key.
    FindRegion(Bytes, View),
    /// Asks for the region that ends at or contains the keys just below this one; an empty key is
    /// the end of the key space.
    FindPreviousRegion(Bytes, View),
    /// Allocates this many timestamps.
    Timestamps(u32),
    /// Allocates this many ids.
    Ids(u64),
    /// Reads or changes the safe point and the barriers.
    Gc(Box<flotillapb::GcRequest>),
    /// Reads or changes the records of breaks, backups and gateways.
    History(Box<flotillapb::HistoryRequest>),
    AddOperator(Box<flotillapb::AddOperatorRequest>),
    ChangeStore(flotillapb::ChangeStoreRequest),
    /// Runs the periodic work of the leader.
    Tick,
    /// Extends id and timestamp windows that run low.
    Maintain,
}

impl SchedulerCall {
    /// Whether the call only looks a region up.
    pub fn is_lookup(&self) -> bool {
        matches!(self, Self::RegionOwner(..) | Self::FindRegion(..) | Self::FindPreviousRegion(..))
    }

    /// Whether the call is the report of a region.
    pub fn is_report(&self) -> bool {
        matches!(self, Self::RegionHeartbeat(_))
    }

    /// Whether the call is served before the stores have reported their checkpoints.
    pub fn is_early(&self) -> bool {
        matches!(
            self,
            Self::Checkpoint(_)
                | Self::RegionHeartbeat(_)
                | Self::StoreHeartbeat(..)
                | Self::RegionOwner(..)
                | Self::FindRegion(..)
                | Self::FindPreviousRegion(..)
                | Self::Timestamps(_)
                | Self::Tick
                | Self::Maintain
        )
    }
}

/// A message to a store.
#[derive(Clone, Debug)]
pub enum SchedulerReply {
    /// An operator's instruction for a region that the store leads.
    Instruction(Box<pdpb::RegionHeartbeatResponse>),
    SplitIds(SplitRequest, Result<Vec<NewRegion>, String>),
    /// The region that contains the start key of the region asked about.
    RegionOwner(RegionId, metapb::Region),
    /// The prefixes of the raw keys whose changes the store has to note.
    FollowedPrefixes(Vec<Bytes>),
    /// The answer to the heartbeat that was sent at this instant.
    Time(pdpb::ClusterTime, Instant),
    /// The store is registered.
    Registered,
    Checkpoint(Box<flotillapb::SchedulerCheckpoint>),
    /// The node does not lead; the leader, if it knows one.
    NotLeader(Option<usize>),
}
