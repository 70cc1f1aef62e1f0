//! Tests of the model: splits, merges, membership changes, and entries without effect.

use super::*;
use crate::failure::assert_fails;
use proto::eraftpb::ConfChangeType;
use proto::flotillapb::admin::{self, Cmd};
use proto::flotillapb::{Admin, ChangePeers, Command, Mutation, Request, Session, mutation};
use proto::metapb::PeerRole;
use proto::pdpb;
use raft::{LogIndex, Term};

fn region(id: u64, start: &'static str, end: &'static str) -> metapb::Region {
    let peer = |n: u64| metapb::Peer { id: 10 * id + n, store_id: n, ..Default::default() };
    metapb::Region {
        id,
        start_key: start.into(),
        end_key: end.into(),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
        peers: vec![peer(1), peer(2), peer(3)],
    }
}

fn cluster() -> ClusterModel {
    ClusterModel::new(&[region(2, "", "m"), region(4, "m", "")], &region(9, "", ""))
}

/// Applies the region's next entry.
fn apply_entry(
    cluster: &mut ClusterModel,
    id: u64,
    kind: EntryKind,
    data: Bytes,
    context: Bytes,
) -> Result<(), Failure> {
    let index = LogIndex(cluster.region(id).map_or(0, |model| model.applied) + 1);
    cluster.committed(id, &Entry { index, term: Term(6), kind, data, context })
}

fn epoch_of(cluster: &ClusterModel, id: u64) -> (u64, u64) {
    let epoch = cluster.region(id).unwrap().region.region_epoch.unwrap();
    (epoch.conf_ver, epoch.version)
}

fn command(
    cluster: &mut ClusterModel,
    id: u64,
    epoch: (u64, u64),
    command: Command,
) -> Result<(), Failure> {
    let command = Command { conf_ver: epoch.0, version: epoch.1, ..command };
    apply_entry(cluster, id, EntryKind::Normal, command.encode_to_vec().into(), Bytes::new())
}

fn apply_admin(cluster: &mut ClusterModel, id: u64, cmd: Cmd) -> Result<(), Failure> {
    let epoch = epoch_of(cluster, id);
    command(
        cluster,
        id,
        epoch,
        Command { admin: Some(Admin { cmd: Some(cmd) }), ..Default::default() },
    )
}

fn write(
    cluster: &mut ClusterModel,
    id: u64,
    epoch: (u64, u64),
    key: &'static str,
) -> Result<(), Failure> {
    let put = mutation::Put { cf: 0, key: key.into(), value: "1".into() };
    let mutation = Mutation { op: Some(mutation::Op::Put(put)) };
    let request = Request { mutations: vec![mutation], ..Default::default() };
    command(cluster, id, epoch, Command { requests: vec![request], ..Default::default() })
}

fn split(
    cluster: &mut ClusterModel,
    id: u64,
    key: &'static str,
    new_id: u64,
) -> Result<(), Failure> {
    let new = admin::NewRegion {
        region_id: new_id,
        peer_ids: vec![10 * new_id + 1, 10 * new_id + 2, 10 * new_id + 3],
    };
    apply_admin(
        cluster,
        id,
        Cmd::Split(admin::Split { keys: vec![key.into()], regions: vec![new], any_boundary: true }),
    )
}

fn prepare_merge(cluster: &mut ClusterModel, source: u64, target: u64) -> Result<(), Failure> {
    let target = Some((*cluster.region(target).unwrap().region).clone());
    apply_admin(cluster, source, Cmd::PrepareMerge(admin::PrepareMerge { target }))
}

fn commit(cluster: &mut ClusterModel, source: u64, target: u64, index: u64) -> Result<(), Failure> {
    let source = Some((*cluster.region(source).unwrap().region).clone());
    apply_admin(cluster, target, Cmd::CommitMerge(admin::CommitMerge { source, index, term: 6 }))
}

#[test]
fn a_split_divides_data_and_invalidates_writes_of_the_old_epoch() {
    let mut cluster = cluster();
    write(&mut cluster, 2, (1, 1), "a").unwrap();
    write(&mut cluster, 2, (1, 1), "h").unwrap();
    split(&mut cluster, 2, "f", 20).unwrap();
    assert_eq!(epoch_of(&cluster, 2), (1, 3), "the boundary is no encoding");
    assert_eq!(epoch_of(&cluster, 20), (1, 3));
    assert_eq!(cluster.region(20).unwrap().region.end_key, "m");
    assert_eq!(
        (cluster.region(2).unwrap().data.len(), cluster.region(20).unwrap().data.len()),
        (1, 1)
    );
    write(&mut cluster, 2, (1, 1), "h").unwrap();
    assert_eq!(cluster.region(2).unwrap().data.len(), 1, "the write has an old epoch");
    assert_fails(write(&mut cluster, 2, (1, 3), "h"), "I8 writes stay inside their region");
    assert_eq!(cluster.check_tiling(), Ok(()));
    assert_eq!(cluster.changes.splits, 1);
}

#[test]
fn a_merge_joins_ranges_data_and_sessions() {
    let mut cluster = cluster();
    let session = Session { client_id: 7, sequence: 3 };
    for id in [2, 4] {
        let open = Request {
            session: Some(Session { client_id: 7, sequence: 0 }),
            open_session: true,
            mutations: vec![],
        };
        command(&mut cluster, id, (1, 1), Command { requests: vec![open], ..Default::default() })
            .unwrap();
    }
    let once = Request { session: Some(session), ..Default::default() };
    command(&mut cluster, 4, (1, 1), Command { requests: vec![once], ..Default::default() })
        .unwrap();
    write(&mut cluster, 4, (1, 1), "x").unwrap();
    prepare_merge(&mut cluster, 4, 2).unwrap();
    let index = cluster.region(4).unwrap().applied;
    write(&mut cluster, 4, (1, 1), "y").unwrap();
    assert_eq!(cluster.region(4).unwrap().data.len(), 1, "no writes while merging");
    commit(&mut cluster, 4, 2, index).unwrap();
    assert_eq!(cluster.regions.get(&4).unwrap().life, RegionLife::Merged { into: 2 });
    assert_eq!(cluster.region(2).unwrap().region.end_key, "");
    assert_eq!(cluster.region(2).unwrap().sessions[&7], 3);
    assert_eq!(cluster.data().len(), 1);
    assert_eq!(cluster.check_tiling(), Ok(()));
    let rollback = Cmd::RollbackMerge(admin::RollbackMerge { index });
    // Committed and rolled back.
    assert_fails(apply_admin(&mut cluster, 4, rollback), "I15 merges are committed or rolled back");
}

#[test]
fn a_merge_that_was_rolled_back_must_not_be_committed() {
    let mut cluster = cluster();
    prepare_merge(&mut cluster, 4, 2).unwrap();
    let index = cluster.region(4).unwrap().applied;
    apply_admin(&mut cluster, 4, Cmd::RollbackMerge(admin::RollbackMerge { index })).unwrap();
    let epoch = epoch_of(&cluster, 4);
    write(&mut cluster, 4, epoch, "x").unwrap();
    assert_eq!(cluster.region(4).unwrap().data.len(), 1, "it serves again");
    assert_fails(commit(&mut cluster, 4, 2, index), "I15 merges are committed or rolled back");
}

/// A split proposed before the merge was prepared must not divide the merge source.
#[test]
fn a_merge_source_is_not_split() {
    let mut cluster = cluster();
    prepare_merge(&mut cluster, 4, 2).unwrap();
    let index = cluster.region(4).unwrap().applied;
    split(&mut cluster, 4, "t", 40).unwrap();
    assert_eq!(cluster.live_regions().len(), 2);
    commit(&mut cluster, 4, 2, index).unwrap();
    assert_eq!(cluster.live_regions().len(), 1);
}

#[test]
fn a_merge_into_a_changed_target_has_no_effect() {
    let mut cluster = cluster();
    prepare_merge(&mut cluster, 4, 2).unwrap();
    let index = cluster.region(4).unwrap().applied;
    let source = Some((*cluster.region(4).unwrap().region).clone());
    let late = admin::CommitMerge { source, index, term: 6 };
    let before = epoch_of(&cluster, 2);
    apply_admin(&mut cluster, 2, Cmd::AbandonMerge(admin::AbandonMerge { source_region_id: 4 }))
        .unwrap();
    let admin = Some(Admin { cmd: Some(Cmd::CommitMerge(late)) });
    command(&mut cluster, 2, before, Command { admin, ..Default::default() }).unwrap();
    assert_eq!(cluster.live_regions().len(), 2);
}

#[test]
fn members_are_added_as_learners_and_joint_changes_have_two_steps() {
    let mut cluster = cluster();
    let change = |cluster: &mut ClusterModel, changes: &[(u64, ConfChangeType)]| {
        let change = |(id, kind): &(u64, ConfChangeType)| {
            let peer = metapb::Peer { id: *id, store_id: *id % 10, ..Default::default() };
            pdpb::ChangePeer { peer: Some(peer), change_type: (*kind).into() }
        };
        let (conf_ver, version) = epoch_of(cluster, 2);
        let changes = changes.iter().map(change).collect::<Vec<_>>();
        let context = match changes.is_empty() {
            true => Bytes::new(),
            false => ChangePeers { conf_ver, version, changes }.encode_to_vec().into(),
        };
        apply_entry(cluster, 2, EntryKind::ConfChangeV2, Bytes::new(), context).unwrap();
        let roles = cluster.region(2).unwrap().region.peers.iter().map(metapb::Peer::role);
        roles.collect::<Vec<_>>()
    };
    use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
    let roles = change(&mut cluster, &[(24, ConfChangeType::AddLearnerNode)]);
    assert_eq!(roles, [Voter, Voter, Voter, Learner]);
    let both = [(24, ConfChangeType::AddNode), (21, ConfChangeType::AddLearnerNode)];
    assert_eq!(change(&mut cluster, &both), [DemotingVoter, Voter, Voter, IncomingVoter]);
    assert!(is_joint(&cluster.region(2).unwrap().region));
    assert_eq!(change(&mut cluster, &[]), [Learner, Voter, Voter, Voter]);
    assert_eq!(change(&mut cluster, &[(21, ConfChangeType::RemoveNode)]), [Voter, Voter, Voter]);
    assert_eq!(epoch_of(&cluster, 2), (5, 1));
    let model = cluster.region(2).unwrap();
    assert_eq!(model.members_before(FIRST_APPLIED + 1).last().unwrap().peers.len(), 3);
    let joint = model.members_before(FIRST_APPLIED + 3);
    assert!(is_joint(joint.last().unwrap()), "leaving a joint membership is committed under it");
}

#[test]
fn entries_are_applied_without_gaps() {
    let mut cluster = cluster();
    let entry = |index| Entry {
        index: LogIndex(index),
        term: Term(6),
        kind: EntryKind::Normal,
        data: Bytes::new(),
        context: Bytes::new(),
    };
    assert_eq!(cluster.committed(2, &entry(6)), Ok(()));
    assert_eq!(cluster.committed(2, &entry(6)), Ok(()), "applied by a second store");
    assert_fails(cluster.committed(2, &entry(8)), "region 2 applies index 8 before 7");
    assert_fails(cluster.committed(3, &entry(6)), "region 3, which does not exist");
}
