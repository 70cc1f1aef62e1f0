//! Inputs and outputs of a store.
//!
//! Inputs are [`StoreMsg`]s, output is a [`StoreReady`], which the store's driver executes. The
//! fields of `StoreReady` say which order matters.

use std::sync::Arc;

use bytes::Bytes;
use engine::WriteBatch;
use proto::ids::{PeerId, RegionId, StoreId};
use proto::internalpb::Work;
use proto::raft_serverpb::RaftMessage;
use proto::{metapb, pdpb};
use raft::{LogIndex, Term};

pub use crate::command::NewRegion;
pub use crate::request_header::RequestHeader;

use crate::apply::{ApplyResult, ApplyTask, SnapshotReady};
use crate::cluster_rules::ClusterRules;
use crate::command::{Request, WriteResult};
use crate::local_reader::ReadPermit;
use crate::log_read::{LogRead, LogReadResult};
use crate::reply::Reply;
use crate::snapshot::{ReceivedSnapshot, SnapshotInstall};
use crate::status::{RegionFilter, StoreStatus};
use crate::store_leases::PingNumber;
use crate::store_reports::DiskUsage;
use crate::summary::ScanMark;

/// A write to one region.
#[derive(Debug)]
pub struct WriteRequest {
    pub header: RequestHeader,
    /// The request, whose keys and values are within the limits of the protocol.
    pub request: Request,
    /// The reply is sent when the write is applied, or can no longer be applied.
    pub reply: Reply<WriteResult>,
}

/// A request for a permit to read a region.
#[derive(Debug)]
pub struct ReadRequest {
    pub header: RequestHeader,
    /// The reply is sent when this store's data contain every write that was acknowledged before
    /// the request arrived.
    pub reply: Reply<ReadPermit>,
}

#[derive(Debug)]
pub enum StoreMsg {
    /// The tick interval has passed.
    Tick,
    /// A message from another store.
    Raft(RaftMessage),
    Write(WriteRequest),
    /// A client's read that needs the answers of other stores.
    Read(ReadRequest),
    /// Pings all stores, and replies when their answers have confirmed the leases that they can.
    /// The reply is for [`ChangeIndex::answer`](crate::summary::ChangeIndex::answer).
    ConfirmLeases(Reply<PingNumber>),
    /// The log write with this number and all earlier ones are durable.
    Persisted {
        /// [`LogWrite::number`].
        number: u64,
    },
    /// A write or sync failed, in the log or in the applier. The store must not continue: what is
    /// on disk is unknown.
    WriteFailed {
        reason: String,
    },
    /// The free space of this store's disk has crossed a limit.
    DiskUsage(DiskUsage),
    /// What the settings of the cluster mean for this store now.
    ClusterRules(ClusterRules),
    /// Whether the last call to the scheduler was answered.
    SchedulerReachable(bool),
    /// Whether a thread that serves clients makes no progress.
    ThreadBlocked(bool),
    /// The result of a [`LogRead`].
    LogRead(LogReadResult),
    /// A [`Prefetch`](crate::apply::Prefetch) has run.
    Prefetched {
        region: RegionId,
    },
    /// The progress that the applier reports.
    Applied(Vec<ApplyResult>),
    /// The applier has made a requested snapshot.
    SnapshotReady(SnapshotReady),
    /// A snapshot was received: the checked file and the Raft message (`MsgSnapshot`) that it
    /// belongs to.
    SnapshotReceived {
        message: RaftMessage,
        file: ReceivedSnapshot,
    },
    /// The transfer of a snapshot has ended.
    SnapshotSent {
        region: RegionId,
        to: PeerId,
        /// Whether the snapshot arrived.
        ok: bool,
    },
    /// A snapshot installation is complete and durable.
    SnapshotInstalled {
        region: RegionId,
    },
    /// The connection to this store was closed or cannot be made. The store may still run.
    Unreachable {
        store: StoreId,
    },
    /// Creates this store's peer of an initial region. Has no effect if the peer exists.
    Bootstrap {
        /// The region, with a peer on this store.
        region: metapb::Region,
        /// The reply is sent when the peer is durable.
        reply: Reply<()>,
    },
    /// Starts an election without waiting for the election timeout.
    Campaign {
        region: RegionId,
    },
    /// Transfers the leadership of a region to another peer.
    TransferLeader {
        header: RequestHeader,
        to: PeerId,
        /// The reply is sent when the transfer has started.
        reply: Reply<()>,
    },
    /// An admin command to one region, from an administrator or the scheduler.
    Admin(AdminRequest),
    /// The scheduler's answer to a [`SplitRequest`].
    SplitIds {
        request: SplitRequest,
        /// The ids of one region for each split key, or the reason why there are none.
        ids: Result<Vec<NewRegion>, String>,
    },
    /// The result of a [`SplitCheck`].
    SplitChecked(SplitChecked),
    /// The scanner has hashed a region's data, as a `ComputeHash` entry asked.
    HashComputed(DataHash),
    /// Lets all peers of a region compare their data. The reply is sent when it is known which are
    /// right.
    CheckConsistency {
        header: RequestHeader,
        reply: Reply<ConsistencyHash>,
    },
    /// Proposes the beginning or the end of a scan by upkeep. The reply is sent when it is applied.
    MarkScan {
        header: RequestHeader,
        mark: ScanMark,
        reply: Reply<WriteResult>,
    },
    /// The scheduler's answer to a [`RegionQuery`].
    RegionFound {
        asked: RegionId,
        /// The region that holds the start key of `asked` now. If it is another region with a later
        /// version, `asked` was merged away.
        holder: metapb::Region,
    },
    /// The scheduler has lost its records of the regions, because another of its nodes leads now.
    /// Every region that is led here sends a region heartbeat within some ticks, even if it is
    /// idle.
    ReportRegions,
    /// Replaces the fence of a recovery. The reply is sent when it is durable.
    Fence {
        fence: proto::flotillapb::RecoveryFence,
        reply: Reply<()>,
    },
    /// Starts to transfer all leaderships to other stores; [`StoreReady::drained`] tells when none
    /// is left.
    Drain,
    /// Requests the status of the store and of the selected regions.
    Status(RegionFilter, Reply<StoreStatus>),
}

/// An admin command to one region. Its epoch must match in both numbers.
#[derive(Debug)]
pub struct AdminRequest {
    pub header: RequestHeader,
    pub command: AdminCommand,
    /// The reply is sent when the command has been proposed (not yet applied), or names the reason
    /// of a refusal.
    pub reply: Reply<()>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum AdminCommand {
    /// Several changes go through a joint membership. An empty list leaves a joint membership.
    ChangePeers(Vec<pdpb::ChangePeer>),
    /// Splits the region at these keys; without keys, in two halves of equal size. The store
    /// requests the new ids itself ([`StoreReady::split_requests`]).
    Split {
        /// Ascending boundaries, all inside the region and greater than its
        /// start key.
        keys: Vec<Bytes>,
    },
    /// Merges the region into its left neighbour.
    Merge {
        /// The neighbour, as the scheduler knows it.
        target: metapb::Region,
    },
}

/// A leader wants to split its region and needs ids for the new ones.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitRequest {
    /// The region when the request was made.
    pub region: Arc<metapb::Region>,
    pub keys: Vec<Bytes>,
}

/// A region whose size must be measured, by the scanner.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitCheck {
    /// The region when the check was requested.
    pub region: Arc<metapb::Region>,
    /// Target size of each part in bytes. If both targets are 0, the region is divided in two
    /// halves.
    pub part_bytes: u64,
    /// Target number of keys of each part.
    pub part_keys: u64,
    /// If samples show fewer bytes than this, all rows are read.
    pub plausible_bytes_min: u64,
}

/// An amount of data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Bytes of keys and values.
    pub bytes: u64,
    pub keys: u64,
}

/// The result of a size check.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitChecked {
    pub check: SplitCheck,
    /// Bytes of keys and values.
    pub bytes: u64,
    pub keys: u64,
    /// Bytes of the largest key with its value.
    pub row_bytes_max: u64,
    /// Valid split keys. Empty if the region is small enough or cannot be split.
    pub split_keys: Vec<Bytes>,
    /// The region's data before each split key.
    pub amounts_before: Vec<Amount>,
}

/// The hash of a region's data on this store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataHash {
    pub region: RegionId,
    /// Index of the `ComputeHash` entry.
    pub index: LogIndex,
    /// The region's version at `index`.
    pub version: u64,
    /// Hash of the data at `index`.
    pub hash: u64,
    /// When it was computed: Unix time in milliseconds.
    pub at_ms: u64,
}

/// The result of a consistency check.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsistencyHash {
    /// The log index at which the data were compared.
    pub index: LogIndex,
    /// The hash that a majority of the voters has.
    pub hash: u64,
    /// The peers with another hash.
    pub damaged: Vec<metapb::Peer>,
    /// The peers that have sent none: their stores are down or slow.
    pub silent: Vec<metapb::Peer>,
}

/// A question of a peer that has had no leader for long: does its region still exist, with this
/// peer as a member?
#[derive(Clone, Debug, PartialEq)]
pub struct RegionQuery {
    /// The region as this store knows it.
    pub region: Arc<metapb::Region>,
    /// The peer that asks.
    pub peer: metapb::Peer,
}

/// Reads and writes of clients in a region since its last heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// Bytes of keys and values written.
    pub bytes_written: u64,
    pub keys_written: u64,
    /// Bytes of keys and values read.
    pub bytes_read: u64,
    pub keys_read: u64,
    pub interval_ms: u64,
}

/// The changes of the log of all regions, written and synced together.
#[derive(Debug)]
pub struct LogWrite {
    /// The numbers start at 1 and have no gaps. Writes are executed, and reported as
    /// [`StoreMsg::Persisted`], in this order.
    pub number: u64,
    pub batch: WriteBatch,
    /// Whether the write must be synced before it is reported.
    pub sync: bool,
}

/// A snapshot to be sent to another store.
#[derive(Debug)]
pub struct SnapshotSend {
    pub region: RegionId,
    /// The target peer, which names the store.
    pub to: metapb::Peer,
    /// The Raft message with the snapshot's metadata.
    pub message: RaftMessage,
    pub source: SnapshotReady,
}

/// A leader's report on its region to the scheduler.
#[derive(Clone, Debug, PartialEq)]
pub struct RegionHeartbeat {
    /// The region after the last applied entry.
    pub region: Arc<metapb::Region>,
    pub leader: metapb::Peer,
    pub term: Term,
    /// Peers from which nothing was received for an election timeout, with the total time in
    /// seconds.
    pub down_peers: Vec<(metapb::Peer, u64)>,
    /// Peers that need a snapshot, or lack entries that were committed when they were added.
    pub pending_peers: Vec<metapb::Peer>,
    /// Estimated size of keys and values.
    pub approximate_bytes: u64,
    pub approximate_keys: u64,
    /// The part of `approximate_bytes` written since the last size check, overwrites included.
    pub unmeasured_bytes: u64,
    /// The leader or the range is new, and a size check is outstanding.
    pub size_unknown: bool,
    /// The region is idle now, whatever `flow` says of the time since the last report.
    pub idle: bool,
    pub flow: Flow,
    /// `None` if too little time has passed for a new measurement.
    pub work: Option<Work>,
}

/// What the store wants its driver to do.
#[derive(Debug, Default)]
pub struct StoreReady {
    /// The write for the log writer. The store can continue before it is finished.
    pub log_write: Option<LogWrite>,
    /// Reads for the log reader; each ends with [`StoreMsg::LogRead`].
    pub log_reads: Vec<LogRead>,
    /// Messages for other stores, in order. Any of them may be lost. They need not wait for
    /// `log_write`.
    pub messages: Vec<RaftMessage>,
    /// Tasks for the applier, in order.
    pub apply: Vec<ApplyTask>,
    /// Snapshots to send. Each ends with [`StoreMsg::SnapshotSent`].
    pub snapshots: Vec<SnapshotSend>,
    /// Snapshots to install. Each ends with [`StoreMsg::SnapshotInstalled`], or stops the store.
    /// Their markers are durable, and the applier has no pending entries of their regions.
    pub installs: Vec<SnapshotInstall>,
    /// Received snapshots that Raft did not accept: their files can be deleted.
    pub discarded_snapshots: Vec<ReceivedSnapshot>,
    /// Reports for the scheduler; any of them may be lost.
    pub heartbeats: Vec<RegionHeartbeat>,
    /// Size checks for the scanner; each ends with [`StoreMsg::SplitChecked`], or never.
    pub split_checks: Vec<SplitCheck>,
    /// Requests to the scheduler; each ends with [`StoreMsg::SplitIds`], or never.
    pub split_requests: Vec<SplitRequest>,
    /// Reports for the scheduler, each with all regions of a split, so that it never sees a gap in
    /// the key space. Any of them may be lost.
    pub split_reports: Vec<Vec<metapb::Region>>,
    /// Questions to the scheduler; each ends with [`StoreMsg::RegionFound`], or never.
    pub region_queries: Vec<RegionQuery>,
    /// Faults that an operator must learn of: peers with wrong data.
    pub alarms: Vec<String>,
    /// This is set once after [`StoreMsg::Drain`], when this store leads no region any more.
    pub drained: bool,
    /// This is set permanently after a failed write: the process must stop. All other fields are
    /// empty then.
    pub poisoned: Option<String>,
}

impl StoreReady {
    pub fn is_empty(&self) -> bool {
        let StoreReady {
            log_write,
            log_reads,
            messages,
            apply,
            snapshots,
            installs,
            discarded_snapshots,
            heartbeats,
            split_checks,
            split_requests,
            split_reports,
            region_queries,
            alarms,
            drained,
            poisoned,
        } = self;
        log_write.is_none()
            && log_reads.is_empty()
            && messages.is_empty()
            && apply.is_empty()
            && snapshots.is_empty()
            && installs.is_empty()
            && discarded_snapshots.is_empty()
            && heartbeats.is_empty()
            && split_checks.is_empty()
            && split_requests.is_empty()
            && split_reports.is_empty()
            && region_queries.is_empty()
            && alarms.is_empty()
            && !drained
            && poisoned.is_none()
    }
}
