//! The persisted state of a store, and how an administrator's decision changes it.

use proto::metapb::{self, NodeState, StoreState};

/// A change of a store's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StateChange {
    /// The store takes part, or does so again.
    Serve,
    /// The store serves while its peers are moved away.
    Drain,
    /// The store will not return: its peers are replaced.
    MarkLost,
    /// Another store has taken its place: its peers are replaced, unless it returns before that.
    Replace,
    /// The store is removed for good. It has no peers, or a recovery does without them.
    Remove,
}

/// The record of a store after the change.
pub(super) fn with_state(mut meta: metapb::Store, change: StateChange) -> metapb::Store {
    let (state, node_state) = match change {
        StateChange::Serve => (StoreState::Up, NodeState::Serving),
        StateChange::Drain | StateChange::MarkLost => (StoreState::Offline, NodeState::Removing),
        // The node state alone tells it from a store that was given up, and earlier versions treat
        // both the same.
        StateChange::Replace => (StoreState::Offline, NodeState::Serving),
        StateChange::Remove => (StoreState::Tombstone, NodeState::Removed),
    };
    meta.set_state(state);
    meta.set_node_state(node_state);
    meta.physically_destroyed = match change {
        StateChange::Serve | StateChange::Drain => false,
        StateChange::MarkLost | StateChange::Replace => true,
        StateChange::Remove => meta.physically_destroyed,
    };
    meta
}
