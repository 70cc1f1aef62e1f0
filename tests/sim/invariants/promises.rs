//! I6 (Raft thesis §3.4, §3.8): what a peer has promised in a message still holds after a restart.
//!
//! Messages contain three promises: the term never decreases (all messages except pre-votes), there
//! is one vote per term (including the vote for itself), and acknowledged entries are persisted.
//! The first two are checked with later messages, the third on the disk after a restart.

use super::{Failure, Sent};
use proto::eraftpb::MessageType;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default)]
struct Promised {
    term: u64,
    /// Highest index acknowledged to the leader of `term`.
    acknowledged: u64,
}

/// The promises of each peer.
#[derive(Debug, Default)]
pub struct Promises {
    promised: BTreeMap<(u64, u64), Promised>,
    /// Candidate by region, peer and term.
    votes: BTreeMap<(u64, u64, u64), u64>,
}

impl Promises {
    /// Checks a sent message.
    pub fn sent(&mut self, sent: Sent<'_>) -> Result<(), Failure> {
        use MessageType as T;
        let message = sent.message;
        let region = sent.region;
        let peer = message.from;
        let term = message.term;
        match sent.kind() {
            // These messages carry no term, or that of a future election.
            T::MsgRequestPreVote | T::MsgRequestPreVoteResponse => return Ok(()),
            T::MsgPropose | T::MsgReadIndex | T::MsgTransferLeader => return Ok(()),
            T::MsgRequestVote => self.vote(region, peer, term, peer)?,
            T::MsgRequestVoteResponse if !message.reject => {
                self.vote(region, peer, term, message.to)?;
            }
            _ => {}
        }
        if term == 0 {
            return Ok(());
        }
        let promised = self.promised.entry((region, peer)).or_default();
        if term < promised.term {
            let what = format!(
                "peer {peer} of region {region} sends a message in term {term} after one in term \
                 {}",
                promised.term
            );
            return Err(Failure::new("I6 promises survive restarts", what));
        }
        if term > promised.term {
            *promised = Promised { term, acknowledged: 0 };
        }
        if sent.kind() == T::MsgAppendResponse && !message.reject {
            promised.acknowledged = promised.acknowledged.max(message.index);
        }
        Ok(())
    }

    fn vote(&mut self, region: u64, peer: u64, term: u64, candidate: u64) -> Result<(), Failure> {
        let first = *self.votes.entry((region, peer, term)).or_insert(candidate);
        if first == candidate {
            return Ok(());
        }
        let what = format!(
            "peer {peer} of region {region} voted for {first} and for {candidate} in term {term}"
        );
        Err(Failure::new("I6 promises survive restarts", what))
    }

    /// Checks the term of a running peer.
    pub fn check_term(&self, region: u64, peer: u64, term: u64) -> Result<(), Failure> {
        match self.promised.get(&(region, peer)) {
            Some(promised) if term < promised.term => {
                let what = format!(
                    "peer {peer} of region {region} is in term {term}, but has sent messages in \
                     term {}",
                    promised.term
                );
                Err(Failure::new("I6 promises survive restarts", what))
            }
            _ => Ok(()),
        }
    }

    /// Checks the state that a restarted peer finds on its disk.
    pub fn restarted(
        &self,
        region: u64,
        peer: u64,
        term: u64,
        last_index: u64,
    ) -> Result<(), Failure> {
        let Some(promised) = self.promised.get(&(region, peer)) else { return Ok(()) };
        let fail = |what: String| Err(Failure::new("I6 promises survive restarts", what));
        if term < promised.term {
            return fail(format!(
                "peer {peer} of region {region} restarts in term {term}, but has sent messages in \
                 term {}",
                promised.term
            ));
        }
        // In a later term the entries may have been overwritten.
        if term == promised.term && last_index < promised.acknowledged {
            return fail(format!(
                "peer {peer} of region {region} restarts with a log up to {last_index}, but has \
                 acknowledged {} in term {term}",
                promised.acknowledged
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use proto::eraftpb::Message;

    fn say(checker: &mut Promises, kind: MessageType, message: Message) -> Result<(), Failure> {
        let mut message = message;
        message.set_msg_type(kind);
        checker.sent(Sent { region: 1, store: 0, message: &message })
    }

    fn message(from: u64, to: u64, term: u64, index: u64) -> Message {
        Message { from, to, term, index, ..Default::default() }
    }

    #[test]
    fn a_second_vote_in_a_term_is_detected() {
        let mut checker = Promises::default();
        let kind = MessageType::MsgRequestVoteResponse;
        assert_eq!(say(&mut checker, kind, message(1, 2, 5, 0)), Ok(()));
        assert_eq!(say(&mut checker, kind, message(1, 2, 5, 0)), Ok(()));
        assert_fails(say(&mut checker, kind, message(1, 3, 5, 0)), "voted for 2 and for 3");
        assert_fails(
            say(&mut checker, MessageType::MsgRequestVote, message(1, 3, 5, 0)),
            "voted for 2 and for 1",
        );
    }

    #[test]
    fn a_lost_term_or_entry_is_detected() {
        let mut checker = Promises::default();
        let kind = MessageType::MsgAppendResponse;
        assert_eq!(say(&mut checker, kind, message(1, 2, 5, 20)), Ok(()));
        assert_eq!(checker.check_term(1, 1, 5), Ok(()));
        assert_fails(checker.check_term(1, 1, 4), "is in term 4");
        assert_eq!(checker.restarted(1, 1, 5, 20), Ok(()));
        assert_eq!(checker.restarted(1, 1, 6, 10), Ok(()));
        assert_fails(checker.restarted(1, 1, 4, 20), "restarts in term 4");
        assert_fails(checker.restarted(1, 1, 5, 19), "I6 promises survive restarts");
        assert_fails(say(&mut checker, kind, message(1, 2, 4, 20)), "sends a message in term 4");
    }
}
