//! A follower defers committed entries until its next review: no client waits for them, and one
//! large batch costs far less than many small ones. That is one tick, and up to an election timeout
//! where many regions are active (`store/visits.rs`). Entries other than plain writes do not wait.

use raft::{Entry, LogIndex};

use super::Peer;
use crate::command;
use crate::config::Config;

/// Bytes of committed entries that a follower defers.
const DEFERRED_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct DeferredApply {
    /// Bytes of the entries appended since entries were last given to the applier.
    deferred_bytes: u64,
    /// Index of the last admin or membership entry.
    last_admin_index: LogIndex,
}

impl DeferredApply {
    pub(super) fn on_appended(&mut self, entries: &[Entry]) {
        self.deferred_bytes += entries.iter().map(Entry::size_bytes).sum::<u64>();
        let is_admin =
            |entry: &&Entry| entry.kind.is_conf_change() || !command::is_write(&entry.data);
        if let Some(entry) = entries.iter().rfind(is_admin) {
            self.last_admin_index = entry.index;
        }
    }

    /// The applier was given entries.
    pub(super) fn on_handed_over(&mut self) {
        self.deferred_bytes = 0;
    }

    /// Whether committed entries behind `handed` may wait for more.
    pub(super) fn may_defer_apply(&self, handed: LogIndex, config: &Config) -> bool {
        // The store's limit does not count deferred entries, so they are only a small part of it.
        let bytes_max = DEFERRED_BYTES_MAX.min(config.unapplied_bytes_max / 16);
        self.last_admin_index <= handed && self.deferred_bytes <= bytes_max
    }
}

impl Peer {
    pub(super) fn has_deferred_entries(&self) -> bool {
        self.raft.commit_index() > self.apply.handed_index()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Epoch};

    fn entry(index: u64, data: bytes::Bytes) -> Entry {
        Entry { index: LogIndex(index), data, ..Entry::default() }
    }

    #[test]
    fn only_plain_writes_are_deferred() {
        let mut deferred = DeferredApply::default();
        let config = Config::new(1, 1.into());
        let epoch = Epoch { conf_ver: 1, version: 1 };
        let write = Command::Write { epoch, requests: Vec::new() }.encode();
        deferred.on_appended(&[entry(6, write.clone())]);
        assert!(deferred.may_defer_apply(LogIndex(5), &config));
        deferred.on_appended(&[entry(7, Command::ComputeHash.encode()), entry(8, write)]);
        assert!(!deferred.may_defer_apply(LogIndex(6), &config));
        assert!(deferred.may_defer_apply(LogIndex(7), &config));
        deferred.on_appended(&[entry(9, vec![0; 1 << 17].into())]);
        assert!(!deferred.may_defer_apply(LogIndex(9), &config), "too many bytes");
        deferred.on_handed_over();
        assert!(deferred.may_defer_apply(LogIndex(9), &config));
    }
}
