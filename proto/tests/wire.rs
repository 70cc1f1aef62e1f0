//! Checks that field numbers never change. Encodings written by hand, with the numbers that TiKV's
//! clients and raft-rs use, must decode to the expected fields and encode to the same bytes again.
//!
//! `field(tag, …)` and `number(tag, …)` write the protobuf wire format directly, so that the
//! expected bytes do not depend on the code under test.

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message;
use proto::tikvpb::batch_commands_request::request::Cmd;
use proto::{
    eraftpb, errorpb, etcdserverpb, flotillapb, keyspacepb, kvrpcpb, metapb, pdpb, tikvpb,
};

fn varint(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

/// A length-delimited field: bytes, string, message.
fn field(tag: u64, payload: impl AsRef<[u8]>) -> Vec<u8> {
    let payload = payload.as_ref();
    [varint(tag << 3 | 2), varint(payload.len() as u64), payload.to_vec()].concat()
}

/// A varint field: integers, bools, enums.
fn number(tag: u64, value: u64) -> Vec<u8> {
    [varint(tag << 3), varint(value)].concat()
}

fn same<M: Message + Default + PartialEq + Debug>(wire: &[Vec<u8>], message: M) {
    let wire = wire.concat();
    assert_eq!(M::decode(&wire[..]).expect("decodes"), message);
    assert_eq!(message.encode_to_vec(), wire, "{message:?}");
}

fn b(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

#[test]
fn forwarded_support() {
    let id = 7_u64.to_le_bytes();
    let context = kvrpcpb::Context { support_id: Some(7), ..Default::default() };
    same(&[varint(1000 << 3 | 1), id.to_vec()], context);
    same(&[field(1000, id)], pdpb::TsoRequest { support_ids: vec![7], ..Default::default() });
}

#[test]
fn context_and_region() {
    let epoch = metapb::RegionEpoch { conf_ver: 5, version: 6 };
    let peer = metapb::Peer { id: 7, store_id: 8, role: 1, is_witness: true };
    let epoch_wire = [number(1, 5), number(2, 6)].concat();
    let peer_wire = [number(1, 7), number(2, 8), number(3, 1), number(4, 1)].concat();
    same(
        &[number(1, 9), field(2, &epoch_wire), field(3, &peer_wire), number(21, 2)],
        kvrpcpb::Context {
            region_id: 9,
            region_epoch: Some(epoch),
            peer: Some(peer),
            api_version: kvrpcpb::ApiVersion::V2 as i32,
            ..Default::default()
        },
    );
    same(
        &[number(1, 9), field(2, "a"), field(3, "z"), field(4, &epoch_wire), field(5, &peer_wire)],
        metapb::Region {
            id: 9,
            start_key: b("a"),
            end_key: b("z"),
            region_epoch: Some(epoch),
            peers: vec![peer],
        },
    );
}

#[test]
fn raw_requests() {
    same(
        &[field(2, "k"), field(3, "lock")],
        kvrpcpb::RawGetRequest { key: b("k"), cf: "lock".into(), ..Default::default() },
    );
    same(
        &[field(2, "k"), field(3, "v"), field(4, "cf"), number(5, 60), number(6, 1)],
        kvrpcpb::RawPutRequest {
            key: b("k"),
            value: b("v"),
            cf: "cf".into(),
            ttl: 60,
            for_cas: true,
            ..Default::default()
        },
    );
    let end = kvrpcpb::RawScanRequest {
        start_key: b("a"),
        limit: 3,
        key_only: true,
        cf: "cf".into(),
        reverse: true,
        end_key: b("z"),
        ..Default::default()
    };
    let mut wire = vec![field(2, "a"), number(3, 3), number(4, 1), field(5, "cf"), number(6, 1)];
    wire.push(field(7, "z"));
    same(&wire, end);
    same(
        &[number(3, 1), number(4, 1), field(5, "old")],
        kvrpcpb::RawCasResponse {
            succeed: true,
            previous_not_exist: true,
            previous_value: b("old"),
            ..Default::default()
        },
    );
    let pair = [field(2, "k"), field(3, "v")].concat();
    let kvs = vec![kvrpcpb::KvPair { key: b("k"), value: b("v"), error: None, commit_ts: 0 }];
    same(&[field(2, pair)], kvrpcpb::RawScanResponse { kvs, ..Default::default() });
}

#[test]
fn transactional_messages() {
    let mutation = kvrpcpb::Mutation {
        op: kvrpcpb::Op::CheckNotExists as i32,
        key: b("k"),
        value: b("v"),
        assertion: kvrpcpb::Assertion::NotExist as i32,
        guard: None,
    };
    let mutation_wire = [number(1, 6), field(2, "k"), field(3, "v"), number(4, 2)].concat();
    same(
        &[
            field(2, mutation_wire),
            field(3, "p"),
            number(4, 10),
            number(5, 11),
            field(7, [1]), // packed
            number(8, 12),
            number(9, 13),
            number(11, 1),
            field(12, "s"),
            number(13, 1),
        ],
        kvrpcpb::PrewriteRequest {
            mutations: vec![mutation],
            primary_lock: b("p"),
            start_version: 10,
            lock_ttl: 11,
            pessimistic_actions: vec![1],
            txn_size: 12,
            for_update_ts: 13,
            use_async_commit: true,
            secondaries: vec![b("s")],
            try_one_pc: true,
            ..Default::default()
        },
    );
    let lock = kvrpcpb::LockInfo {
        lock_ttl: 4,
        lock_type: 5,
        use_async_commit: true,
        min_commit_ts: 9,
        ..Default::default()
    };
    let lock_wire = [number(4, 4), number(6, 5), number(8, 1), number(9, 9)].concat();
    same(
        &[number(3, 1), number(4, 2), number(5, 4), field(6, lock_wire)],
        kvrpcpb::CheckTxnStatusResponse {
            lock_ttl: 1,
            commit_version: 2,
            action: kvrpcpb::Action::TtlExpirePessimisticRollback as i32,
            lock_info: Some(lock),
            ..Default::default()
        },
    );
    let error = kvrpcpb::KeyError { abort: "a".into(), ..Default::default() };
    same(
        &[field(5, field(3, "a"))],
        kvrpcpb::BatchGetResponse { error: Some(error), ..Default::default() },
    );
}

#[test]
fn what_is_stored_of_a_key() {
    let lock = kvrpcpb::MvccLock {
        r#type: 1,
        start_ts: 2,
        primary: b("p"),
        short_value: b("v"),
        ttl: 5,
        for_update_ts: 6,
        txn_size: 7,
        use_async_commit: true,
        secondaries: vec![b("s")],
        rollback_ts: vec![10],
        holder: String::new(),
    };
    let mut lock_wire = vec![number(1, 1), number(2, 2), field(3, "p"), field(4, "v")];
    lock_wire.extend([number(5, 5), number(6, 6), number(7, 7), number(8, 1), field(9, "s")]);
    lock_wire.push(field(10, [10]));
    let write = kvrpcpb::MvccWrite {
        r#type: 3,
        start_ts: 2,
        commit_ts: 4,
        short_value: b("v"),
        has_overlapped_rollback: true,
    };
    let write_wire = [number(1, 3), number(2, 2), number(3, 4), field(4, "v"), number(5, 1)];
    let value = kvrpcpb::MvccValue { start_ts: 2, value: b("long") };
    let value_wire = [number(1, 2), field(2, "long")].concat();
    let info = kvrpcpb::MvccInfo { lock: Some(lock), writes: vec![write], values: vec![value] };
    let info_wire =
        [field(1, lock_wire.concat()), field(2, write_wire.concat()), field(3, value_wire)];
    same(
        &[field(2, "e"), field(3, info_wire.concat())],
        kvrpcpb::MvccGetByKeyResponse { error: "e".into(), info: Some(info), ..Default::default() },
    );
    same(
        &[field(2, "k"), number(1000, 9)],
        kvrpcpb::MvccGetByKeyRequest { key: b("k"), below: 9, ..Default::default() },
    );
}

#[test]
fn region_errors() {
    let leader = metapb::Peer { id: 1, ..Default::default() };
    let not_leader = errorpb::NotLeader { region_id: 3, leader: Some(leader) };
    same(
        &[field(1, "m"), field(2, [number(1, 3), field(2, number(1, 1))].concat())],
        errorpb::Error { message: "m".into(), not_leader: Some(not_leader), ..Default::default() },
    );
    let numbers = [
        (3, errorpb::Error { region_not_found: Some(Default::default()), ..Default::default() }),
        (4, errorpb::Error { key_not_in_region: Some(Default::default()), ..Default::default() }),
        (5, errorpb::Error { epoch_not_match: Some(Default::default()), ..Default::default() }),
        (7, errorpb::Error { stale_command: Some(Default::default()), ..Default::default() }),
        (8, errorpb::Error { store_not_match: Some(Default::default()), ..Default::default() }),
        (
            9,
            errorpb::Error { raft_entry_too_large: Some(Default::default()), ..Default::default() },
        ),
        (20, errorpb::Error { mismatch_peer_id: Some(Default::default()), ..Default::default() }),
    ];
    for (tag, error) in numbers {
        same(&[field(tag, "")], error);
    }
}

#[test]
fn batch_commands() {
    let get = kvrpcpb::RawGetRequest { key: b("k"), ..Default::default() };
    let commands = [
        (13, Cmd::RawGet(get), field(2, "k")),
        (14, Cmd::RawBatchGet(Default::default()), vec![]),
        (15, Cmd::RawPut(Default::default()), vec![]),
        (16, Cmd::RawBatchPut(Default::default()), vec![]),
        (17, Cmd::RawDelete(Default::default()), vec![]),
        (18, Cmd::RawBatchDelete(Default::default()), vec![]),
        (19, Cmd::RawScan(Default::default()), vec![]),
        (20, Cmd::RawDeleteRange(Default::default()), vec![]),
        (21, Cmd::RawBatchScan(Default::default()), vec![]),
        (25, Cmd::CheckTxnStatus(Default::default()), vec![]),
        (33, Cmd::CheckSecondaryLocks(Default::default()), vec![]),
        (255, Cmd::Empty(Default::default()), vec![]),
        (1000, Cmd::Write(Default::default()), vec![]),
    ];
    for (tag, cmd, payload) in commands {
        let request = tikvpb::batch_commands_request::Request { cmd: Some(cmd) };
        same(
            &[field(1, field(tag, payload)), field(2, [4])],
            tikvpb::BatchCommandsRequest { requests: vec![request], request_ids: vec![4] },
        );
    }
}

#[test]
fn placement_messages() {
    let header = pdpb::ResponseHeader { cluster_id: 1, error: None };
    let leader = pdpb::Member { client_urls: vec!["u".into()], ..Default::default() };
    same(
        &[field(1, number(1, 1)), field(3, field(4, "u"))],
        pdpb::GetMembersResponse {
            header: Some(header.clone()),
            leader: Some(leader),
            ..Default::default()
        },
    );
    let timestamp = pdpb::Timestamp { physical: 6, logical: 7, suffix_bits: 0 };
    same(
        &[number(2, 5), field(3, [number(1, 6), number(2, 7)].concat())],
        pdpb::TsoResponse { count: 5, timestamp: Some(timestamp), ..Default::default() },
    );
    let region = pdpb::Region { region: Some(Default::default()), ..Default::default() };
    same(
        &[field(2, ""), field(3, ""), field(4, field(1, ""))],
        pdpb::ScanRegionsResponse {
            header: None,
            region_metas: vec![Default::default()],
            leaders: vec![Default::default()],
            regions: vec![region],
        },
    );
    let keyspace = keyspacepb::KeyspaceMeta { name: "DEFAULT".into(), ..Default::default() };
    same(
        &[field(1, number(1, 1)), field(2, field(2, "DEFAULT"))],
        keyspacepb::LoadKeyspaceResponse { header: Some(header), keyspace: Some(keyspace) },
    );
}

#[test]
fn lookups_of_several_regions() {
    let range = pdpb::KeyRange { start_key: b("a"), end_key: b("z") };
    same(
        &[
            number(2, 1),
            field(3, [field(1, "a"), field(2, "z")].concat()),
            number(4, 9),
            number(5, 1),
        ],
        pdpb::BatchScanRegionsRequest {
            header: None,
            need_buckets: true,
            ranges: vec![range],
            limit: 9,
            contain_all_key_range: true,
        },
    );
    same(
        &[number(2, 1), field(3, [7]), field(4, "k"), field(5, "p")],
        pdpb::QueryRegionRequest {
            header: None,
            need_buckets: true,
            ids: vec![7],
            keys: vec![b("k")],
            prev_keys: vec![b("p")],
        },
    );
    let region = pdpb::RegionResponse { region: Some(Default::default()), ..Default::default() };
    same(
        &[field(2, [7]), field(3, [8]), field(4, [number(1, 7), field(2, field(1, ""))].concat())],
        pdpb::QueryRegionResponse {
            header: None,
            key_id_map: vec![7],
            prev_key_id_map: vec![8],
            regions_by_id: [(7, region)].into(),
        },
    );
    same(
        &[number(2, 7), field(6, [7])],
        pdpb::ScatterRegionRequest { header: None, region_id: 7, regions_id: vec![7] },
    );
    same(
        &[number(2, 7), field(3, "scatter-region"), number(4, 4)],
        pdpb::GetOperatorResponse {
            header: None,
            region_id: 7,
            desc: b("scatter-region"),
            status: pdpb::OperatorStatus::Running as i32,
        },
    );
}

#[test]
fn garbage_collection_states() {
    let keyspace_scope = Some(pdpb::KeyspaceScope { keyspace_id: 5 });
    let barrier = pdpb::GcBarrierInfo { barrier_id: "b".into(), barrier_ts: 6, ttl_seconds: 7 };
    let barrier_wire = [field(1, "b"), number(2, 6), number(3, 7)].concat();
    let scope = number(1, 5);
    let state = [field(1, &scope), number(3, 8), number(4, 9), field(5, &barrier_wire)].concat();
    let gc_state = pdpb::GcState {
        keyspace_scope,
        is_keyspace_level_gc: false,
        txn_safe_point: 8,
        gc_safe_point: 9,
        gc_barriers: vec![barrier.clone()],
    };
    same(&[field(2, state)], pdpb::GetGcStateResponse { header: None, gc_state: Some(gc_state) });
    same(
        &[field(2, &scope), field(3, "b"), number(4, 6), number(5, 7)],
        pdpb::SetGcBarrierRequest {
            header: None,
            keyspace_scope,
            barrier_id: "b".into(),
            barrier_ts: 6,
            ttl_seconds: 7,
        },
    );
    same(
        &[field(2, barrier_wire)],
        pdpb::DeleteGcBarrierResponse { header: None, deleted_barrier_info: Some(barrier) },
    );
    same(
        &[number(2, 1), number(3, 2), field(4, "b")],
        pdpb::AdvanceTxnSafePointResponse {
            header: None,
            old_txn_safe_point: 1,
            new_txn_safe_point: 2,
            blocker_description: "b".into(),
        },
    );
}

#[test]
fn reads_from_etcd() {
    same(
        &[field(1, "k"), field(2, "l"), number(3, 9), number(7, 1), number(8, 1), number(9, 1)],
        etcdserverpb::RangeRequest {
            key: b("k"),
            range_end: b("l"),
            limit: 9,
            serializable: true,
            keys_only: true,
            count_only: true,
        },
    );
    let pair = [field(1, "k"), number(2, 1), number(3, 2), number(4, 3), field(5, "v")].concat();
    same(
        &[
            field(1, [number(1, 4), number(2, 5), number(3, 6), number(4, 7)].concat()),
            field(2, pair),
        ],
        etcdserverpb::RangeResponse {
            header: Some(etcdserverpb::ResponseHeader {
                cluster_id: 4,
                member_id: 5,
                revision: 6,
                raft_term: 7,
            }),
            kvs: vec![etcdserverpb::KeyValue {
                key: b("k"),
                create_revision: 1,
                mod_revision: 2,
                version: 3,
                value: b("v"),
            }],
            more: false,
            count: 0,
        },
    );
    same(
        &[field(2, [number(1, 1), field(2, "n"), field(3, "p"), field(4, "c")].concat())],
        etcdserverpb::MemberListResponse {
            header: None,
            members: vec![etcdserverpb::Member {
                id: 1,
                name: "n".into(),
                peer_ur_ls: vec!["p".into()],
                client_ur_ls: vec!["c".into()],
            }],
        },
    );
}

#[test]
fn raft_messages() {
    let entry = eraftpb::Entry {
        entry_type: 2,
        term: 3,
        index: 4,
        data: b("d"),
        context: b("c"),
        ..Default::default()
    };
    let entry_wire =
        [number(1, 2), number(2, 3), number(3, 4), field(4, "d"), field(6, "c")].concat();
    let mut wire: Vec<_> =
        [3, 1, 2, 9, 8, 7].into_iter().zip(1..).map(|(v, t)| number(t, v)).collect();
    wire.extend([field(7, entry_wire), number(8, 6), number(10, 1), number(11, 5), field(12, "x")]);
    wire.extend([number(13, 21), number(14, 22), number(15, 23), number(16, 24)]);
    same(
        &wire,
        eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgAppend as i32,
            to: 1,
            from: 2,
            term: 9,
            log_term: 8,
            index: 7,
            entries: vec![entry],
            commit: 6,
            snapshot: None,
            reject: true,
            reject_hint: 5,
            context: b("x"),
            request_snapshot: 21,
            deprecated_priority: 22,
            commit_term: 23,
            priority: 24,
        },
    );
    let change = eraftpb::ConfChangeSingle { r#type: 2, node_id: 3 };
    same(
        &[number(1, 1), field(2, [number(1, 2), number(2, 3)].concat()), field(3, "c")],
        eraftpb::ConfChangeV2 { transition: 1, changes: vec![change], context: b("c") },
    );
    same(
        &[field(1, [1]), field(2, [2]), field(3, [3]), field(4, [4]), number(5, 1)],
        eraftpb::ConfState {
            voters: vec![1],
            learners: vec![2],
            voters_outgoing: vec![3],
            learners_next: vec![4],
            auto_leave: true,
        },
    );
}

/// Messages stored on disk must remain readable.
#[test]
fn persisted_messages_of_our_own() {
    use flotillapb::mutation::{Op, Put};
    let put = Op::Put(Put { cf: flotillapb::RawCf::Write as i32, key: b("k"), value: b("v") });
    let put_wire = field(1, [number(1, 2), field(2, "k"), field(3, "v")].concat());
    let request = flotillapb::Request {
        session: Some(flotillapb::Session { client_id: 5, sequence: 6 }),
        mutations: vec![flotillapb::Mutation { op: Some(put) }],
        open_session: false,
    };
    let request_wire = [field(1, [number(1, 5), number(2, 6)].concat()), field(2, put_wire)];
    same(
        &[number(1, 1), number(2, 2), field(3, request_wire.concat())],
        flotillapb::Command { conf_ver: 1, version: 2, requests: vec![request], admin: None },
    );
    same(
        &[1, 2, 3, 4, 5, 6].map(|tag| number(tag, tag)),
        flotillapb::ApplyState {
            applied_index: 1,
            applied_term: 2,
            truncated_index: 3,
            truncated_term: 4,
            state_hash: 5,
            gc_safe_point: 6,
        },
    );
    same(
        &[number(1, 1), number(2, 2), field(3, [7u8])],
        flotillapb::StoreIdent {
            cluster_id: 1,
            store_id: 2,
            incarnations: vec![7],
            scheduler: None,
        },
    );
    let reply =
        flotillapb::WriteResult { result: Some(flotillapb::write_result::Result::AppendLength(9)) };
    same(
        &[number(1, 1), field(2, number(2, 9)), number(3, 3)],
        flotillapb::SessionRecord { sequence: 1, reply: Some(reply), last_used_index: 3 },
    );
}

#[test]
fn unknown_fields_are_skipped() {
    let wire = [field(2, "k"), field(99, "from a newer client"), number(98, 1)].concat();
    let request = kvrpcpb::RawGetRequest::decode(&wire[..]).expect("decodes");
    assert_eq!(request.key, b("k"));
    let wire = field(1, field(999, "a command of a newer client"));
    let batch = tikvpb::BatchCommandsRequest::decode(&wire[..]).expect("decodes");
    assert_eq!(batch.requests[0].cmd, None);
}

#[test]
fn the_descriptor_set_names_every_service() {
    for name in ["Tikv", "PD", "Keyspace", "Kv", "Transport", "Bootstrap", "Diagnostics"] {
        let found = proto::FILE_DESCRIPTOR_SET.windows(name.len()).any(|w| w == name.as_bytes());
        assert!(found, "{name}");
    }
}
