//! `RaftBatch`: the whole and the compact form of a message say the same, and a leader, a follower
//! and a store without the region handle any sequence of messages.

use prost::Message as _;
use proto::eraftpb::{Entry, MessageType};
use proto::flotillapb::RaftBatch;
use proto::raft_serverpb::RaftMessage;
use raft::wire;
use raftstore::StoreMsg;
use raftstore::store::unpack;

use super::fixture::{self, Fixture};
use crate::generator::{Generator, RegionState};
use crate::random::Random;

pub(super) fn check(input: &[u8]) -> bool {
    let RaftBatch { mut messages, .. } = RaftBatch::decode(input).unwrap_or_default();
    if messages.is_empty() {
        return false;
    }
    messages.truncate(32);
    let mut fixture = leader_and_follower();
    let count = messages.len() as u64;
    for message in messages {
        check_round_trips(&message);
        let ticks = message.lease_ms as usize % 16;
        fixture.send(StoreMsg::Raft(message));
        fixture.tick(ticks);
    }
    let dropped: u64 = fixture.store.status().counters.messages_dropped.values().sum();
    fixture.reopen().is_ok() && dropped < count
}

fn leader_and_follower() -> Fixture {
    let mut fixture = Fixture::new();
    let regions = fixture::state().regions;
    let led = &regions[0];
    fixture.send(StoreMsg::Campaign { region: led.region.id.into() });
    for vote in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
        fixture.send(StoreMsg::Raft(led.envelope(led.message(vote))));
    }
    assert_eq!(fixture.status(led).map(|status| status.raft.role), Some(raft::Role::Leader));
    fixture.commit(&regions[1], Entry::default());
    fixture
}

fn check_round_trips(envelope: &RaftMessage) {
    let content = |whole: RaftMessage| wire::message_from_proto(*whole.message?).ok();
    if let Some(message) = content(envelope.clone()) {
        assert_eq!(wire::decode_message(wire::encode_message(message.clone())), Ok(message));
    }
    for whole in unpack(envelope) {
        let message = content(whole).expect("an unpacked message is well-formed");
        let compact = wire::message_to_compact(&message);
        assert_eq!(compact.and_then(wire::message_from_compact), Some(message));
    }
}

pub(super) fn generate(random: &mut Random) -> Vec<u8> {
    let mut state = fixture::state();
    state.regions.push(RegionState::new(4, 1, "t", ""));
    let messages = (0..=random.below(4))
        .map(|_| Generator::new(random, &state).decoded("raft_serverpb.RaftMessage"));
    RaftBatch { messages: messages.collect(), ..RaftBatch::default() }.encode_to_vec()
}
