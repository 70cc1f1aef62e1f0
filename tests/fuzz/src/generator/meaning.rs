//! What a valid value of a field is, judged by its name. Fields that are not listed get small
//! values of their type.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    Any,
    /// A value leads to an early refusal.
    Unset,
    /// A value hides the other fields.
    Rare,
    OneOf(&'static [u64]),
    Address,
    ClusterId,
    StoreId,
    SenderStoreId,
    RegionId,
    NewId,
    ConfVersion,
    Version,
    PeerId,
    SenderId,
    Peer,
    Sender,
    Region,
    Term,
    Index,
    /// The index of the entry before those of the message.
    PreviousIndex,
    EntryIndex,
    StartTs,
    LaterTs,
    Key,
    StartKey,
    EndKey,
    SplitKey,
    Boundary,
    LockMutation,
    Command,
}

impl Meaning {
    pub(super) fn of(message: &str, field: &str) -> Meaning {
        use Meaning::*;
        match (message, field) {
            _ if field.contains("addr") || field.to_lowercase().contains("url") => Address,
            (_, "cluster_id") => ClusterId,
            ("NewRegion", _) => NewId,
            (_, "region_id" | "region_ids" | "source_region_id") | ("Region", "id") => RegionId,
            (_, "peer" | "to_peer" | "leader") => Peer,
            (_, "context" | "region_epoch") if message != "Entry" && message != "Message" => Any,
            ("Context" | "Entry" | "Message", "context") | ("Context", _) => Unset,
            (_, "store_id" | "to_store_id") | ("Store", "id") => StoreId,
            (_, "from_store_id") => SenderStoreId,
            (_, "from_peer") => Sender,
            (_, "to" | "peer_id") => PeerId,
            (_, "from") => SenderId,
            (_, "region" | "regions" | "target" | "source") if message != "Split" => Region,
            (_, "conf_ver") => ConfVersion,
            ("RegionEpoch" | "Command" | "ChangePeers", "version") => Version,
            (_, "term" | "log_term" | "commit_term") => Term,
            ("Message", "index") => PreviousIndex,
            ("Entry", "index") => EntryIndex,
            (_, "index" | "commit" | "reject_hint") => Index,
            ("Entry", "data") | ("Brief", "commands") => Command,
            (_, "msg_type") => OneOf(&[3, 3, 3, 3, 4, 4, 4, 5, 6, 8, 8, 9, 14, 17, 18]),
            (_, "wait_timeout") => OneOf(&[u64::MAX, u64::MAX, 1]),
            ("Mutation", "op") => OneOf(&[0, 0, 0, 1, 2, 4, 6]),
            ("PessimisticLockRequest", "mutations") => LockMutation,
            (_, "client_id" | "sequence") => OneOf(&[1, 2, 3]),
            (_, "start_version" | "lock_ts" | "txn") => StartTs,
            (_, "version" | "commit_version" | "max_version" | "status") => LaterTs,
            (_, "briefs" | "extra_msg" | "min_commit_ts" | "max_commit_ts" | "secondaries") => Rare,
            ("PrewriteRequest", "for_update_ts") | (_, "pessimistic_actions" | "txn_infos") => Rare,
            ("RaftMessage", "ping" | "removed_at") => Rare,
            _ if field.ends_with("_ts") => LaterTs,
            ("Split", "keys") => Boundary,
            (_, "start_key") => StartKey,
            (_, "end_key") => EndKey,
            (_, "key" | "keys" | "primary_lock" | "primary_key") => Key,
            (_, "split_keys") => SplitKey,
            (_, "admin" | "open_session" | "entry_type" | "snapshot" | "request_snapshot")
            | (_, "is_tombstone" | "incarnations" | "error" | "ttls" | "force" | "sample_step")
            | (_, "is_txn_file" | "txn_file_chunks" | "for_update_ts_constraints" | "split_key")
            | ("Store", "state" | "node_state" | "physically_destroyed" | "revision")
            | (_, "keyspace_scope" | "incarnation" | "earlier_incarnations") => Unset,
            _ => Any,
        }
    }
}
