//! What the client leaves out for servers of release 0.1.5. The next release deletes this file.

use proto::version::Version;

/// Whether a store of this version must not be asked for `ChangedRanges`. Nodes of 0.1.5 do not
/// serve the call, and a store's record does not tell whether it is part of a node.
pub(crate) fn lacks_changed_ranges(store: Option<Version>) -> bool {
    store.is_some_and(|version| version <= Version::new([0, 1, 5]))
}
