//! Passes each command of a `BatchCommands` stream to its handler.

use prost::Message;
use proto::kvrpcpb::BroadcastTxnStatusResponse;
use proto::tikvpb::batch_commands_request::request::Cmd;
use proto::tikvpb::{BatchCommandsEmptyRequest, BatchCommandsEmptyResponse};

use super::batch_reply::{BatchReply, Started};
use super::response_queue::ResponseCmd;
use crate::kv::raw::batch::{BatchDelete, BatchGet, BatchPut, DeleteRange};
use crate::kv::raw::compare_and_swap::CompareAndSwap;
use crate::kv::raw::coprocessor;
use crate::kv::raw::point::{Delete, Get, GetKeyTtl, Put};
use crate::kv::raw::scan::{BatchScan, Scan};
use crate::kv::raw::session::{Append, OpenSession, Write};
use crate::kv::raw::wire_rows::WireRows;
use crate::kv::sink::{KvResponse, ResponseSink};
use crate::kv::{KvHandlers, access};
use crate::limits::InvalidRequest;

/// Starts a command.
pub(super) fn dispatch(handlers: &KvHandlers, request: Started, cmd: Cmd) {
    use ResponseCmd as R;
    let Some((request, cmd)) = check_rights(handlers, request, cmd) else { return };
    match cmd {
        Cmd::RawGet(r) => handlers.read::<Get>(r, request.reply(R::RawGet)),
        Cmd::RawPut(r) => handlers.write::<Put>(r, request.reply(R::RawPut)),
        Cmd::RawDelete(r) => handlers.write::<Delete>(r, request.reply(R::RawDelete)),
        Cmd::RawBatchGet(r) => handlers.read::<BatchGet>(r, request.reply(R::RawBatchGet)),
        Cmd::RawBatchPut(r) => handlers.write::<BatchPut>(r, request.reply(R::RawBatchPut)),
        Cmd::RawBatchDelete(r) => {
            handlers.write::<BatchDelete>(r, request.reply(R::RawBatchDelete))
        }
        Cmd::RawScan(r) => {
            let wrap = |rows: WireRows| R::RawScan(rows.into_message());
            handlers.read::<Scan>(r, request.reply(wrap));
        }
        Cmd::RawBatchScan(r) => handlers.read::<BatchScan>(r, request.reply(R::RawBatchScan)),
        Cmd::RawDeleteRange(r) => {
            handlers.write::<DeleteRange>(r, request.reply(R::RawDeleteRange))
        }
        Cmd::RawCoprocessor(r) => {
            request.reply(R::RawCoprocessor).send(coprocessor(&r));
        }
        Cmd::Write(r) => handlers.write::<Write>(r, request.reply(R::Write)),
        Cmd::Append(r) => handlers.write::<Append>(r, request.reply(R::Append)),
        Cmd::RawGetKeyTtl(r) => handlers.read::<GetKeyTtl>(r, request.reply(R::RawGetKeyTtl)),
        Cmd::CompareAndSwap(r) => {
            handlers.write::<CompareAndSwap>(r, request.reply(R::CompareAndSwap))
        }
        Cmd::OpenSession(r) => handlers.write::<OpenSession>(r, request.reply(R::OpenSession)),
        Cmd::Empty(BatchCommandsEmptyRequest { test_id, delay_time: _ }) => {
            // Clients measure the stream's latency with it, so it is answered at once, whatever
            // `delay_time` says.
            let response = BatchCommandsEmptyResponse { test_id };
            request.answer(Some(R::Empty(response)), size_of::<u64>(), None);
        }
        cmd => transactional(handlers, request, cmd),
    }
}

/// Returns the command if the rights of a restricted caller allow it, and refuses it if not.
fn check_rights(handlers: &KvHandlers, request: Started, cmd: Cmd) -> Option<(Started, Cmd)> {
    let Some(caller) = request.batch.queue.origin.restricted() else { return Some((request, cmd)) };
    macro_rules! check {
        (with_data: $($checked:ident)*; without: $($other:ident)*) => {
            match &cmd {
                $(Cmd::$checked(content) => {
                    if let Err(refusal) = access::check(caller, content) {
                        request.reply(ResponseCmd::$checked).send(handlers.reject(refusal));
                        return None;
                    }
                })*
                $(Cmd::$other(_))|* => {}
            }
        };
    }
    check! {
        with_data: RawGet RawPut RawDelete RawBatchGet RawBatchPut RawBatchDelete RawScan
            RawBatchScan RawDeleteRange RawGetKeyTtl Write Append CompareAndSwap OpenSession Get
            Scan BatchGet ScanLock Prewrite Commit BatchRollback ResolveLock PessimisticLock
            PessimisticRollback CheckTxnStatus TxnHeartBeat DeleteRange CheckSecondaryLocks
            MvccGetByKey Cleanup;
        without: Empty GetHealthFeedback BroadcastTxnStatus RawCoprocessor Gc Coprocessor
            FlashbackToVersion PrepareFlashbackToVersion Flush BufferBatchGet
    }
    Some((request, cmd))
}

fn transactional(handlers: &KvHandlers, request: Started, cmd: Cmd) {
    use ResponseCmd as R;
    match cmd {
        Cmd::Get(r) => handlers.command(r, request.reply(R::Get)),
        Cmd::Scan(r) => handlers.command(r, request.reply(R::Scan)),
        Cmd::BatchGet(r) => handlers.command(r, request.reply(R::BatchGet)),
        Cmd::ScanLock(r) => handlers.command(r, request.reply(R::ScanLock)),
        Cmd::Prewrite(r) => handlers.command(r, request.reply(R::Prewrite)),
        Cmd::Commit(r) => handlers.command(r, request.reply(R::Commit)),
        Cmd::BatchRollback(r) => handlers.command(r, request.reply(R::BatchRollback)),
        Cmd::ResolveLock(r) => handlers.resolve_lock(r, request.reply(R::ResolveLock)),
        Cmd::PessimisticLock(r) => handlers.command(r, request.reply(R::PessimisticLock)),
        Cmd::PessimisticRollback(r) => {
            handlers.pessimistic_rollback(r, request.reply(R::PessimisticRollback))
        }
        Cmd::CheckTxnStatus(r) => handlers.check_txn_status(r, request.reply(R::CheckTxnStatus)),
        Cmd::TxnHeartBeat(r) => handlers.command(r, request.reply(R::TxnHeartBeat)),
        Cmd::DeleteRange(r) => handlers.delete_range(r, request.reply(R::DeleteRange)),
        Cmd::CheckSecondaryLocks(r) => handlers.command(r, request.reply(R::CheckSecondaryLocks)),
        Cmd::MvccGetByKey(r) => handlers.command(r, request.reply(R::MvccGetByKey)),
        cmd => about_store(handlers, request, cmd),
    }
}

/// Answers questions about the store, and commands that it does not execute. Each gets the response
/// that belongs to it: Go's client takes an empty one for a broken connection.
fn about_store(handlers: &KvHandlers, request: Started, cmd: Cmd) {
    use ResponseCmd as R;
    match cmd {
        Cmd::GetHealthFeedback(_) => {
            request.reply(R::GetHealthFeedback).send(handlers.health_feedback());
        }
        // The status is only a hint.
        Cmd::BroadcastTxnStatus(_) => {
            request.answer(Some(R::BroadcastTxnStatus(BroadcastTxnStatusResponse {})), 0, None);
        }
        Cmd::Cleanup(r) => handlers.cleanup(r, request.reply(R::Cleanup)),
        Cmd::Gc(_) => refuse(handlers, request.reply(R::Gc), "KvGC"),
        Cmd::Coprocessor(_) => {
            refuse(handlers, request.reply(R::Coprocessor), "Coprocessor");
        }
        Cmd::FlashbackToVersion(_) => {
            let reply = request.reply(R::FlashbackToVersion);
            refuse(handlers, reply, "KvFlashbackToVersion");
        }
        Cmd::PrepareFlashbackToVersion(_) => {
            let reply = request.reply(R::PrepareFlashbackToVersion);
            refuse(handlers, reply, "KvPrepareFlashbackToVersion");
        }
        Cmd::Flush(_) => refuse(handlers, request.reply(R::Flush), "KvFlush"),
        Cmd::BufferBatchGet(_) => {
            refuse(handlers, request.reply(R::BufferBatchGet), "KvBufferBatchGet");
        }
        _ => unreachable!("handled by `dispatch` and `transactional`"),
    }
}

fn refuse<R: KvResponse>(handlers: &KvHandlers, reply: BatchReply<R>, what: &'static str) {
    reply.send(handlers.reject(InvalidRequest::Unsupported { what }));
}

/// Whether a command does so little on the network thread that its time need not be measured,
/// whatever is stored: it uses no iterator.
pub(crate) fn is_short(cmd: &Cmd) -> bool {
    matches!(
        cmd,
        Cmd::RawGet(_)
            | Cmd::RawPut(_)
            | Cmd::RawDelete(_)
            | Cmd::RawGetKeyTtl(_)
            | Cmd::Write(_)
            | Cmd::Append(_)
            | Cmd::CompareAndSwap(_)
            | Cmd::Empty(_)
    )
}

/// The bytes of a write, without its short fields.
pub(super) fn write_bytes(cmd: &Cmd) -> usize {
    match cmd {
        Cmd::RawPut(put) => put.value.len(),
        Cmd::RawBatchPut(put) => put.encoded_len(),
        Cmd::Prewrite(prewrite) => prewrite.encoded_len(),
        Cmd::Write(write) => write.encoded_len(),
        Cmd::Append(append) => append.value.len(),
        Cmd::CompareAndSwap(swap) => swap.value.len(),
        _ => 0,
    }
}
