//! Programs written against this crate keep compiling: its items are used here with the names and
//! types that they were released with. Add lines for new items, and never change one.
//!
//! The compiler is the test. Literals are complete, matches are exhaustive, and traits are
//! implemented with only the methods that were required.

#![allow(dead_code, clippy::type_complexity, reason = "signatures are spelled out, and not called")]

use bytes::Bytes;
use proto::eraftpb;
use proto::raft_serverpb::Brief;
use raft::conf_change::Membership;
use raft::quorum::{JointMajority, Majority, VoteResult};
use raft::wire::WireError;
use raft::*;

type Node = RawNode<MemStorage>;

/// Stands for a value of the type `T`.
fn any<T>() -> T {
    unreachable!("this code is only compiled")
}

/// Compiles only if the value has the type `T`.
fn is<T>(_value: T) {}

/// A program's own implementation of the traits.
#[derive(Debug)]
struct Own;

impl Storage for Own {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        any()
    }

    fn entries(&self, _: LogIndex, _: LogIndex, _: u64) -> Result<Vec<Entry>, StorageError> {
        any()
    }

    fn term(&self, _: LogIndex) -> Result<Term, StorageError> {
        any()
    }

    fn first_index(&self) -> LogIndex {
        any()
    }

    fn last_index(&self) -> LogIndex {
        any()
    }

    fn snapshot(&self, _: LogIndex, _: NodeId) -> Result<Snapshot, StorageError> {
        any()
    }
}

fn conf_change_literals() {
    let _ = ConfChange { kind: any::<ConfChangeKind>(), node: any::<NodeId>() };
    let _ = ConfChangeV2 {
        transition: any::<Transition>(),
        changes: any::<Vec<ConfChange>>(),
        context: any::<Bytes>(),
    };
    let _ = Membership {
        voters: any::<JointMajority>(),
        learners: any::<Majority>(),
        learners_next: any::<Majority>(),
        auto_leave: any::<bool>(),
    };
}

fn config_literals() {
    let _ = Config {
        id: any::<NodeId>(),
        applied: any::<LogIndex>(),
        election_timeout_ticks: any::<u32>(),
        campaign_delay_ticks: any::<u32>(),
        heartbeat_interval_ticks: any::<u32>(),
        pre_vote: any::<bool>(),
        check_quorum: any::<bool>(),
        read_only: any::<ReadOnlyOption>(),
        message_entries_bytes_max: any::<u64>(),
        inflight_messages_max: any::<usize>(),
        inflight_bytes_max: any::<u64>(),
        uncommitted_bytes_max: any::<u64>(),
        ready_committed_bytes_max: any::<u64>(),
        commit_broadcast: any::<bool>(),
        priority: any::<i64>(),
        seed: any::<u64>(),
        vote_cooldown_after_restart: any::<bool>(),
        bootstrap_index: any::<LogIndex>(),
    };
}

fn entry_literals() {
    let _ = Entry {
        index: any::<LogIndex>(),
        term: any::<Term>(),
        kind: any::<EntryKind>(),
        data: any::<Bytes>(),
        context: any::<Bytes>(),
    };
    let _ =
        HardState { term: any::<Term>(), vote: any::<Option<NodeId>>(), commit: any::<LogIndex>() };
    let _ = ConfState {
        voters: any::<Vec<NodeId>>(),
        voters_outgoing: any::<Vec<NodeId>>(),
        learners: any::<Vec<NodeId>>(),
        learners_next: any::<Vec<NodeId>>(),
        auto_leave: any::<bool>(),
    };
    let _ = Snapshot {
        index: any::<LogIndex>(),
        term: any::<Term>(),
        conf_state: any::<ConfState>(),
        data: any::<Bytes>(),
    };
}

fn mem_storage_literals() {
    let _ = MemStorage {
        hard_state: any::<HardState>(),
        conf_state: any::<ConfState>(),
        start: any::<(LogIndex, Term)>(),
        entries: any::<Vec<Entry>>(),
        snapshot: any::<Option<Snapshot>>(),
        snapshot_unavailable: any::<bool>(),
    };
}

fn message_literals() {
    let _ = Message {
        to: any::<NodeId>(),
        from: any::<NodeId>(),
        term: any::<Term>(),
        body: any::<MessageBody>(),
    };
    let _ = Append {
        prev_index: any::<LogIndex>(),
        prev_term: any::<Term>(),
        entries: any::<Vec<Entry>>(),
        commit: any::<LogIndex>(),
    };
    let _ = AppendResponse {
        index: any::<LogIndex>(),
        reject: any::<Option<Reject>>(),
        commit: any::<LogIndex>(),
        request_snapshot: any::<LogIndex>(),
    };
    let _ = Reject { hint_index: any::<LogIndex>(), hint_term: any::<Term>() };
    let _ = VoteRequest {
        last_index: any::<LogIndex>(),
        last_term: any::<Term>(),
        commit: any::<LogIndex>(),
        commit_term: any::<Term>(),
        priority: any::<i64>(),
        transfer: any::<bool>(),
    };
    let _ = VoteResponse {
        reject: any::<bool>(),
        commit: any::<LogIndex>(),
        commit_term: any::<Term>(),
    };
}

fn ready_literals() {
    let _ = ReadState { index: any::<LogIndex>(), context: any::<Bytes>() };
    let _ = Ready {
        number: any::<u64>(),
        soft_state: any::<Option<SoftState>>(),
        hard_state: any::<Option<HardState>>(),
        read_states: any::<Vec<ReadState>>(),
        dropped_reads: any::<Vec<Bytes>>(),
        entries: any::<Vec<Entry>>(),
        snapshot: any::<Option<Snapshot>>(),
        committed_entries: any::<Vec<Entry>>(),
        messages: any::<Vec<Message>>(),
        persisted_messages: any::<Vec<Message>>(),
        must_sync: any::<bool>(),
    };
}

fn status_literals() {
    let _ = SoftState { leader: any::<Option<NodeId>>(), role: any::<Role>() };
    let _ = ProgressStatus {
        id: any::<NodeId>(),
        matched: any::<LogIndex>(),
        next: any::<LogIndex>(),
        commit: any::<LogIndex>(),
        state: any::<ProgressState>(),
        pending_snapshot: any::<LogIndex>(),
        recent_active: any::<bool>(),
        paused: any::<bool>(),
        inflight_messages: any::<usize>(),
        inflight_bytes: any::<u64>(),
        is_learner: any::<bool>(),
    };
    let _ = Status {
        id: any::<NodeId>(),
        term: any::<Term>(),
        vote: any::<Option<NodeId>>(),
        role: any::<Role>(),
        leader: any::<Option<NodeId>>(),
        commit: any::<LogIndex>(),
        applied: any::<LogIndex>(),
        persisted: any::<LogIndex>(),
        first_index: any::<LogIndex>(),
        last_index: any::<LogIndex>(),
        last_term: any::<Term>(),
        conf_state: any::<ConfState>(),
        transferee: any::<Option<NodeId>>(),
        lease_void: any::<bool>(),
        election_elapsed_ticks: any::<u32>(),
        election_timeout_ticks: any::<u32>(),
        pending_reads: any::<usize>(),
        progress: any::<Vec<ProgressStatus>>(),
    };
}

fn storage_literals() {
    let _ = InitialState { hard_state: any::<HardState>(), conf_state: any::<ConfState>() };
}

fn quorum_literals() {
    let _ = JointMajority { incoming: any::<Majority>(), outgoing: any::<Majority>() };
}

fn conf_change_kind_variants(value: ConfChangeKind) {
    match value {
        ConfChangeKind::AddVoter | ConfChangeKind::AddLearner | ConfChangeKind::Remove => {}
    }
}

fn transition_variants(value: Transition) {
    match value {
        Transition::Auto | Transition::Implicit | Transition::Explicit => {}
    }
}

fn read_only_option_variants(value: ReadOnlyOption) {
    match value {
        ReadOnlyOption::Safe | ReadOnlyOption::LeaseBased => {}
    }
}

fn entry_kind_variants(value: EntryKind) {
    match value {
        EntryKind::Normal | EntryKind::ConfChange | EntryKind::ConfChangeV2 => {}
    }
}

fn error_variants(value: Error) {
    match value {
        Error::NotLeader { leader } => is::<Option<NodeId>>(leader),
        Error::TransferInProgress { transferee } => is::<NodeId>(transferee),
        Error::UncommittedFull { bytes, bytes_max } => is::<(u64, u64)>((bytes, bytes_max)),
        Error::ConfChangePending { index } => is::<LogIndex>(index),
        Error::TermNotCommitted { term } => is::<Term>(term),
        Error::ConfChangeInvalid(inner) => is::<ConfChangeError>(inner),
        Error::RequestSnapshot { reason } => is::<&'static str>(reason),
        Error::MessageRefused { from, reason } => is::<(NodeId, MessageError)>((from, reason)),
        Error::Storage(inner) => is::<StorageError>(inner),
        Error::Config(inner) => is::<ConfigError>(inner),
    }
}

fn message_error_variants(value: MessageError) {
    match value {
        MessageError::WrongReceiver(inner) => is::<NodeId>(inner),
        MessageError::WrongTerm(inner) => is::<Term>(inner),
        MessageError::TermJump(inner) => is::<Term>(inner),
        MessageError::IndexTooLarge(inner) => is::<LogIndex>(inner),
        MessageError::EntriesBroken(inner) => is::<LogIndex>(inner),
        MessageError::ContradictsCommitted { index, commit } => {
            is::<(LogIndex, LogIndex)>((index, commit))
        }
        MessageError::CommitBeyondLog { commit, last_index } => {
            is::<(LogIndex, LogIndex)>((commit, last_index))
        }
        MessageError::AcknowledgesUnknown { index, last_index } => {
            is::<(LogIndex, LogIndex)>((index, last_index))
        }
        MessageError::SecondLeader(inner) => is::<NodeId>(inner),
        MessageError::WrongSender
        | MessageError::SnapshotMembership
        | MessageError::MalformedProposal => {}
    }
}

fn conf_change_error_variants(value: ConfChangeError) {
    match value {
        ConfChangeError::AlreadyJoint
        | ConfChangeError::NotJoint
        | ConfChangeError::NoVoters
        | ConfChangeError::NotSimple
        | ConfChangeError::ZeroId
        | ConfChangeError::Inconsistent
        | ConfChangeError::Malformed => {}
    }
}

fn config_error_variants(value: ConfigError) {
    match value {
        ConfigError::ElectionTimeoutTooShort {
            election_timeout_ticks,
            heartbeat_interval_ticks,
        } => is::<(u32, u32)>((election_timeout_ticks, heartbeat_interval_ticks)),
        ConfigError::AppliedBeyondLog { applied, last_index } => {
            is::<(LogIndex, LogIndex)>((applied, last_index))
        }
        ConfigError::ZeroId
        | ConfigError::ZeroHeartbeatInterval
        | ConfigError::ZeroInflight
        | ConfigError::LeaseWithoutCheckQuorum => {}
    }
}

fn message_body_variants(value: MessageBody) {
    match value {
        MessageBody::Propose(inner) => is::<Vec<Entry>>(inner),
        MessageBody::Append(inner) => is::<Append>(inner),
        MessageBody::AppendResponse(inner) => is::<AppendResponse>(inner),
        MessageBody::RequestVote(inner) => is::<VoteRequest>(inner),
        MessageBody::RequestVoteResponse(inner) => is::<VoteResponse>(inner),
        MessageBody::RequestPreVote(inner) => is::<VoteRequest>(inner),
        MessageBody::RequestPreVoteResponse(inner) => is::<VoteResponse>(inner),
        MessageBody::Snapshot(inner) => is::<Snapshot>(inner),
        MessageBody::Heartbeat { commit, context } => is::<(LogIndex, Bytes)>((commit, context)),
        MessageBody::HeartbeatResponse { commit, context } => {
            is::<(LogIndex, Bytes)>((commit, context))
        }
        MessageBody::ReadIndex { context } => is::<Bytes>(context),
        MessageBody::ReadIndexResponse { index, context } => {
            is::<(LogIndex, Bytes)>((index, context))
        }
        MessageBody::TransferLeader | MessageBody::TimeoutNow => {}
    }
}

fn role_variants(value: Role) {
    match value {
        Role::Follower | Role::PreCandidate | Role::Candidate | Role::Leader => {}
    }
}

fn progress_state_variants(value: ProgressState) {
    match value {
        ProgressState::Probe | ProgressState::Replicate | ProgressState::Snapshot => {}
    }
}

fn storage_error_variants(value: StorageError) {
    match value {
        StorageError::Corrupt(inner) => is::<String>(inner),
        StorageError::Compacted
        | StorageError::Unavailable
        | StorageError::SnapshotTemporarilyUnavailable
        | StorageError::LogTemporarilyUnavailable => {}
    }
}

fn vote_result_variants(value: VoteResult) {
    match value {
        VoteResult::Pending | VoteResult::Lost | VoteResult::Won => {}
    }
}

fn wire_error_variants(value: WireError) {
    match value {
        WireError::Protobuf(inner) => is::<String>(inner),
        WireError::MessageType(inner) => is::<i32>(inner),
        WireError::EntryType(inner) => is::<i32>(inner),
        WireError::Missing(inner) => is::<&'static str>(inner),
    }
}

fn conf_change_v2_functions() {
    let _: fn(ConfChangeKind, NodeId) -> ConfChangeV2 = ConfChangeV2::single;
    let _: fn() -> ConfChangeV2 = ConfChangeV2::leave_joint;
    let _: fn(&ConfChangeV2) -> bool = ConfChangeV2::is_leave_joint;
    let _: fn(&ConfChangeV2) -> Option<bool> = ConfChangeV2::enters_joint;
}

fn membership_functions() {
    let _: fn(&ConfState) -> Result<Membership, ConfChangeError> = Membership::restore;
    let _: fn(&Membership) -> ConfState = Membership::conf_state;
    let _: fn(&Membership) -> Result<(), ConfChangeError> = Membership::check;
    let _: fn(&Membership, NodeId) -> bool = Membership::contains;
    let _: fn(&Membership, &ConfChangeV2) -> Result<Membership, ConfChangeError> =
        Membership::with_change;
}

fn config_functions() {
    let _: fn(&Config) -> Result<(), ConfigError> = Config::validate;
}

fn entry_kind_functions() {
    let _: fn(EntryKind) -> bool = EntryKind::is_conf_change;
}

fn entry_functions() {
    let _: fn(&Entry) -> u64 = Entry::payload_bytes;
    let _: fn(&Entry) -> u64 = Entry::size_bytes;
}

fn conf_state_functions() {
    let _: fn(Vec<u64>, Vec<u64>) -> ConfState = ConfState::simple;
    let _: fn(&ConfState, NodeId) -> bool = ConfState::contains;
}

fn raw_node_functions() {
    let _: fn(&Config, MemStorage) -> Result<Node, Error> = RawNode::new;
    let _: fn(&mut Node) -> bool = RawNode::tick;
    let _: fn(&Node) -> u32 = RawNode::heartbeat_interval;
    let _: fn(&mut Node, u32) = RawNode::set_heartbeat_interval;
    let _: fn(&mut Node) -> bool = RawNode::campaign;
    let _: fn(&mut Node, bool) = RawNode::allow_campaign;
    let _: fn(&mut Node, LogIndex, Term, &ConfState) = RawNode::initialize_at;
    let _: fn(&mut Node, Message) -> Result<(), Error> = RawNode::step;
    let _: fn(&mut Node, Bytes, Bytes) -> Result<LogIndex, Error> = RawNode::propose;
    let _: fn(&mut Node, Bytes, &ConfChangeV2) -> Result<LogIndex, Error> =
        RawNode::propose_conf_change;
    let _: fn(&mut Node, &ConfChangeV2) -> Result<ConfState, Error> = RawNode::apply_conf_change;
    let _: fn(&mut Node, Bytes) = RawNode::read_index;
    let _: fn(&mut Node, NodeId) = RawNode::transfer_leader;
    let _: fn(&mut Node, NodeId) = RawNode::report_unreachable;
    let _: fn(&mut Node, NodeId, bool) = RawNode::report_snapshot;
    let _: fn(&mut Node) -> Result<(), Error> = RawNode::request_snapshot;
    let _: fn(&mut Node, LogIndex, Term) -> bool = RawNode::commit_if_matches;
    let _: fn(&mut Node, NodeId) = RawNode::mark_active;
    let _: fn(&mut Node, u32) = RawNode::forget_leader;
    let _: fn(&mut Node) = RawNode::resign;
    let _: fn(&mut Node) = RawNode::ping_if_idle;
    let _: fn(&mut Node) = RawNode::ping;
    let _: fn(&mut Node, bool) -> Vec<Message> = RawNode::take_heartbeat_messages;
    let _: fn(&mut Node, bool) = RawNode::defer_apply;
    let _: fn(&mut Node, bool) = RawNode::defer_acknowledgements;
    let _: fn(&Node) -> bool = RawNode::has_deferred_acknowledgements;
    let _: fn(&mut Node, &[NodeId]) = RawNode::suspend_replication;
    let _: fn(&Node, NodeId) -> bool = RawNode::is_suspended;
    let _: fn(&Node) -> bool = RawNode::has_pending_conf_change;
    let _: fn(&mut Node) = RawNode::retry_appends;
    let _: fn(&Node) -> bool = RawNode::has_ready;
    let _: fn(&mut Node) -> Ready = RawNode::ready;
    let _: fn(&mut Node, &Ready) = RawNode::advance_append_async;
    let _: fn(&mut Node, u64) = RawNode::on_persist;
    let _: fn(&Node) -> bool = RawNode::awaits_persist;
    let _: fn(&mut Node, LogIndex) = RawNode::advance_apply_to;
    let _: fn(&mut Node, Ready) = RawNode::advance;
    let _: fn(&Node) -> &RaftLog<MemStorage> = RawNode::log;
    let _: fn(&Node) -> &MemStorage = RawNode::storage;
    let _: fn(&mut Node) -> &mut MemStorage = RawNode::storage_mut;
    let _: fn(&Node) -> Status = RawNode::status;
    let _: fn(&Node) -> NodeId = RawNode::id;
    let _: fn(&Node) -> Role = RawNode::role;
    let _: fn(&Node) -> Option<NodeId> = RawNode::leader_id;
    let _: fn(&Node) -> u32 = RawNode::election_elapsed_ticks;
    let _: fn(&Node) -> Term = RawNode::term;
    let _: fn(&Node) -> LogIndex = RawNode::commit_index;
    let _: fn(&Node) -> LogIndex = RawNode::applied_index;
    let _: fn(&Node) -> LogIndex = RawNode::persisted_index;
    let _: fn(&Node) -> LogIndex = RawNode::last_index;
    let _: fn(&Node) -> bool = RawNode::is_replicating;
    let _: fn(&Node) -> bool = RawNode::is_term_committed;
}

fn raft_log_functions() {
    let _: fn(&RaftLog<MemStorage>) -> LogIndex = RaftLog::first_index;
    let _: fn(&RaftLog<MemStorage>) -> LogIndex = RaftLog::last_index;
    let _: fn(&RaftLog<MemStorage>) -> Term = RaftLog::last_term;
    let _: fn(&RaftLog<MemStorage>) -> LogIndex = RaftLog::committed;
    let _: fn(&RaftLog<MemStorage>) -> LogIndex = RaftLog::persisted;
    let _: fn(&RaftLog<MemStorage>) -> LogIndex = RaftLog::applied;
    let _: fn(&RaftLog<MemStorage>, LogIndex) -> Result<Term, StorageError> = RaftLog::term;
    let _: fn(&RaftLog<MemStorage>, LogIndex, Term) -> bool = RaftLog::matches;
    let _: fn(&RaftLog<MemStorage>, LogIndex, LogIndex, u64) -> Result<Vec<Entry>, StorageError> =
        RaftLog::entries;
}

fn mem_storage_functions() {
    let _: fn(Vec<u64>) -> MemStorage = MemStorage::with_voters;
    let _: fn(&mut MemStorage, &[Entry]) = MemStorage::append;
    let _: fn(&mut MemStorage, LogIndex) = MemStorage::compact;
    let _: fn(&mut MemStorage, &Snapshot) = MemStorage::install;
}

fn message_body_functions() {
    let _: fn(&MessageBody) -> bool = MessageBody::is_heartbeat;
    let _: fn(&MessageBody) -> &'static str = MessageBody::name;
}

fn ready_functions() {
    let _: fn(&Ready) -> bool = Ready::has_write;
}

fn majority_functions() {
    let _: fn(&mut Majority, NodeId) -> bool = Majority::insert;
    let _: fn(&mut Majority, NodeId) -> bool = Majority::remove;
    let _: fn(&Majority, NodeId) -> bool = Majority::contains;
    let _: fn(&Majority) -> &[NodeId] = Majority::as_slice;
    let _: fn(&Majority) -> usize = Majority::len;
    let _: fn(&Majority) -> bool = Majority::is_empty;
    let _: fn(&Majority) -> usize = Majority::quorum;
    let _: fn(&Majority, fn(NodeId) -> u64) -> u64 = Majority::quorum_value;
    let _: fn(&Majority, fn(NodeId) -> Option<bool>) -> VoteResult = Majority::vote_result;
}

fn joint_majority_functions() {
    let _: fn(&JointMajority) -> bool = JointMajority::is_joint;
    let _: fn(&JointMajority, NodeId) -> bool = JointMajority::contains;
    let _: fn(&JointMajority, NodeId) -> bool = JointMajority::is_only;
    let _: fn(&JointMajority, fn(NodeId) -> u64) -> u64 = JointMajority::quorum_value;
    let _: fn(&JointMajority, fn(NodeId) -> Option<bool>) -> VoteResult =
        JointMajority::vote_result;
}

fn node_id_functions() {
    let _: fn(NodeId) -> u64 = NodeId::get;
    let _: fn(u64) -> Option<NodeId> = NodeId::from_wire;
}

fn term_functions() {
    let _: fn(Term) -> u64 = Term::get;
    let _: fn(Term) -> Term = Term::next;
}

fn log_index_functions() {
    let _: fn(LogIndex) -> u64 = LogIndex::get;
    let _: fn(LogIndex) -> LogIndex = LogIndex::next;
    let _: fn(LogIndex) -> LogIndex = LogIndex::prev;
    let _: fn(LogIndex, LogIndex) -> u64 = LogIndex::distance_from;
}

fn wire_functions() {
    let _: fn(&Message) -> Option<Brief> = wire::message_to_compact;
    let _: fn(Brief) -> Option<Message> = wire::message_from_compact;
    let _: fn(Message) -> Bytes = wire::encode_message;
    let _: fn(Bytes) -> Result<Message, WireError> = wire::decode_message;
    let _: fn(Message) -> eraftpb::Message = wire::message_to_proto;
    let _: fn(eraftpb::Message) -> Result<Message, WireError> = wire::message_from_proto;
    let _: fn(Entry) -> eraftpb::Entry = wire::entry_to_proto;
    let _: fn(eraftpb::Entry) -> Result<Entry, WireError> = wire::entry_from_proto;
    let _: fn(HardState) -> eraftpb::HardState = wire::hard_state_to_proto;
    let _: fn(eraftpb::HardState) -> HardState = wire::hard_state_from_proto;
    let _: fn(&ConfState) -> eraftpb::ConfState = wire::conf_state_to_proto;
    let _: fn(eraftpb::ConfState) -> ConfState = wire::conf_state_from_proto;
    let _: fn(Snapshot) -> eraftpb::Snapshot = wire::snapshot_to_proto;
    let _: fn(eraftpb::Snapshot) -> Result<Snapshot, WireError> = wire::snapshot_from_proto;
    let _: fn(&ConfChangeV2) -> Bytes = wire::encode_conf_change;
    let _: fn(&Entry) -> Result<ConfChangeV2, ConfChangeError> = wire::decode_conf_change;
}

#[test]
#[expect(deprecated, reason = "the earlier names are what is tested")]
fn planted_bugs_can_be_named_and_stay_off() {
    let bugs: [planted::Bug; 22] = planted::Bug::ALL;
    for bug in bugs {
        planted::activate(Some(bug));
        assert!(!planted::planted(bug));
    }
}
