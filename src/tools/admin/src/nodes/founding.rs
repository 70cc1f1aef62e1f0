//! Decides whether a node that starts may found a cluster. An empty directory alone is no reason:
//! it may belong to a machine that has lost its data.
//!
//! | command of an empty node | it founds a cluster |
//! |---|---|
//! | `--join` | only by `flotilla init`, if all nodes that it lists are empty |
//! | `--peers` | together with its peers, if all of them are empty |
//! | neither | at once |
//!
//! None of these rules can know of a cluster whose nodes are out of reach. So a node ends when an
//! earlier cluster turns out to have a member at its address; see [`must_yield`].
//!
//! The simulator runs these decisions, in `tests/sim/nodes`.

use proto::cluster_id::is_earlier;

/// What a node finds in its directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// Whether it has a scheduler that is, or was, a member of a group.
    pub has_scheduler: bool,
    /// Whether its store has joined a cluster.
    pub has_store: bool,
    /// Whether a command has told it to begin a group, which does not exist yet.
    pub is_told_to_found: bool,
    /// Whether the directory of its scheduler exists without any file. That is how an administrator
    /// asks for a group that replaces a lost one.
    pub has_emptied_scheduler: bool,
}

/// The other nodes that the command line of a node names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contacts {
    /// It names none.
    None,
    /// It names the first nodes of a cluster.
    Peers,
    /// It names nodes whose cluster it joins.
    Join,
}

/// How a node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// It runs the scheduler in its directory.
    Resume,
    /// It runs its store, and gets a scheduler if the cluster needs one.
    WithoutScheduler,
    /// It begins the group that a command has asked for.
    FoundAsTold,
    /// It begins a group that waits for the records of the lost one.
    FoundForRecovery,
    /// It founds a cluster of its own.
    FoundAlone,
    /// It serves nobody until it has found a cluster, or may found one.
    Wait,
}

/// Decides how a node starts.
pub fn start(directory: Directory, contacts: Contacts) -> Start {
    let is_alone = contacts == Contacts::None;
    if directory.has_scheduler {
        Start::Resume
    } else if directory.is_told_to_found {
        Start::FoundAsTold
    } else if directory.has_store && directory.has_emptied_scheduler && is_alone {
        Start::FoundForRecovery
    } else if directory.has_store {
        Start::WithoutScheduler
    } else if is_alone {
        Start::FoundAlone
    } else {
        Start::Wait
    }
}

/// What a node has learned by asking an address of its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    /// The address leads to the node that asks.
    Itself,
    /// Nobody answers.
    Silent,
    /// The node has no data, and waits.
    Empty,
    /// The node is empty, and is just being asked to found a cluster.
    Asked,
    /// The node founds a cluster with its peers, which has not served yet.
    Founding,
    /// The node belongs to a cluster, or the server is no node.
    Member,
}

/// Decides whether an empty node may found a cluster with its peers. `is_called` tells whether a
/// cluster has called it. The error says what it waits for.
pub fn check_peers(listed: &[(String, Listed)], is_called: bool) -> Result<(), String> {
    if is_called {
        let reason = "a cluster knows this address, so the node waits for its schedulers";
        return Err(format!("{reason}; if they are lost, run `flotilla recover` at a survivor"));
    }
    if let Some(members) = addresses(listed, &[Listed::Member, Listed::Asked]) {
        return Err(format!("the node waits for the cluster of {members}"));
    }
    match addresses(listed, &[Listed::Silent]) {
        Some(silent) => Err(format!("the first nodes begin together: start {silent} too")),
        None => Ok(()),
    }
}

/// Whether a node that cannot found a cluster with its peers may join one instead. It must not
/// join the one that they are founding, whose first schedulers count on its vote.
pub fn may_join_peers(listed: &[(String, Listed)], is_called: bool) -> bool {
    is_called || addresses(listed, &[Listed::Member]).is_some()
}

/// Why `flotilla init` founds no cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitRefusal {
    /// The obstacle may pass by itself.
    NotYet(String),
    /// The command must be changed, or is not needed.
    Final(String),
}

/// Decides whether an empty node may found a cluster by a command. It must have answered as
/// [`Listed::Asked`] since before it asked its list, so that two commands cannot both succeed.
pub fn check_init(listed: &[(String, Listed)]) -> Result<(), InitRefusal> {
    if let Some(members) = addresses(listed, &[Listed::Member, Listed::Founding]) {
        return Err(InitRefusal::Final(format!(
            "there is a cluster at {members} already, which this node joins as soon as it serves; \
             if most of its nodes are lost, run `flotilla recover` at a survivor"
        )));
    }
    if let Some(silent) = addresses(listed, &[Listed::Silent]) {
        let reason = format!("there is no answer from {silent}, where a cluster may have its data");
        return Err(InitRefusal::NotYet(reason));
    }
    if let Some(asked) = addresses(listed, &[Listed::Asked]) {
        return Err(InitRefusal::NotYet(format!("another `flotilla init` runs at {asked}")));
    }
    if addresses(listed, &[Listed::Itself]).is_none() {
        let all = addresses(listed, &[Listed::Empty]).unwrap_or_default();
        let reason = format!("the other nodes would not find this one: run it at one of {all}");
        return Err(InitRefusal::Final(reason));
    }
    Ok(())
}

/// What a node knows about the clusters that take it for a member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rivalry {
    /// The node's own cluster, once its store has registered.
    pub own_cluster: Option<u64>,
    /// The earliest cluster that serves, and has called the node's address.
    pub claimant: Option<u64>,
    /// Whether the node has founded its cluster at this address, although nobody had asked for it.
    pub has_founded_unasked: bool,
    /// Whether a store of another cluster has called, unless that cluster is a later one.
    pub has_stray_messages: bool,
}

/// Whether a node must end, because its address belongs to an earlier cluster.
///
/// The remains of a lost cluster end only a node that has founded its own unasked. They must not
/// end the cluster that an administrator has founded in its place.
pub fn must_yield(rivalry: Rivalry) -> bool {
    let is_claimed = rivalry.own_cluster.is_some_and(|own| !may_join(own, rivalry.claimant));
    is_claimed || (rivalry.has_founded_unasked && rivalry.has_stray_messages)
}

/// Whether a node may belong to a cluster, given the earliest one that has claimed its address.
pub fn may_join(cluster: u64, claimant: Option<u64>) -> bool {
    !claimant.is_some_and(|claimant| is_earlier(claimant, cluster))
}

/// The addresses that have given one of these answers, if any has.
fn addresses(listed: &[(String, Listed)], answers: &[Listed]) -> Option<String> {
    let matching = listed.iter().filter(|(_, answer)| answers.contains(answer));
    let addresses: Vec<&str> = matching.map(|(address, _)| address.as_str()).collect();
    (!addresses.is_empty()).then(|| addresses.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(answers: &[Listed]) -> Vec<(String, Listed)> {
        ('a'..).map(String::from).zip(answers.iter().copied()).collect()
    }

    #[test]
    fn only_a_node_without_data_and_contacts_founds_a_cluster_at_once() {
        let empty = Directory::default();
        let with_store = Directory { has_store: true, ..empty };
        let emptied = Directory { has_emptied_scheduler: true, ..with_store };
        assert_eq!(start(empty, Contacts::None), Start::FoundAlone);
        assert_eq!(start(empty, Contacts::Peers), Start::Wait);
        assert_eq!(start(empty, Contacts::Join), Start::Wait);
        assert_eq!(start(with_store, Contacts::None), Start::WithoutScheduler);
        assert_eq!(start(emptied, Contacts::None), Start::FoundForRecovery);
        assert_eq!(start(emptied, Contacts::Peers), Start::WithoutScheduler);
    }

    #[test]
    fn peers_found_a_cluster_only_if_none_of_them_can_have_data() {
        use Listed::{Empty, Founding, Itself, Member, Silent};
        assert_eq!(check_peers(&list(&[Itself, Empty, Founding]), false), Ok(()));
        let called = check_peers(&list(&[Itself, Empty, Empty]), true).unwrap_err();
        assert!(called.starts_with("a cluster knows this address"), "{called}");
        let silent = check_peers(&list(&[Itself, Empty, Silent]), false).unwrap_err();
        assert!(silent.ends_with("start c too"), "{silent}");
        let member = check_peers(&list(&[Itself, Member, Silent]), false).unwrap_err();
        assert!(member.ends_with("the cluster of b"), "{member}");
    }

    #[test]
    fn the_remains_of_a_lost_cluster_end_only_a_node_that_has_founded_unasked() {
        let id = |unix_ms| Some(proto::cluster_id::founded_at(unix_ms, 0));
        let called = Rivalry { own_cluster: id(5), has_stray_messages: true, ..Rivalry::default() };
        assert!(!must_yield(called));
        assert!(must_yield(Rivalry { has_founded_unasked: true, ..called }));
        assert!(must_yield(Rivalry { claimant: id(4), ..called }));
        assert!(!must_yield(Rivalry { claimant: id(5), ..called }));
        assert!(!must_yield(Rivalry { claimant: id(6), ..called }));
    }

    #[test]
    fn a_late_peer_does_not_join_the_cluster_that_waits_for_it() {
        use Listed::{Founding, Itself, Member, Silent};
        assert!(!may_join_peers(&list(&[Itself, Founding, Silent]), false));
        assert!(may_join_peers(&list(&[Itself, Member, Silent]), false));
        assert!(may_join_peers(&list(&[Itself, Silent, Silent]), true));
    }

    #[test]
    fn a_command_founds_a_cluster_only_among_empty_nodes_that_list_it() {
        use Listed::{Asked, Empty, Itself, Member, Silent};
        let decide = |answers: &[Listed]| check_init(&list(answers));
        assert_eq!(decide(&[Empty, Itself, Empty]), Ok(()));
        assert!(matches!(decide(&[Itself, Empty, Silent]), Err(InitRefusal::NotYet(_))));
        assert!(matches!(decide(&[Itself, Asked, Empty]), Err(InitRefusal::NotYet(_))));
        assert!(matches!(decide(&[Itself, Member, Silent]), Err(InitRefusal::Final(_))));
        assert!(matches!(decide(&[Empty, Empty]), Err(InitRefusal::Final(_))));
    }
}
