//! Commands in the log: they survive a round trip, and a follower applies them or stops with an
//! error. The input is the entries of an `eraftpb.Message`; an entry's index selects the region.

use prost::Message as _;
use proto::eraftpb::{ConfChangeSingle, ConfChangeV2, Entry, EntryType, Message};
use proto::flotillapb::{self, ChangePeers};
use proto::metapb::Peer;
use proto::pdpb::ChangePeer;
use raftstore::command::Command;

use super::fixture::{self, Fixture};
use crate::generator::Generator;
use crate::random::Random;

pub(super) fn check(input: &[u8]) -> bool {
    let entries = Message::decode(input).unwrap_or_default().entries;
    if entries.is_empty() {
        return false;
    }
    let mut fixture = Fixture::new();
    let regions = fixture::state().regions;
    for entry in entries.into_iter().take(16) {
        if let Ok(command) = Command::decode(entry.data.clone()) {
            assert_eq!(Command::decode(command.clone().encode()).ok(), Some(command));
        }
        fixture.commit(&regions[entry.index as usize % regions.len()], entry);
    }
    fixture.tick(2);
    let has_applied = !fixture.has_stopped;
    fixture.reopen().is_ok() && has_applied
}

pub(super) fn generate(random: &mut Random) -> Vec<u8> {
    let entries = (0..=random.below(3)).map(|_| entry(random)).collect();
    Message { entries, ..Message::default() }.encode_to_vec()
}

fn entry(random: &mut Random) -> Entry {
    let state = fixture::state();
    let mut entry = Entry { index: random.below(2) as u64, ..Entry::default() };
    let data = match random.below(5) {
        0 => {
            let kind = random.below(3) as i32;
            let n = random.below(4) as u64;
            let node_id = state.regions[entry.index as usize].region.peers[0].id + n;
            let peer = Some(Peer { id: node_id, store_id: 1 + n, ..Peer::default() });
            let changes = vec![ChangePeer { peer, change_type: kind }];
            let conf_ver = random.pick(&[1, 1, 2]);
            entry.context = ChangePeers { conf_ver, version: 1, changes }.encode_to_vec().into();
            entry.set_entry_type(EntryType::EntryConfChangeV2);
            let changes = vec![ConfChangeSingle { r#type: kind, node_id }];
            ConfChangeV2 { changes, ..ConfChangeV2::default() }.encode_to_vec()
        }
        1 | 2 => {
            let admin = Some(Generator::new(random, &state).decoded("flotilla.Admin"));
            let mut command = flotillapb::Command { admin, ..Default::default() };
            // Some commands must not have an epoch.
            let with_epoch = flotillapb::Command { conf_ver: 1, version: 1, ..command.clone() };
            if Command::try_from(with_epoch.clone()).is_ok() {
                command = with_epoch;
            }
            command.encode_to_vec()
        }
        _ => Generator::new(random, &state).command(),
    };
    Entry { data: data.into(), ..entry }
}
