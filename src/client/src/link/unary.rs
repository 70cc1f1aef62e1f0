//! Unary calls, for stores that do not implement the stream.

use proto::flotillapb::kv_client::KvClient;
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use proto::tikvpb::tikv_client::TikvClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{LinkResult, NoResponse, RESPONSE_BYTES_MAX, describe, identify};

/// Sends a request as a unary call. After an error status it is unknown whether the store has
/// processed the request.
pub(super) async fn call_unary(channel: Channel, cmd: RequestCmd) -> LinkResult {
    let mut tikv = TikvClient::with_interceptor(channel.clone(), identify)
        .max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut kv = KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let response = match cmd {
        RequestCmd::RawGet(r) => wrap(tikv.raw_get(r).await, ResponseCmd::RawGet),
        RequestCmd::RawBatchGet(r) => wrap(tikv.raw_batch_get(r).await, ResponseCmd::RawBatchGet),
        RequestCmd::RawScan(r) => wrap(tikv.raw_scan(r).await, ResponseCmd::RawScan),
        RequestCmd::RawPut(r) => wrap(tikv.raw_put(r).await, ResponseCmd::RawPut),
        RequestCmd::RawDelete(r) => wrap(tikv.raw_delete(r).await, ResponseCmd::RawDelete),
        RequestCmd::RawBatchPut(r) => wrap(tikv.raw_batch_put(r).await, ResponseCmd::RawBatchPut),
        RequestCmd::RawDeleteRange(r) => {
            wrap(tikv.raw_delete_range(r).await, ResponseCmd::RawDeleteRange)
        }
        RequestCmd::Get(r) => wrap(tikv.kv_get(r).await, ResponseCmd::Get),
        RequestCmd::BatchGet(r) => wrap(tikv.kv_batch_get(r).await, ResponseCmd::BatchGet),
        RequestCmd::Scan(r) => wrap(tikv.kv_scan(r).await, ResponseCmd::Scan),
        RequestCmd::Prewrite(r) => wrap(tikv.kv_prewrite(r).await, ResponseCmd::Prewrite),
        RequestCmd::Commit(r) => wrap(tikv.kv_commit(r).await, ResponseCmd::Commit),
        RequestCmd::BatchRollback(r) => {
            wrap(tikv.kv_batch_rollback(r).await, ResponseCmd::BatchRollback)
        }
        RequestCmd::PessimisticLock(r) => {
            wrap(tikv.kv_pessimistic_lock(r).await, ResponseCmd::PessimisticLock)
        }
        RequestCmd::PessimisticRollback(r) => {
            wrap(tikv.kv_pessimistic_rollback(r).await, ResponseCmd::PessimisticRollback)
        }
        RequestCmd::TxnHeartBeat(r) => {
            wrap(tikv.kv_txn_heart_beat(r).await, ResponseCmd::TxnHeartBeat)
        }
        RequestCmd::CheckTxnStatus(r) => {
            wrap(tikv.kv_check_txn_status(r).await, ResponseCmd::CheckTxnStatus)
        }
        RequestCmd::CheckSecondaryLocks(r) => {
            wrap(tikv.kv_check_secondary_locks(r).await, ResponseCmd::CheckSecondaryLocks)
        }
        RequestCmd::ResolveLock(r) => wrap(tikv.kv_resolve_lock(r).await, ResponseCmd::ResolveLock),
        RequestCmd::MvccGetByKey(r) => {
            wrap(tikv.mvcc_get_by_key(r).await, ResponseCmd::MvccGetByKey)
        }
        RequestCmd::Write(r) => wrap(kv.write(r).await, ResponseCmd::Write),
        RequestCmd::Append(r) => wrap(kv.append(r).await, ResponseCmd::Append),
        RequestCmd::OpenSession(r) => wrap(kv.open_session(r).await, ResponseCmd::OpenSession),
        RequestCmd::Changes(r) => wrap(kv.changes(r).await, ResponseCmd::Changes),
        RequestCmd::WaitForWrite(r) => wrap(kv.wait_for_write(r).await, ResponseCmd::WaitForWrite),
        other => {
            let reason = format!("no unary call is implemented for {other:?}");
            return Err(NoResponse { sent: false, reason });
        }
    };
    response.map_err(|status| NoResponse { sent: true, reason: describe(&status) })
}

fn wrap<R>(
    response: Result<Response<R>, Status>,
    cmd: fn(R) -> ResponseCmd,
) -> Result<ResponseCmd, Status> {
    response.map(|response| cmd(response.into_inner()))
}
