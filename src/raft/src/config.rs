//! The settings of a node.

use crate::error::ConfigError;
use crate::{LogIndex, NodeId};

/// How a leader confirms, before a read, that it is still the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadOnlyOption {
    /// The leader sends a round of heartbeats to a majority (Raft thesis §6.4). This does not
    /// depend on clocks.
    #[default]
    Safe,
    /// The leader holds a lease, based on the election timeout of the followers (§6.4.1). This
    /// requires `check_quorum`, and ticks with bounded drift between nodes.
    LeaseBased,
}

/// Settings of one node. `validate` is called by `RawNode::new`.
#[derive(Clone, Debug)]
pub struct Config {
    /// Id of this node. Must not be 0.
    pub id: NodeId,
    /// Last index that the state machine has applied; the entries after it are returned for
    /// applying again.
    pub applied: LogIndex,
    /// Ticks without a leader after which a node campaigns; the actual timeout is random in `[T,
    /// 2T)`. Default 10.
    pub election_timeout_ticks: u32,
    /// Additional ticks that a follower with a known leader waits before it campaigns. This is for
    /// drivers that detect a failed leader themselves and let the followers campaign one after the
    /// other ([`crate::RawNode::forget_leader`]): random timeouts in between would split the votes.
    /// Default 0.
    pub campaign_delay_ticks: u32,
    /// Ticks between heartbeats; must be less than the election timeout. Default 2.
    pub heartbeat_interval_ticks: u32,
    /// Ask for pre-votes before campaigning (§9.6), so that a node returning from a partition does
    /// not force an election. Default true.
    pub pre_vote: bool,
    /// A leader that hears from no majority for an election timeout steps down, and followers that
    /// hear from a leader ignore vote requests (§4.2.3). Default true.
    pub check_quorum: bool,
    /// How reads are confirmed. Default [`ReadOnlyOption::Safe`].
    pub read_only: ReadOnlyOption,
    /// Maximum bytes of entries in one append; a single larger entry is still sent. Default 1 MiB.
    pub message_entries_bytes_max: u64,
    /// Maximum number of appends in flight to one follower. Default 256.
    pub inflight_messages_max: usize,
    /// Maximum bytes of entries in flight to one follower. Default 8 MiB.
    pub inflight_bytes_max: u64,
    /// Maximum payload bytes of uncommitted entries; the leader refuses further proposals. Default
    /// 32 MiB.
    pub uncommitted_bytes_max: u64,
    /// Maximum bytes of committed entries in one Ready; a single larger entry is still returned.
    /// Default 16 MiB.
    pub ready_committed_bytes_max: u64,
    /// Whether to send a new commit index to followers at once, in an empty append if necessary.
    /// Otherwise it is sent with the next append or heartbeat, which saves half of the messages
    /// when there are few proposals but delays applying on followers. Default true.
    pub commit_broadcast: bool,
    /// Election priority: a voter refuses a candidate of lower priority unless its log is longer.
    /// Default 0.
    pub priority: i64,
    /// Seed of the election timeouts and read contexts. Must differ between the nodes of a group,
    /// and should differ between two starts of one node.
    pub seed: u64,
    /// With `check_quorum`: a node that was active before it restarted grants no votes for one
    /// election timeout, because a leader may rely on a lease from it. Default true.
    pub vote_cooldown_after_restart: bool,
    /// Log index at which the replicas of a new group start. A node that is still in that state was
    /// never active. Default 5.
    pub bootstrap_index: LogIndex,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            id: NodeId(0),
            applied: LogIndex(0),
            election_timeout_ticks: 10,
            campaign_delay_ticks: 0,
            heartbeat_interval_ticks: 2,
            pre_vote: true,
            check_quorum: true,
            read_only: ReadOnlyOption::Safe,
            message_entries_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            inflight_bytes_max: 8 << 20,
            uncommitted_bytes_max: 32 << 20,
            ready_committed_bytes_max: 16 << 20,
            commit_broadcast: true,
            priority: 0,
            seed: 0,
            vote_cooldown_after_restart: true,
            bootstrap_index: LogIndex(5),
        }
    }
}

impl Config {
    /// Checks that the settings are valid and consistent.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.id == NodeId(0) {
            return Err(ConfigError::ZeroId);
        }
        if self.heartbeat_interval_ticks == 0 {
            return Err(ConfigError::ZeroHeartbeatInterval);
        }
        if self.election_timeout_ticks <= self.heartbeat_interval_ticks {
            return Err(ConfigError::ElectionTimeoutTooShort {
                election_timeout_ticks: self.election_timeout_ticks,
                heartbeat_interval_ticks: self.heartbeat_interval_ticks,
            });
        }
        if self.inflight_messages_max == 0 || self.inflight_bytes_max == 0 {
            return Err(ConfigError::ZeroInflight);
        }
        if self.read_only == ReadOnlyOption::LeaseBased && !self.check_quorum {
            return Err(ConfigError::LeaseWithoutCheckQuorum);
        }
        Ok(())
    }
}
