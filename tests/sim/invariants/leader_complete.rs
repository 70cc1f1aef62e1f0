//! I3, leader completeness (Raft thesis fig. 3.2, §3.6): a committed entry is in the log of every
//! later leader.
//!
//! An entry counts as committed when a store applies it. The term of the commit is unknown, but at
//! most the highest term in any message so far, so leaders of higher terms must have the entry. The
//! append messages of a leader show its log.

use super::{Failure, Sent};
use proto::eraftpb::MessageType;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
struct Committed {
    term: u64,
    /// Leaders of later terms must have the entry.
    committed_by_term: u64,
}

#[derive(Debug, Default)]
struct Group {
    term_max: u64,
    committed: BTreeMap<u64, Committed>,
}

/// Committed entries by region and index.
#[derive(Debug, Default)]
pub struct LeaderComplete {
    groups: BTreeMap<u64, Group>,
}

impl LeaderComplete {
    /// A store applies an entry.
    pub fn committed(&mut self, region: u64, index: u64, term: u64) {
        let group = self.groups.entry(region).or_default();
        let committed_by_term = group.term_max.max(term);
        group.committed.entry(index).or_insert(Committed { term, committed_by_term });
    }

    /// The term of a committed entry.
    pub fn term(&self, region: u64, index: u64) -> Option<u64> {
        Some(self.groups.get(&region)?.committed.get(&index)?.term)
    }

    /// Checks a sent message.
    pub fn sent(&mut self, sent: Sent<'_>) -> Result<(), Failure> {
        let message = sent.message;
        let group = self.groups.entry(sent.region).or_default();
        group.term_max = group.term_max.max(message.term);
        if sent.kind() != MessageType::MsgAppend {
            return Ok(());
        }
        let before = (message.index, message.log_term);
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        for (index, term) in std::iter::once(before).chain(entries) {
            let Some(committed) = group.committed.get(&index) else { continue };
            if committed.committed_by_term < message.term && committed.term != term {
                let what = format!(
                    "peer {} leads region {} in term {} with entry {index} of term {term}, but an \
                     entry of term {} was committed there in term {} or before",
                    message.from,
                    sent.region,
                    message.term,
                    committed.term,
                    committed.committed_by_term,
                );
                return Err(Failure::new("I3 leader completeness", what));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use proto::eraftpb::Message;

    fn append(from: u64, term: u64, index: u64, log_term: u64) -> Message {
        let mut message = Message { from, term, index, log_term, ..Default::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message
    }

    #[test]
    fn a_leader_without_a_committed_entry_is_detected() {
        let mut checker = LeaderComplete::default();
        let send = |checker: &mut LeaderComplete, message: Message| {
            checker.sent(Sent { region: 1, store: 0, message: &message })
        };
        assert_eq!(send(&mut checker, append(1, 2, 9, 1)), Ok(()));
        checker.committed(1, 9, 1);
        // A deposed leader may have another entry there, a later leader may not.
        assert_eq!(send(&mut checker, append(2, 2, 9, 2)), Ok(()));
        assert_eq!(send(&mut checker, append(3, 3, 9, 1)), Ok(()));
        assert_fails(send(&mut checker, append(3, 4, 9, 2)), "I3 leader completeness");
    }
}
