//! Decides which member's data a new cluster adopts, when etcd has left data on its machines.
//!
//! Every member decides alone, from its list of members and their descriptions ([`EtcdData`]):
//!
//! | field | meaning |
//! |---|---|
//! | `cluster_id` | etcd's id of the cluster |
//! | `revision`, `applied_index` | how far the database is |
//! | `logged_index` | the last entry of the log that may change data |
//! | `is_restored` | whether `etcdutl` has made the directory, and etcd has not run on it |
//! | `members_hash` | the names and addresses with which the member founds the cluster |
//! | `keys_hash` | the keys of that revision, with their values |

use std::cmp::{Ordering, Reverse};
use std::fmt::Display;
use std::io;

use client::Client;
use prost::Message;
use proto::internalpb::EtcdData;

use super::error::Error;
use crate::cluster;
use crate::core::{Limits, check_imported};
use crate::snapshot::{EtcdFile, describe_lag};

/// Returns the address of the member that imports, or `None` if no member has data. `members` has
/// every member's address and data, and `learners` the addresses of those that had no vote in etcd.
/// The error says why no data are safe to take.
pub fn choose_source<'a>(
    members: &'a [(String, Option<EtcdData>)],
    learners: &[String],
) -> Result<Option<&'a str>, String> {
    let offers: Vec<(&str, &EtcdData)> =
        members.iter().filter_map(|(address, data)| Some((&address[..], data.as_ref()?))).collect();
    let rank = |(address, data): &&(&'_ str, &EtcdData)| {
        (data.revision, data.applied_index, Reverse((*address).to_owned()))
    };
    let Some(&(source, newest)) = offers.iter().max_by_key(rank) else { return Ok(None) };
    for (address, data) in &offers {
        let difference = if data.is_restored != newest.is_restored {
            "only one of them was restored from a snapshot"
        } else if data.cluster_id != newest.cluster_id {
            "they are of different clusters"
        } else {
            continue;
        };
        return Err(format!(
            "etcd's data at {source} and at {address} do not belong together, because {difference}: \
             restore the same snapshot on all members, or empty the wrong directory"
        ));
    }
    if let Some((address, _)) = offers.iter().find(|(_, it)| it.members_hash != newest.members_hash)
    {
        return Err(format!(
            "etcd's data at {source} and at {address} list different members: run etcd on all \
             members until they have caught up, and stop it with SIGTERM. A member that was \
             removed, also by --force-new-cluster, must be emptied and added again"
        ));
    }
    check_no_divergence(&offers)?;
    if may_be_acknowledged_above(newest.applied_index, members, learners) {
        return Err(format!("etcd's newest data are at {source}, but {}", describe_lag(newest)));
    }
    Ok(Some(source))
}

/// All members apply the same log. So equal revisions have equal keys, and a member with a higher
/// revision has applied more of the log. Which member is damaged is for the operator to say.
fn check_no_divergence(offers: &[(&str, &EtcdData)]) -> Result<(), String> {
    let contradict =
        |first: &EtcdData, second: &EtcdData| match first.revision.cmp(&second.revision) {
            Ordering::Equal => first.keys_hash != second.keys_hash,
            Ordering::Greater => first.applied_index <= second.applied_index,
            Ordering::Less => false,
        };
    if !offers.iter().any(|(_, first)| offers.iter().any(|(_, second)| contradict(first, second))) {
        return Ok(());
    }
    let describe = |(address, data): &(&str, &EtcdData)| {
        let EtcdData { applied_index, revision, keys_hash, .. } = data;
        format!("{address} has index {applied_index}, revision {revision} and hash {keys_hash:08x}")
    };
    Err(format!(
        "etcd's members have different keys for the same history ({}): start etcd, and replace \
         the member that differs. Or restore the same snapshot on all members",
        Vec::from_iter(offers.iter().map(describe)).join("; ")
    ))
}

/// etcd acknowledges a write only when it is in the logs of a majority of the voters. So only
/// voters that still have their logs can show that it has not.
fn may_be_acknowledged_above(
    index: u64,
    members: &[(String, Option<EtcdData>)],
    learners: &[String],
) -> bool {
    let has_write = |data: &EtcdData| data.logged_index > index;
    let is_logged = members.iter().any(|(_, data)| data.as_ref().is_some_and(has_write));
    let may_have_counted = |(address, data): &&(String, Option<EtcdData>)| {
        learners.contains(address) || data.as_ref().is_none_or(has_write)
    };
    is_logged && members.iter().filter(may_have_counted).count() > members.len() / 2
}

/// The `members_hash` of these members, each as its name and its address, in the order of names.
pub fn hash_members(members: impl IntoIterator<Item = (impl Display, impl Display)>) -> u32 {
    let entries = members.into_iter().map(|(name, address)| format!("{name}={address},"));
    entries.fold(0, |hash, entry| crc32c::crc32c_append(hash, entry.as_bytes()))
}

/// Reads all keys of a file, and returns their `keys_hash`. Fails at the first key that an import
/// would refuse.
pub fn check_adoptable(mut file: EtcdFile) -> io::Result<u32> {
    file.accounts.check_size().map_err(io::Error::other)?;
    let mut hash = 0;
    while let Some(kv) = file.next_key()? {
        check_imported(&kv).map_err(io::Error::other)?;
        hash = crc32c::crc32c_append(hash, &kv.encode_length_delimited_to_vec());
    }
    Ok(hash)
}

/// Whether a prefix has had a write or a whole import. Then it adopts nothing.
pub async fn has_history(client: &Client, prefix: &str) -> Result<bool, Error> {
    let (gateway, _) = cluster::open(client, prefix, Limits::default()).await?;
    let (head, _) = gateway.heads();
    Ok(head.revision > 1 && !head.is_importing())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(applied_index: u64, logged_index: u64) -> Option<EtcdData> {
        Some(EtcdData { revision: 5, applied_index, logged_index, ..EtcdData::default() })
    }

    fn choose(members: &[Option<EtcdData>]) -> Result<Option<String>, String> {
        let members: Vec<_> = ('a'..).map(String::from).zip(members.iter().copied()).collect();
        choose_source(&members, &[]).map(|source| source.map(str::to_owned))
    }

    #[test]
    fn the_newest_data_are_adopted_and_the_first_address_breaks_a_tie() {
        assert_eq!(choose(&[None, None]), Ok(None));
        assert_eq!(choose(&[None, data(7, 7), data(7, 7)]), Ok(Some("b".to_owned())));
        assert_eq!(choose(&[data(6, 7), data(6, 7), data(7, 7)]), Ok(Some("c".to_owned())));
    }

    #[test]
    fn only_a_write_that_may_have_been_acknowledged_must_be_in_the_database() {
        assert_eq!(choose(&[data(7, 9), data(7, 7), data(7, 7)]), Ok(Some("a".to_owned())));
        for members in [&[data(7, 9), data(7, 8), data(7, 7)][..], &[data(7, 8), None, None]] {
            assert!(choose(members).unwrap_err().contains("start etcd once more"));
        }
    }

    #[test]
    fn neither_a_learner_nor_an_empty_member_shows_that_a_write_was_not_acknowledged() {
        let lags = |refusal: String| refusal.starts_with("etcd's newest data are at");
        assert!(lags(choose(&[data(7, 8), data(7, 7), None]).unwrap_err()));
        let members = [("a".to_owned(), data(7, 8)), ("b".to_owned(), data(7, 7))];
        assert_eq!(choose_source(&members, &[]), Ok(Some("a")));
        assert!(lags(choose_source(&members, &["b".to_owned()]).unwrap_err()));
    }

    #[test]
    fn data_of_different_origins_are_refused() {
        let restored = data(1, 0).map(|data| EtcdData { is_restored: true, ..data });
        let foreign = data(7, 7).map(|data| EtcdData { cluster_id: 9, ..data });
        assert!(choose(&[restored, data(7, 7)]).unwrap_err().contains("only one of them"));
        assert!(choose(&[foreign, data(7, 7)]).unwrap_err().contains("different clusters"));
    }

    #[test]
    fn no_member_imports_into_a_cluster_with_other_members_than_its_own() {
        let listing = |members: &[(&str, &str)]| {
            let members_hash = hash_members(members.iter().copied());
            data(7, 7).map(|data| EtcdData { members_hash, ..data })
        };
        let both = listing(&[("a", "a:1"), ("b", "b:1")]);
        assert_eq!(choose(&[both, both]), Ok(Some("a".to_owned())));
        for other in [listing(&[("a", "a:1")]), listing(&[("a", "a:1"), ("b", "b:2")])] {
            assert!(choose(&[other, both]).unwrap_err().contains("list different members"));
        }
    }

    #[test]
    fn members_whose_keys_contradict_each_other_are_refused() {
        let at = |applied_index, revision, keys_hash| {
            Some(EtcdData { applied_index, revision, keys_hash, ..EtcdData::default() })
        };
        assert_eq!(choose(&[at(6, 4, 1), at(7, 5, 2), at(8, 5, 2)]), Ok(Some("c".to_owned())));
        for damaged in [at(7, 5, 3), at(9, 5, 3), at(7, 6, 3), at(7, 4, 3)] {
            let error = choose(&[damaged, at(7, 5, 2), at(7, 5, 2)]).unwrap_err();
            assert!(error.contains("different keys"), "{error}");
        }
    }
}
