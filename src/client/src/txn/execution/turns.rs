//! Lets commits of the same keys take turns.
//!
//! A prewrite is sent to all its regions at once, and does not wait there. If two commits do that
//! with the same keys, each may get some of the locks, and one has to give its locks back. With
//! many commits, hardly any gets all. So a guarded commit that has met a lock goes on *in key
//! order*: one part at a time, each of which waits in the queue of its key at the store. No circle
//! of waits can form among such commits, and a queue serves the oldest first.
//!
//! A commit that already holds a higher key cannot go on that way, and soon fails. Its next attempt
//! is in key order from the start, because the client remembers the contended key.

use bytes::Bytes;
use proto::kvrpcpb::{LockInfo, Mutation};

use super::Execution;
use crate::core::split::cut_after;
use crate::core::txn_command::{Answer, Command};

impl Execution {
    /// Lets the prewrite of these mutations go on in key order, at once if they are contended.
    pub(in crate::txn) fn allow_turns(&mut self, mutations: &[Mutation]) {
        self.may_take_turns = true;
        let now = self.client.now();
        if self.client.with_core(|core| core.contended.has_any_of(mutations, now)) {
            self.fan_out.keep_key_order();
        }
    }

    /// Other transactions keep locking `key`, which is the lowest key that has blocked this round.
    pub(super) fn queue_behind(&mut self, key: &Bytes) {
        let now = self.client.now();
        self.client.with_core(|core| core.contended.note(key, now));
        let first_blocked = self.blocked.iter().flat_map(Command::keys).min();
        let mut held = self.answered.iter().flat_map(|(part, _)| part.keys());
        if held.all(|held| Some(held) < first_blocked) {
            self.fan_out.keep_key_order();
        }
    }

    /// Keeps keys contended for as long as others commit them while this prewrite is under way.
    pub(super) fn note_turn(&self, part: &Command, answer: &Answer) {
        if let (Command::Prewrite(part), Answer::Prewrite(answer)) = (part, answer)
            && answer.follows > part.start_version
        {
            let now = self.client.now();
            self.client.with_core(|core| core.contended.renew(&part.mutations, now));
        }
    }

    /// The parts to send in place of one that has waited in vain. Its keys may never be free at the
    /// same time, so those up to the first lock go alone.
    pub(super) fn after_vain_wait(&self, part: Command, locks: &[LockInfo]) -> Vec<Command> {
        match (&part, locks.iter().map(|lock| &lock.key).min()) {
            (Command::Prewrite(whole), Some(first)) if !self.fan_out.is_lost() => {
                cut_after(whole, first)
            }
            _ => vec![part],
        }
    }
}
