//! Changes of peers, creation and destruction by the applier.

use proto::eraftpb::ConfChangeType;
use proto::flotillapb::PeerState;
use proto::pdpb;

use super::*;
use crate::membership::{self, ChangePeers};
use crate::msg::NewRegion;
use crate::records::{Damage, RegionRecord};

fn change(kind: ConfChangeType, id: u64) -> pdpb::ChangePeer {
    let peer = Some(metapb::Peer { id, store_id: id, ..Default::default() });
    pdpb::ChangePeer { peer, change_type: kind.into() }
}

/// The entry of a change that was decided for `epoch`.
fn entry(fixture: &mut Fixture, epoch: Epoch, changes: Vec<pdpb::ChangePeer>) -> Entry {
    let raft = membership::raft_change(&changes).expect("known kinds");
    let data = raft::wire::encode_conf_change(&raft);
    let context = ChangePeers { epoch, changes }.encode();
    Entry { kind: EntryKind::ConfChangeV2, context, ..fixture.entry(data) }
}

/// Applies the entry. Returns the new region, if the change took effect.
fn apply(fixture: &mut Fixture, entry: Entry) -> Option<metapb::Region> {
    let output = fixture.handle(vec![entry.clone()], Vec::new());
    let [Effect::ConfChange { entry: reported, region }] = output.results[0].effects.as_slice()
    else {
        panic!("one effect: {:?}", output.results[0].effects);
    };
    assert_eq!(*reported, entry);
    assert_eq!(output.results[0].applied_index, entry.index, "the entry is applied in any case");
    region.clone()
}

fn record(fixture: &Fixture, region: u64) -> Option<RegionRecord> {
    RegionRecord::read(fixture.engine.snapshot().as_ref(), region.into()).expect("a record")
}

#[test]
fn a_change_and_its_apply_state_are_written_together() {
    let mut fixture = Fixture::new();
    let add = entry(&mut fixture, EPOCH, vec![change(ConfChangeType::AddLearnerNode, 4)]);
    let index = add.index;
    let region = apply(&mut fixture, add).expect("accepted");
    assert_eq!(region.region_epoch.map(|epoch| epoch.conf_ver), Some(2));
    let stored = record(&fixture, REGION).expect("recorded");
    assert_eq!((stored.region, stored.state), (region, PeerState::Normal));
    assert_eq!(stored.peer.map(|peer| peer.id), Some(1));
    assert_eq!(fixture.state().applied_index, index);
}

#[test]
fn a_change_for_another_epoch_has_no_effect() {
    for stale in [Epoch { conf_ver: 0, version: 1 }, Epoch { conf_ver: 1, version: 2 }] {
        let mut fixture = Fixture::new();
        let add = entry(&mut fixture, stale, vec![change(ConfChangeType::AddLearnerNode, 4)]);
        assert_eq!(apply(&mut fixture, add), None);
        assert_eq!(record(&fixture, REGION), None, "nothing is recorded");
    }
}

#[test]
fn an_invalid_change_has_no_effect() {
    let mut fixture = Fixture::new();
    let refused = [
        vec![change(ConfChangeType::RemoveNode, 9)],
        vec![change(ConfChangeType::AddNode, 2)],
        vec![change(ConfChangeType::AddNode, 4), change(ConfChangeType::RemoveNode, 2)],
    ];
    for changes in refused {
        let entry = entry(&mut fixture, EPOCH, changes);
        assert_eq!(apply(&mut fixture, entry), None);
    }
    let leave = Entry { kind: EntryKind::ConfChangeV2, ..fixture.entry(Bytes::new()) };
    assert_eq!(apply(&mut fixture, leave), None, "there is no joint membership to leave");
    // The Raft part of the entry describes another change.
    let honest = entry(&mut fixture, EPOCH, vec![change(ConfChangeType::AddLearnerNode, 4)]);
    let other = membership::raft_change(&[change(ConfChangeType::AddNode, 4)]).expect("known");
    let data = raft::wire::encode_conf_change(&other);
    assert_eq!(apply(&mut fixture, Entry { data, ..honest }), None);
    let garbage = Entry {
        kind: EntryKind::ConfChangeV2,
        context: Bytes::from_static(b"\xff"),
        ..fixture.entry(Bytes::new())
    };
    let task = ApplyTask::Committed {
        region: REGION.into(),
        entries: vec![garbage],
        proposals: Vec::new(),
    };
    let outcome = fixture.applier.handle(vec![task]);
    assert!(matches!(outcome, Err(ApplyError::UnknownEntry { .. })), "{outcome:?}");
}

#[test]
fn a_joint_membership_is_entered_and_left_in_two_entries() {
    let mut fixture = Fixture::new();
    let changes =
        vec![change(ConfChangeType::AddNode, 4), change(ConfChangeType::AddLearnerNode, 2)];
    let enter = entry(&mut fixture, EPOCH, changes);
    let joint = apply(&mut fixture, enter).expect("accepted");
    assert!(membership::is_joint(&joint));
    let again = entry(
        &mut fixture,
        Epoch { conf_ver: 2, version: 1 },
        vec![change(ConfChangeType::RemoveNode, 3)],
    );
    assert_eq!(apply(&mut fixture, again), None, "not in between");
    let leave = Entry { kind: EntryKind::ConfChangeV2, ..fixture.entry(Bytes::new()) };
    let after = apply(&mut fixture, leave).expect("accepted");
    assert!(!membership::is_joint(&after));
    assert_eq!(after.region_epoch.map(|epoch| epoch.conf_ver), Some(3));
}

#[test]
fn a_tombstone_contains_the_entry_that_removed_the_peer() {
    let mut fixture = Fixture::new();
    fixture.one(open_session(7));
    fixture.one(once(7, 1, put("k", "v")));
    let remove = entry(&mut fixture, EPOCH, vec![change(ConfChangeType::RemoveNode, 1)]);
    let index = remove.index;
    let term = remove.term;
    assert!(apply(&mut fixture, remove).is_some());
    let half = record(&fixture, REGION).expect("recorded");
    assert_eq!(half.peer.map(|peer| peer.id), Some(1), "so that opening knows who was here");
    let known = region(REGION, "a", "");
    let peer = metapb::Peer { id: 1, ..Default::default() };
    fixture.put_raw("a", "left neighbour's");
    fixture.put_raw("z", "right neighbour's");
    let destroy = || ApplyTask::Destroy { region: known.clone(), peer, removed_at: None };
    let output = fixture.applier.handle(vec![destroy()]).expect("destroyed");
    let effect = Effect::Destroyed { peer, removed_at: Some((index, term)) };
    assert_eq!(output.results[0].effects, std::slice::from_ref(&effect));
    let tombstone = record(&fixture, REGION).expect("a tombstone");
    assert_eq!(
        (tombstone.state, tombstone.removed_at),
        (PeerState::Tombstone, Some((index, term)))
    );
    assert_eq!(fixture.get("k"), None);
    assert_eq!(fixture.get("a").as_deref(), Some("left neighbour's"));
    assert_eq!(fixture.get("z").as_deref(), Some("right neighbour's"));
    let snapshot = fixture.engine.snapshot();
    let session = Key::Session(REGION.into(), ClientId(7)).encode();
    assert_eq!(snapshot.get(Cf::Raft, &session), Ok(None));
    let state = Key::ApplyState(REGION.into()).encode();
    assert_eq!(snapshot.get(Cf::Raft, &state), Ok(None));
    let output = fixture.applier.handle(vec![destroy()]).expect("again changes nothing");
    assert_eq!(output.results[0].effects, [effect]);
}

#[test]
fn earlier_entries_are_written_before_the_destruction() {
    let mut fixture = Fixture::new();
    let requests = vec![mutate(vec![put("k", "v")])];
    let write = fixture.entry(Command::Write { epoch: EPOCH, requests }.encode());
    let committed =
        ApplyTask::Committed { region: REGION.into(), entries: vec![write], proposals: Vec::new() };
    let peer = metapb::Peer { id: 1, ..Default::default() };
    let destroy = ApplyTask::Destroy { region: region(REGION, "b", "y"), peer, removed_at: None };
    fixture.applier.handle(vec![committed, destroy]).expect("apply");
    assert_eq!(fixture.get("k"), None);
    assert_eq!(record(&fixture, REGION).map(|record| record.state), Some(PeerState::Tombstone));
}

fn create(fixture: &mut Fixture, peer: u64) -> bool {
    let region = metapb::Region { id: 9, end_key: "a".into(), ..Default::default() };
    let peer = metapb::Peer { id: peer, store_id: 1, ..Default::default() };
    let output = fixture.applier.handle(vec![ApplyTask::Create { region, peer }]).expect("apply");
    let [Effect::Created { created, .. }] = output.results[0].effects.as_slice() else {
        panic!("one effect: {:?}", output.results[0].effects);
    };
    *created
}

fn destroy(fixture: &mut Fixture, peer: u64) {
    let region = metapb::Region { id: 9, end_key: "c".into(), ..Default::default() };
    let peer = metapb::Peer { id: peer, store_id: 1, ..Default::default() };
    fixture
        .applier
        .handle(vec![ApplyTask::Destroy { region, peer, removed_at: None }])
        .expect("apply");
}

#[test]
fn a_peer_is_created_once_and_never_again_after_its_tombstone() {
    let mut fixture = Fixture::new();
    assert!(create(&mut fixture, 95));
    assert!(!create(&mut fixture, 95), "it is there");
    fixture.put_raw("a", "v");
    fixture.put_raw("b", "v");
    destroy(&mut fixture, 95);
    assert_eq!(
        fixture.get("b").as_deref(),
        Some("v"),
        "it had no data, whatever range it was told"
    );
    assert!(!create(&mut fixture, 94) && !create(&mut fixture, 95));
    assert!(create(&mut fixture, 96));
    let record = record(&fixture, 9).expect("recorded");
    assert!(record.is_uninitialized() && record.peer.is_some_and(|peer| peer.id == 96));
}

/// If a store learned of a new region's end before the split, it would create the region again,
/// without its vote.
#[test]
fn a_split_is_reported_before_the_new_region_ends() {
    let mut fixture = Fixture::new();
    let part = RegionId::from(9);
    let peers = [11, 12, 13].map(PeerId::from).to_vec();
    let keys = vec![proto::codec::encode(b"k")];
    let regions = vec![NewRegion { region: part, peers }];
    let split = fixture.entry(Command::Split { epoch: EPOCH, keys, regions }.encode());
    let committed =
        ApplyTask::Committed { region: REGION.into(), entries: vec![split], proposals: Vec::new() };
    let destroy = |id: u64, peer: u64| {
        let peer = metapb::Peer { id: peer, ..Default::default() };
        ApplyTask::Destroy { region: region(id, "b", "y"), peer, removed_at: None }
    };
    let tasks = vec![committed, destroy(9, 11), destroy(REGION, 1)];
    let output = fixture.applier.handle(tasks).expect("apply");
    let place = |wanted: fn(&Effect) -> bool| {
        output
            .results
            .iter()
            .position(|result| result.effects.iter().any(wanted))
            .expect("reported")
    };
    let split =
        place(|effect| matches!(effect, Effect::Split { created, .. } if !created.is_empty()));
    assert!(split < place(|effect| matches!(effect, Effect::Destroyed { .. })));
}

#[test]
fn damage_is_durable_makes_no_snapshots_and_is_inherited_by_a_split() {
    let mut fixture = Fixture::new();
    let damage = Damage { index: LogIndex(5), hash: 1, majority_hash: 2, since_ms: 3 };
    let mark = |region: u64| ApplyTask::MarkDamaged { region: region.into(), damage };
    let output = fixture.applier.handle(vec![mark(REGION), mark(99)]).expect("apply");
    assert_eq!(
        output.results.iter().map(|r| r.damage.as_deref()).collect::<Vec<_>>(),
        [Some(&damage)]
    );
    let ask = ApplyTask::Snapshot { region: REGION.into(), to: PeerId::from(3) };
    assert!(fixture.applier.handle(vec![ask]).expect("apply").snapshots.is_empty());

    let mut fixture = fixture.crash(0);
    let new = NewRegion { region: 7.into(), peers: vec![71.into(), 72.into(), 73.into()] };
    let keys = vec![proto::codec::encode(b"g")];
    let split = Command::Split { epoch: EPOCH, keys, regions: vec![new] };
    let split = fixture.entry(split.encode());
    fixture.handle(vec![split], Vec::new());
    for region in [REGION, 7] {
        assert_eq!(record(&fixture, region).and_then(|record| record.damage), Some(damage));
    }
}
