//! The list of the scheduler's members, and how it changes. Only [`read`] does IO.
//!
//! The list is one value in the scheduler's region and says what is wanted. A request only changes
//! the list ([`join`], [`remove`]). The leader then changes the region's peers to match it, one
//! [`Step`] at a time, so the next leader continues an interrupted change.
//!
//! ```text
//!  join ─▶ Joining ─ add learner, promote ─▶ Voter ─ remove ─▶ Leaving ─ remove peer ─▶ not listed
//! ```
//! Until its first change the list is not stored: it has version 0 and comes from the settings.
//!
//! # Invariants
//! 1. An id is given to one process with an empty disk, and never again.
//! 2. A list replaces only the one that it was decided on ([`request`]), so of two lists the one
//!    with the higher version is the later one.
//! 3. A member is listed until the remaining voters have committed an entry after the removal of
//!    its peer. Then none of them needs its vote, and its process may end.
//!
//! `tests/membership.rs` runs it over stores with seeded faults.

use engine::{Cf, Engine};
use prost::Message as _;
use proto::eraftpb::ConfChangeType;
use proto::{metapb, pdpb};
use raftstore::RegionStatus;
use raftstore::command::{RegionWrite, Request};
use raftstore::keys::{self, RawCf};
use raftstore::membership::is_voter;
use raftstore::raw_value::{self, UnixMs};

use crate::core::GroupChange;

pub use proto::flotillapb::{SchedulerMember as Member, SchedulerMembers as MemberList};
pub use proto::pdpb::MemberState;

/// A group has at most seven members, and two more while some are replaced.
pub const MEMBERS_MAX: usize = 9;
/// A learner that lacks more committed entries than this is not promoted.
const LAG_ENTRIES_MAX: u64 = 16;
/// Raw column family of the list, separate from the scheduler's records.
const FAMILY: RawCf = RawCf::Lock;
const KEY: &str = "members";

/// Why the list is not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("a member named {0} is running: choose another --name")]
    NameRunning(String),
    #[error(
        "{0} is a member already: start it with its own data directory, or if that is lost, run \
         `flotilla scheduler remove {0}` first"
    )]
    NameTaken(String),
    #[error(
        "member {0} has this address: choose another, or run `flotilla scheduler remove {0}` first"
    )]
    AddressTaken(String),
    #[error("there are {MEMBERS_MAX} members already: run `flotilla scheduler remove NAME` first")]
    Full,
    #[error("there has never been a member {0}: see `flotilla members`")]
    Unknown(u64),
    #[error("{0} is the last voting member: add another with `flotilla scheduler --join` first")]
    LastVoter(String),
    #[error(
        "without {name} no majority of the members would be running: first start or remove {}",
        .silent.join(", ")
    )]
    NoMajority { name: String, silent: Vec<String> },
}

/// Why the stored list cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error("the list of members is damaged: {0}")]
    Damaged(#[from] prost::DecodeError),
}

pub fn find(list: &MemberList, id: u64) -> Option<&Member> {
    list.members.iter().find(|member| member.id == id)
}

/// Whether the list proves that a member was removed; an earlier list does not know its id yet.
pub fn is_removed(list: &MemberList, id: u64) -> bool {
    (1..=list.last_id).contains(&id) && find(list, id).is_none()
}

/// The list with `new` as a joining member; `None` for a repeated request. `running` are the ids of
/// the members that respond.
pub fn join(
    list: &MemberList,
    new: &Member,
    running: &[u64],
) -> Result<Option<MemberList>, ChangeError> {
    if list.members.iter().any(|member| member.join_token == new.join_token) {
        return Ok(None);
    }
    let mut next = successor(list);
    for member in &mut next.members {
        let same_name = member.name == new.name;
        let same_address =
            member.peer_address == new.peer_address || member.client_url == new.client_url;
        let name = member.name.clone();
        match member.state() {
            _ if same_name && running.contains(&member.id) => {
                return Err(ChangeError::NameRunning(name));
            }
            MemberState::Leaving => {}
            // The process ended before it had stored its id, or has lost its disk since.
            MemberState::Joining if same_name && same_address => {
                member.set_state(MemberState::Leaving);
            }
            _ if same_name => return Err(ChangeError::NameTaken(name)),
            _ if same_address => return Err(ChangeError::AddressTaken(name)),
            _ => {}
        }
    }
    let staying = next.members.iter().filter(|member| member.state() != MemberState::Leaving);
    if staying.count() >= MEMBERS_MAX {
        return Err(ChangeError::Full);
    }
    next.last_id += 1;
    let state = MemberState::Joining.into();
    next.members.push(Member { id: next.last_id, state, ..new.clone() });
    Ok(Some(next))
}

/// The list in which member `id` is leaving; `None` for a repeated request.
pub fn remove(
    list: &MemberList,
    id: u64,
    running: &[u64],
) -> Result<Option<MemberList>, ChangeError> {
    if is_removed(list, id) {
        return Ok(None);
    }
    let member = find(list, id).ok_or(ChangeError::Unknown(id))?;
    let name = member.name.clone();
    let stays = |other: &&Member| other.id != id && other.state() == MemberState::Voter;
    let voters = || list.members.iter().filter(stays);
    let silent = voters().filter(|voter| !running.contains(&voter.id));
    let silent: Vec<String> = silent.map(|voter| voter.name.clone()).collect();
    match member.state() {
        MemberState::Leaving => Ok(None),
        MemberState::Voter if voters().count() == 0 => Err(ChangeError::LastVoter(name)),
        MemberState::Voter if 2 * silent.len() >= voters().count() => {
            Err(ChangeError::NoMajority { name, silent })
        }
        _ => Ok(Some(with_member(list, with_state(member, MemberState::Leaving)))),
    }
}

/// The list after a change that the core has chosen for `decided_on`; `None` if the list has
/// changed since.
pub fn follow(
    list: &MemberList,
    decided_on: &MemberList,
    change: GroupChange,
    running: &[u64],
) -> Result<Option<MemberList>, ChangeError> {
    match change {
        _ if list.version != decided_on.version => Ok(None),
        GroupChange::Remove(id) => remove(list, id, running),
        GroupChange::StoreList => Ok(Some(successor(decided_on))),
    }
}

/// The next list, in which `changed` replaces the member of the same id.
pub fn with_member(list: &MemberList, changed: Member) -> MemberList {
    let mut next = successor(list);
    if let Some(member) = next.members.iter_mut().find(|member| member.id == changed.id) {
        *member = changed;
    }
    next
}

fn with_state(member: &Member, state: MemberState) -> Member {
    Member { state: state.into(), ..member.clone() }
}

fn successor(list: &MemberList) -> MemberList {
    MemberList { version: list.version + 1, ..list.clone() }
}

/// Whether `ids` name most of the members that do not leave. Whoever knows these then reaches the
/// group whenever it has a majority.
pub fn most_stay_among(list: &MemberList, ids: &[u64]) -> bool {
    let staying = || list.members.iter().filter(|member| member.state() != MemberState::Leaving);
    2 * staying().filter(|member| ids.contains(&member.id)).count() > staying().count()
}

/// What the leader does to make list and region agree.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Proposes this change in the epoch and term of the status that it was decided on.
    ChangePeer(pdpb::ChangePeer),
    /// Replaces the list, in that term.
    Write(MemberList),
}

/// The possible steps; the leader takes the first one that its store accepts. The store refuses a
/// change that leaves no live majority, and transfers the leadership instead of removing itself.
///
/// `list` must be read after `leader`. The voters in `deferred` are not removed yet.
pub fn steps(list: &MemberList, leader: &RegionStatus, deferred: &[u64]) -> Vec<Step> {
    if leader.raft.transferee.is_some() {
        return Vec::new();
    }
    let mut steps = Vec::new();
    // A peer is not listed if its member was removed before the entry that adds it was applied.
    for peer in &leader.region.peers {
        if is_removed(list, peer.id) {
            steps.push(change_peer(ConfChangeType::RemoveNode, peer.id));
        }
    }
    // The leader leaves last, so that it does not hand over to another member that leaves.
    let others = list.members.iter().filter(|member| member.id != leader.peer.id);
    for member in others.chain(find(list, leader.peer.id)) {
        if let Some(step) = next_step(member, list, leader, deferred) {
            steps.push(step);
        }
    }
    steps
}

/// The next step of a member that joins or leaves; `None` if it has none or has to wait.
fn next_step(
    member: &Member,
    list: &MemberList,
    leader: &RegionStatus,
    deferred: &[u64],
) -> Option<Step> {
    let id = member.id;
    let peer = leader.region.peers.iter().find(|peer| peer.id == id);
    match (member.state(), peer) {
        (MemberState::Voter, _) => None,
        (MemberState::Joining, None) => Some(change_peer(ConfChangeType::AddLearnerNode, id)),
        (MemberState::Joining, Some(peer)) if is_voter(peer) => {
            Some(Step::Write(with_member(list, with_state(member, MemberState::Voter))))
        }
        (MemberState::Joining, Some(_)) if has_caught_up(&leader.raft, id) => {
            Some(change_peer(ConfChangeType::AddNode, id))
        }
        (MemberState::Joining, Some(_)) => None,
        (MemberState::Leaving, Some(peer)) if is_voter(peer) && deferred.contains(&id) => None,
        (MemberState::Leaving, Some(_)) => Some(change_peer(ConfChangeType::RemoveNode, id)),
        (MemberState::Leaving, None) => {
            let mut next = successor(list);
            next.members.retain(|other| other.id != id);
            Some(Step::Write(next))
        }
    }
}

/// A change of a member's peer. The peer and its store have the id of the member.
fn change_peer(kind: ConfChangeType, member_id: u64) -> Step {
    let peer = Some(metapb::Peer { id: member_id, store_id: member_id, ..Default::default() });
    Step::ChangePeer(pdpb::ChangePeer { change_type: kind.into(), peer })
}

fn has_caught_up(leader: &raft::Status, id: u64) -> bool {
    leader.progress.iter().any(|learner| {
        learner.id.0 == id
            && learner.state == raft::ProgressState::Replicate
            && learner.matched.0 + LAG_ENTRIES_MAX >= leader.commit.0
    })
}

/// The write that stores `next` if the stored list is still `current`.
pub fn request(current: &MemberList, next: &MemberList) -> Request {
    let swap = RegionWrite::CompareAndSwap {
        cf: FAMILY,
        key: KEY.into(),
        expected: (current.version > 0).then(|| current.encode_to_vec().into()),
        value: next.encode_to_vec().into(),
        expires_at: None,
        now: UnixMs(0),
    };
    Request::Mutate { mutations: vec![swap], session: None }
}

/// The list in a member's replica of the region; `None` before its first change.
pub fn read(engine: &dyn Engine) -> Result<Option<MemberList>, ReadError> {
    let stored = engine.get(Cf::Raw, &keys::raw(FAMILY, KEY.as_bytes()))?;
    let Some(stored) = stored else { return Ok(None) };
    let stored = raw_value::decode(stored).map_err(engine::Error::from)?;
    Ok(Some(MemberList::decode(stored.value)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, host: &str, join_token: u64) -> Member {
        let peer_address = format!("{host}:1");
        let client_url = format!("http://{host}:1");
        Member { name: name.to_owned(), peer_address, client_url, join_token, ..Member::default() }
    }

    /// Voters whose names are also their hosts.
    fn voters(names: &str) -> MemberList {
        let voter = |(id, name)| Member { id, ..member(name, name, 0) };
        let members: Vec<_> = (1..).zip(names.split(' ')).map(voter).collect();
        MemberList { group_id: 9, version: 0, last_id: members.len() as u64, members }
    }

    fn state(list: &MemberList, id: u64) -> Option<MemberState> {
        find(list, id).map(Member::state)
    }

    #[test]
    fn a_member_that_leaves_does_not_count_among_the_known_ones() {
        let list = remove(&voters("a b c d"), 1, &[1, 2, 3, 4]).unwrap().unwrap();
        assert!(most_stay_among(&list, &[2, 3]));
        assert!(!most_stay_among(&list, &[1, 2]));
    }

    #[test]
    fn a_repeated_request_changes_nothing() {
        let new = member("d", "d", 7);
        let list = join(&voters("a b c"), &new, &[1]).unwrap().unwrap();
        assert_eq!((list.version, state(&list, 4)), (1, Some(MemberState::Joining)));
        assert_eq!(join(&list, &new, &[1, 4]), Ok(None));
        let mut list = remove(&list, 4, &[1]).unwrap().unwrap();
        assert_eq!((list.version, state(&list, 4)), (2, Some(MemberState::Leaving)));
        assert_eq!(remove(&list, 4, &[1]), Ok(None));
        list.members.pop();
        assert_eq!(remove(&list, 4, &[1]), Ok(None));
        assert_eq!(remove(&list, 5, &[1]), Err(ChangeError::Unknown(5)));
        assert_eq!(remove(&list, 0, &[1]), Err(ChangeError::Unknown(0)));
    }

    #[test]
    fn names_and_addresses_of_members_are_refused() {
        let refusal =
            |name, host| join(&voters("a b c"), &member(name, host, 7), &[1, 2]).unwrap_err();
        assert_eq!(refusal("b", "x"), ChangeError::NameRunning("b".into()));
        assert_eq!(refusal("c", "c"), ChangeError::NameTaken("c".into()));
        assert_eq!(refusal("x", "c"), ChangeError::AddressTaken("c".into()));
        let full = voters("a b c d e f g h i");
        assert_eq!(join(&full, &member("x", "x", 7), &[1]), Err(ChangeError::Full));
    }

    #[test]
    fn an_id_is_never_given_again() {
        let mut list = voters("a b c");
        list.members.pop();
        assert!(is_removed(&list, 3) && !is_removed(&list, 4));
        let list = join(&list, &member("c", "c", 7), &[1]).unwrap().unwrap();
        assert_eq!((state(&list, 3), state(&list, 4)), (None, Some(MemberState::Joining)));
        // Another process with the same command line and an empty disk.
        let again = member("c", "c", 8);
        assert_eq!(join(&list, &again, &[1, 4]), Err(ChangeError::NameRunning("c".into())));
        let list = join(&list, &again, &[1]).unwrap().unwrap();
        assert_eq!(state(&list, 4), Some(MemberState::Leaving));
        assert_eq!(state(&list, 5), Some(MemberState::Joining));
    }

    #[test]
    fn a_removal_must_leave_a_running_majority() {
        let list = voters("a b c");
        let refusal = ChangeError::NoMajority { name: "b".into(), silent: vec!["c".into()] };
        assert_eq!(remove(&list, 2, &[1, 2]), Err(refusal));
        let silent = vec!["d".into(), "e".into()];
        let refusal = ChangeError::NoMajority { name: "a".into(), silent };
        assert_eq!(remove(&voters("a b c d e"), 1, &[1, 2, 3]), Err(refusal));
        assert!(remove(&voters("a b c d e"), 1, &[1, 2, 3, 4]).is_ok());
        // Members that leave or join do not count.
        let list = remove(&list, 3, &[1, 2]).unwrap().unwrap();
        let list = remove(&list, 2, &[1, 2]).unwrap().unwrap();
        let list = join(&list, &member("d", "d", 7), &[1]).unwrap().unwrap();
        assert_eq!(remove(&list, 1, &[1, 2, 3, 4]), Err(ChangeError::LastVoter("a".into())));
    }
}
