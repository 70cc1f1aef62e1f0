//! The members that the settings name.
//!
//! The id of one of the first members is its position in `peers` sorted by name, and the group's id
//! is a digest of the names. So all derive the same region without communication, addresses may
//! change between starts, and a data directory of another list is rejected by its identity.

use security::{Address, AddressError, is_unspecified};

use crate::membership::{Member, MemberList};
use crate::server::error::MembersError;

/// Allowed numbers of entries in `peers`.
const COUNTS: [usize; 3] = [1, 3, 5];
/// Longest name of a member, in characters.
const NAME_CHARS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(crate) struct ConfiguredMembers {
    /// The members, sorted by name.
    list: Vec<Member>,
    me: usize,
    /// Addresses of a running group, `host:port`.
    pub(crate) join: Vec<String>,
}

impl ConfiguredMembers {
    /// Parses entries `name=host:port`, or `name=host:port@host:port` if clients use another
    /// address.
    pub(crate) fn parse(name: &str, peers: &[String]) -> Result<Self, MembersError> {
        let wrong = |reason: String| MembersError::new("peers", reason);
        let mut list = Vec::new();
        for entry in peers {
            let (member_name, addresses) = entry
                .split_once('=')
                .ok_or_else(|| wrong(format!("`{entry}` is not name=host:port")))?;
            let (peer, client) = addresses.split_once('@').unwrap_or((addresses, addresses));
            list.push(Member {
                name: checked_name("peers", member_name)?,
                peer_address: bare(peer).map_err(&wrong)?,
                client_url: format!("http://{}", bare(client).map_err(&wrong)?),
                ..Member::default()
            });
        }
        list.sort_by(|a, b| a.name.cmp(&b.name));
        for (id, member) in (1..).zip(&mut list) {
            member.id = id;
        }
        if !COUNTS.contains(&list.len()) {
            let count = list.len();
            return Err(wrong(format!("{count} members; a scheduler has 1, 3 or 5")));
        }
        for (at, member) in list.iter().enumerate() {
            let twice = |other: &Member| {
                other.name == member.name || other.peer_address == member.peer_address
            };
            if list[..at].iter().any(twice) {
                return Err(wrong(format!("`{}` or its address is there twice", member.name)));
            }
        }
        let me = list.iter().position(|member| member.name == name);
        let me = me.ok_or_else(|| {
            MembersError::new("name", format!("`{name}` is not one of the members in `peers`"))
        })?;
        Ok(Self { list, me, join: Vec::new() })
    }

    /// Settings that name only this member, which listens on `address`.
    pub(crate) fn alone(name: &str, address: &str, client: &str) -> Result<Self, MembersError> {
        let client = bare(client).map_err(|reason| MembersError::new("advertise_url", reason))?;
        let member = Member {
            name: checked_name("name", name)?,
            client_url: format!("http://{client}"),
            peer_address: if is_unspecified(address) { client } else { address.to_owned() },
            id: 1,
            ..Member::default()
        };
        Ok(Self { list: vec![member], me: 0, join: Vec::new() })
    }

    pub(crate) fn with_join(self, join: &[String]) -> Result<Self, MembersError> {
        let join = join.iter().map(|address| bare(address)).collect::<Result<_, _>>();
        Ok(Self { join: join.map_err(|reason| MembersError::new("join", reason))?, ..self })
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.list.len() == 1
    }

    /// This member; its id is valid if it is one of the first.
    pub(crate) fn own(&self) -> &Member {
        &self.list[self.me]
    }

    /// The entry of another member.
    pub(crate) fn peer(&self, name: &str) -> Option<&Member> {
        self.list.iter().find(|member| member.name == name && name != self.own().name)
    }

    /// All addresses in `peers` and `join` but this member's.
    pub(crate) fn other_addresses(&self) -> impl Iterator<Item = String> {
        let all = self.list.iter().map(|member| &member.peer_address).chain(&self.join);
        all.filter(|address| **address != self.own().peer_address).cloned()
    }

    /// The list before its first change.
    pub(super) fn first_list(&self, group_id: u64) -> MemberList {
        let members = self.list.clone();
        MemberList { group_id, version: 0, last_id: members.len() as u64, members }
    }

    /// FNV-1a over the names, each followed by a zero byte; never 0.
    pub(super) fn digest(&self) -> u64 {
        let names = self.list.iter().flat_map(|member| member.name.bytes().chain([0]));
        let digest = names.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        digest.max(1)
    }
}

/// Checks the name and the addresses that another process has sent.
pub(crate) fn check_member(member: &Member) -> Result<(), String> {
    checked_name("name", &member.name).map_err(|error| error.reason)?;
    bare(&member.peer_address)?;
    bare(&member.client_url)?;
    Ok(())
}

fn checked_name(setting: &'static str, name: &str) -> Result<String, MembersError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || name.len() > NAME_CHARS_MAX || !name.chars().all(plain) {
        let reason = format!(
            "`{name}` is not a name of 1 to {NAME_CHARS_MAX} letters, digits, `-`, `_` or `.`"
        );
        return Err(MembersError::new(setting, reason));
    }
    Ok(name.to_owned())
}

/// `host:port` of an address with or without `http://` or `https://`.
pub(crate) fn bare(address: &str) -> Result<String, String> {
    match Address::parse_url(address) {
        Ok(address) => Ok(address.to_string()),
        Err(AddressError::Malformed(_)) => Err(format!("`{address}` is not host:port")),
        Err(no_brackets) => Err(format!("it {no_brackets}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, peers: &[&str]) -> Result<ConfiguredMembers, MembersError> {
        let peers: Vec<String> = peers.iter().map(ToString::to_string).collect();
        ConfiguredMembers::parse(name, &peers)
    }

    #[test]
    fn every_member_numbers_the_list_alike_whatever_its_order_and_addresses() {
        let a = parse("b", &["c=h:3", "a=h:1", "b=h:2@public:9"]).unwrap();
        let b = parse("c", &["a=x:1", "b=x:2", "c=x:3"]).unwrap();
        assert_eq!((a.own().id, b.own().id), (2, 3));
        assert_eq!(a.digest(), b.digest());
        assert_eq!(a.own().peer_address, "h:2");
        assert_eq!(a.own().client_url, "http://public:9");
        let other = parse("d", &["a=h:1", "b=h:2", "d=h:3"]).unwrap();
        assert_ne!(a.digest(), other.digest());
    }

    #[test]
    fn an_invalid_member_list_is_refused() {
        let refusals = [
            (parse("a", &["a=h:1", "b=h:2"]), "2 members; a scheduler has 1, 3 or 5"),
            (parse("x", &["a=h:1"]), "`x` is not one of the members"),
            (parse("a", &["a=h:1", "a=h:2", "c=h:3"]), "twice"),
            (parse("a", &["a=h:1", "b=h:1", "c=h:3"]), "twice"),
            (parse("a", &["a"]), "`a` is not name=host:port"),
            (parse("a", &["a=::1:2379"]), "in brackets"),
            (parse("a", &["a=h"]), "`h` is not host:port"),
            (parse("a", &["a=ftp://h:1"]), "is not host:port"),
            (parse("a", &["a b=h:1"]), "is not a name"),
            (ConfiguredMembers::alone("", "h:1", "h:1"), "is not a name"),
            (ConfiguredMembers::alone("a", "h:1", "h:x"), "advertise_url"),
            (parse("a", &["a=h:1"]).unwrap().with_join(&["h".to_owned()]), "`join`"),
        ];
        for (refused, text) in refusals {
            let error = refused.unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }
}
