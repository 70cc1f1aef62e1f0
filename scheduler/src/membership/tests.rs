//! Which requests change the list of members.

use super::*;

fn member(name: &str, host: &str, join_token: u64) -> Member {
    let (peer_address, client_url) = (format!("{host}:1"), format!("http://{host}:1"));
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
    let refusal = |name, host| join(&voters("a b c"), &member(name, host, 7), &[1, 2]).unwrap_err();
    assert_eq!(refusal("b", "x"), ChangeError::NameRunning("b".into()));
    assert_eq!(refusal("c", "c"), ChangeError::NameTaken("c".into()));
    assert_eq!(refusal("x", "c"), ChangeError::AddressTaken("c".into()));
    let full = voters("a b c d e f g");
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
    assert!(remove(&voters("a b c d e"), 1, &[1, 2, 3]).is_err());
    assert!(remove(&voters("a b c d e"), 1, &[1, 2, 3, 4]).is_ok());
    // Members that leave or join do not count.
    let list = remove(&list, 3, &[1, 2]).unwrap().unwrap();
    let list = remove(&list, 2, &[1, 2]).unwrap().unwrap();
    let list = join(&list, &member("d", "d", 7), &[1]).unwrap().unwrap();
    assert_eq!(remove(&list, 1, &[1, 2, 3, 4]), Err(ChangeError::LastVoter("a".into())));
}
