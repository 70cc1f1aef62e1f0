//! I1, election safety (Raft thesis fig. 3.2, §3.4): at most one leader is elected in a term.
//!
//! A peer is a leader if it sends messages that only leaders send.

use super::{Failure, Sent};
use proto::eraftpb::MessageType;
use std::collections::BTreeMap;

/// Leaders by region and term.
#[derive(Debug, Default)]
pub struct OneLeader {
    leaders: BTreeMap<(u64, u64), u64>,
}

impl OneLeader {
    /// Checks a sent message.
    pub fn sent(&mut self, sent: Sent<'_>) -> Result<(), Failure> {
        if !is_of_leader(sent.kind()) {
            return Ok(());
        }
        let region = sent.region;
        let term = sent.message.term;
        let from = sent.message.from;
        let leader = *self.leaders.entry((region, term)).or_insert(from);
        if leader == from {
            return Ok(());
        }
        let what = format!("peers {leader} and {from} both lead region {region} in term {term}");
        Err(Failure::new("I1 one leader per term", what))
    }

    /// Number of leaders seen.
    pub fn count(&self) -> usize {
        self.leaders.len()
    }

    /// The leader of a term, if it has sent a message.
    pub fn leader(&self, region: u64, term: u64) -> Option<u64> {
        self.leaders.get(&(region, term)).copied()
    }
}

/// Whether only leaders send such messages.
pub fn is_of_leader(kind: MessageType) -> bool {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgSnapshot, MsgTimeoutNow};
    matches!(kind, MsgAppend | MsgHeartbeat | MsgSnapshot | MsgTimeoutNow)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use proto::eraftpb::Message;

    #[test]
    fn two_leaders_of_a_term_are_detected() {
        let mut checker = OneLeader::default();
        let mut send = |from, term| {
            let mut message = Message { from, term, ..Default::default() };
            message.set_msg_type(MessageType::MsgAppend);
            checker.sent(Sent { region: 1, store: 0, message: &message })
        };
        assert_eq!(send(1, 5), Ok(()));
        assert_eq!(send(2, 6), Ok(()));
        assert_eq!(send(1, 5), Ok(()));
        assert_fails(send(2, 5), "I1 one leader per term");
    }
}
