//! Earlier names of public functions and types, so that callers that use them still compile.

mod compact_message;

pub use compact_message::{CompactBody, CompactMessage};

use crate::conf_change::Membership;
use crate::quorum::{JointMajority, Majority};
use crate::{
    ConfChangeError, ConfChangeV2, ConfState, LogIndex, Message, NodeId, RawNode, Storage, Term,
};

impl<S: Storage> RawNode<S> {
    /// Earlier name of [`RawNode::initialize_at`].
    pub fn begin_at(&mut self, index: LogIndex, term: Term, state: &ConfState) {
        self.initialize_at(index, term, state);
    }

    /// Earlier name of [`RawNode::commit_if_matches`].
    pub fn learn_commit(&mut self, index: LogIndex, term: Term) -> bool {
        self.commit_if_matches(index, term)
    }

    /// Earlier name of [`RawNode::mark_active`].
    pub fn heard_of(&mut self, id: NodeId) {
        self.mark_active(id);
    }

    /// Earlier name of [`RawNode::forget_leader`].
    pub fn give_up_leader(&mut self, wait_ticks: u32) {
        self.forget_leader(wait_ticks);
    }

    /// Earlier name of [`RawNode::ping_if_idle`].
    pub fn beat(&mut self) {
        self.ping_if_idle();
    }

    /// Like [`RawNode::take_heartbeat_messages`], if all of them have a compact form.
    pub fn take_heartbeats(&mut self, settled: bool, heartbeats: &mut Vec<CompactMessage>) {
        let has_compact_form = |message: &Message| CompactMessage::from_message(message).is_some();
        let taken = self.take_heartbeats_if(settled, has_compact_form);
        heartbeats.extend(taken.iter().filter_map(CompactMessage::from_message));
    }

    /// Earlier name of [`RawNode::take_heartbeats`].
    pub fn take_beats(&mut self, settled: bool, heartbeats: &mut Vec<CompactMessage>) {
        self.take_heartbeats(settled, heartbeats);
    }

    /// Earlier name of [`RawNode::defer_apply`].
    pub fn keep_committed(&mut self, keep: bool) {
        self.defer_apply(keep);
    }
}

impl CompactMessage {
    /// Earlier name of [`CompactMessage::from_message`].
    pub fn of(message: &Message) -> Option<CompactMessage> {
        CompactMessage::from_message(message)
    }

    /// Earlier name of [`CompactMessage::into_message`].
    pub fn to_message(self) -> Message {
        self.into_message()
    }

    /// Earlier name of [`CompactMessage::is_heartbeat`].
    pub fn is_beat(&self) -> bool {
        self.is_heartbeat()
    }

    /// Earlier name of [`CompactMessage::is_response`].
    pub fn is_answer(&self) -> bool {
        self.is_response()
    }
}

impl Membership {
    /// Earlier name of [`Membership::with_change`].
    pub fn changed(&self, change: &ConfChangeV2) -> Result<Membership, ConfChangeError> {
        self.with_change(change)
    }
}

impl Majority {
    /// Earlier name of [`Majority::quorum_value`].
    pub fn reached(&self, value_of: impl Fn(NodeId) -> u64) -> u64 {
        self.quorum_value(value_of)
    }
}

impl JointMajority {
    /// Earlier name of [`JointMajority::quorum_value`].
    pub fn reached(&self, value_of: impl Fn(NodeId) -> u64) -> u64 {
        self.quorum_value(value_of)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use crate::quorum::Majority;
    use crate::{Brief, BriefBody, LogIndex, Message, MessageBody, NodeId, Term};

    #[test]
    fn earlier_names_return_the_same_results() {
        let body = MessageBody::Heartbeat { commit: LogIndex(3), context: Bytes::new() };
        let heartbeat = Message { to: NodeId(2), from: NodeId(1), term: Term(4), body };
        let compact = Brief::of(&heartbeat).unwrap();
        assert_eq!(compact.body, BriefBody::Heartbeat { round: 0 });
        assert!(compact.is_beat() && !compact.is_answer());
        assert_eq!(compact.to_message(), heartbeat);

        let voters: Majority = [1, 2, 3].map(NodeId).into_iter().collect();
        assert_eq!(voters.reached(|id| id.0 * 10), 20);
    }
}
