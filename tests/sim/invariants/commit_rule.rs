//! The commit rule (Raft thesis §3.6.2): a leader commits by counting replicas only for entries of
//! its own term. Earlier entries are committed with them. Violations rarely cause visible damage
//! (figure 3.7), so the commit index itself is checked.
//!
//! If a leader's append carries a commit index above all that were known before, the entry at that
//! index must be of the leader's term. Heartbeats carry the commit index limited to what the
//! receiver has, so they are no evidence against the sender, but a later leader may know the index
//! from one. Votes carry commit indexes, too.

use super::{Failure, Sent};
use proto::eraftpb::MessageType;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
struct Known {
    /// Highest commit index in an append or vote, or applied.
    commit: u64,
    /// Highest commit index in the heartbeats of each term.
    heartbeats: BTreeMap<u64, u64>,
}

impl Known {
    /// The commit index that a new leader of `term` may already know.
    fn before(&self, term: u64) -> u64 {
        let heard = self.heartbeats.range(..term).map(|(_, commit)| *commit).max();
        self.commit.max(heard.unwrap_or_default())
    }
}

/// The known commit index of each region.
#[derive(Debug, Default)]
pub struct CommitRule {
    known: BTreeMap<u64, Known>,
}

impl CommitRule {
    /// An entry was applied, so its index is committed.
    pub fn committed(&mut self, region: u64, index: u64) {
        let known = self.known.entry(region).or_default();
        known.commit = index.max(known.commit);
    }

    /// Checks a sent message. `term_at` reads the sender's log.
    pub fn sent(
        &mut self,
        sent: Sent<'_>,
        term_at: impl FnOnce(u64) -> Option<u64>,
    ) -> Result<(), Failure> {
        use MessageType as T;
        let message = sent.message;
        let known = self.known.entry(sent.region).or_default();
        match sent.kind() {
            T::MsgHeartbeat => {
                let highest = known.heartbeats.entry(message.term).or_default();
                *highest = message.commit.max(*highest);
                return Ok(());
            }
            T::MsgRequestVote
            | T::MsgRequestPreVote
            | T::MsgRequestVoteResponse
            | T::MsgRequestPreVoteResponse => {
                known.commit = message.commit.max(known.commit);
                return Ok(());
            }
            T::MsgAppend if message.commit > known.before(message.term) => {}
            _ => return Ok(()),
        }
        known.commit = message.commit;
        match term_at(message.commit) {
            Some(term) if term != message.term => {
                let what = format!(
                    "peer {} of region {} in term {} commits up to {}, an entry of term {term}",
                    message.from, sent.region, message.term, message.commit
                );
                Err(Failure::new("I3 commit rule", what))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use proto::eraftpb::Message;

    #[test]
    fn committing_an_entry_of_an_earlier_term_is_detected() {
        let mut checker = CommitRule::default();
        let mut send = |term, commit, term_at| {
            let mut message = Message { from: 1, term, commit, ..Default::default() };
            message.set_msg_type(MessageType::MsgAppend);
            checker.sent(Sent { region: 1, store: 0, message: &message }, |_| Some(term_at))
        };
        assert_eq!(send(3, 9, 3), Ok(()));
        assert_eq!(send(4, 9, 3), Ok(()));
        assert_fails(send(4, 10, 3), "I3 commit rule");
    }
}
