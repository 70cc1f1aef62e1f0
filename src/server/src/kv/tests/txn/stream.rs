//! Transactional commands on a `BatchCommands` stream.

use futures::{StreamExt, stream};
use proto::tikvpb::BatchCommandsRequest;
use proto::tikvpb::batch_commands_request as request;
use proto::tikvpb::batch_commands_request::request::Cmd;

use super::*;
use crate::kv::response_queue::ResponseCmd;

/// Sends one command and returns its response.
async fn ask(store: &Store, cmd: Cmd) -> ResponseCmd {
    let requests = vec![request::Request { cmd: Some(cmd) }];
    let batch = BatchCommandsRequest { requests, request_ids: vec![1] };
    let mut answers = store.stream(ClientKind::Tikv, stream::iter([Ok(batch)]));
    let message = answers.next().await.expect("an answer").expect("no status");
    message.responses.into_iter().next().and_then(|response| response.cmd).expect("an answer")
}

#[tokio::test]
async fn every_transactional_command_is_served() {
    let store = Store::new();
    let start_version = at(5);
    let version = at(9);
    let key = bytes("a");
    let history = MvccGetByKeyRequest { key: key.clone(), ..Default::default() };
    let batch_get = BatchGetRequest { keys: keys(&["a"]), version, ..Default::default() };
    let scan_lock = ScanLockRequest { max_version: version, limit: 1, ..Default::default() };
    let cases = [
        (Cmd::Get(GetRequest { key: key.clone(), version, ..Default::default() }), "Get("),
        (Cmd::BatchGet(batch_get), "BatchGet("),
        (Cmd::Scan(ScanRequest { version, limit: 1, ..Default::default() }), "Scan("),
        (Cmd::ScanLock(scan_lock), "ScanLock("),
        (Cmd::PessimisticLock(lock_request(start_version, "a", 0)), "PessimisticLock("),
        (
            Cmd::PessimisticRollback(PessimisticRollbackRequest {
                start_version,
                for_update_ts: start_version,
                keys: keys(&["a"]),
                ..Default::default()
            }),
            "PessimisticRollback(",
        ),
        (Cmd::Prewrite(prewrite(at(10), vec![put("a", "1")])), "Prewrite("),
        (
            Cmd::TxnHeartBeat(TxnHeartBeatRequest {
                primary_lock: key.clone(),
                start_version: at(10),
                ..Default::default()
            }),
            "TxnHeartBeat(",
        ),
        (
            Cmd::CheckTxnStatus(CheckTxnStatusRequest {
                primary_key: key,
                lock_ts: at(10),
                ..Default::default()
            }),
            "CheckTxnStatus(",
        ),
        (
            Cmd::CheckSecondaryLocks(CheckSecondaryLocksRequest {
                keys: keys(&["a"]),
                start_version: at(10),
                ..Default::default()
            }),
            "CheckSecondaryLocks(",
        ),
        (Cmd::Commit(commit(at(10), at(11), &["a"])), "Commit("),
        (Cmd::MvccGetByKey(history), "MvccGetByKey("),
        (
            Cmd::BatchRollback(BatchRollbackRequest {
                start_version: at(12),
                keys: keys(&["a"]),
                ..Default::default()
            }),
            "BatchRollback(",
        ),
        (
            Cmd::ResolveLock(ResolveLockRequest { start_version: at(12), ..Default::default() }),
            "ResolveLock(",
        ),
    ];
    for (cmd, expected) in cases {
        let answer = format!("{:?}", ask(&store, cmd).await);
        assert!(answer.starts_with(expected), "{answer}");
        assert!(answer.contains("region_error: None"), "{answer}");
        assert!(!answer.contains("KeyError {"), "{answer}");
    }
    assert_eq!(store.value("a", at(20)).await.as_deref(), Some("1"));
}
