//! Requests to a store and its responses.
//!
//! Requests travel as values; the store validates and converts them with the same code as its real
//! service (`txn::wire`).

use client::txn::{Answer, Command};
use engine::KeyRange;
use proto::codec;
use proto::flotillapb::ChangesRequest;
use proto::kvrpcpb::{
    BatchGetRequest, BatchRollbackRequest, CheckSecondaryLocksRequest, CheckTxnStatusRequest,
    CommitRequest, DeleteRangeResponse, GetRequest, MvccGetByKeyRequest, PessimisticLockRequest,
    PessimisticRollbackRequest, PrewriteRequest, ResolveLockRequest, ScanLockRequest, ScanRequest,
    TxnHeartBeatRequest,
};
use raftstore::msg::RequestHeader;
use txn::command::{Command as StoreCommand, DeleteRange, Gc, Reply};
use txn::wire::{InvalidRequest, ParsedRequest, Rpc};
use txn::{Key, TimeStamp};

#[derive(Clone, Debug)]
pub struct TxnRequest {
    /// Identifies the attempt; 0 for a duplicate whose response is dropped.
    pub attempt: u64,
    pub header: RequestHeader,
    /// A read must see everything up to this position: the writes acknowledged before it reached
    /// the store, or before a node added its support.
    pub position: u64,
    pub body: RequestBody,
}

#[derive(Clone, Debug)]
pub enum RequestBody {
    /// A command of a transaction.
    Command(Box<Command>),
    /// Collect garbage up to this safe point; the store finds the keys.
    Collect(u64, Vec<Key>),
}

#[derive(Clone, Debug)]
pub enum TxnAnswer {
    Answer(Box<Answer>),
    Collected,
}

/// Converts a reply of the store.
pub type Respond = fn(Reply) -> TxnAnswer;

/// A parsed request.
pub struct Admitted {
    pub work: ParsedRequest,
    pub respond: Respond,
    /// The response if the store refuses the request.
    pub refuse: fn(InvalidRequest) -> TxnAnswer,
}

impl Admitted {
    /// A request that has no timestamps, and so is never refused.
    fn command(command: StoreCommand, respond: Respond) -> Admitted {
        Admitted { work: command.into(), respond, refuse: |refusal| panic!("refused: {refusal}") }
    }
}

pub fn admit(body: RequestBody) -> Admitted {
    macro_rules! rpc {
        ($request:ident: $type:ty, $answer:ident) => {{
            let work = <$type as Rpc>::parse($request);
            Admitted {
                work: work.unwrap_or_else(|refusal| panic!("a store does not take it: {refusal}")),
                respond: |reply| {
                    TxnAnswer::Answer(Box::new(Answer::$answer(<$type>::respond(reply))))
                },
                refuse: |refusal| {
                    let response = <$type>::invalid_request(refusal);
                    TxnAnswer::Answer(Box::new(Answer::$answer(response)))
                },
            }
        }};
    }
    let command = match body {
        RequestBody::Command(command) => *command,
        RequestBody::Collect(safe_point, keys) => {
            let gc = StoreCommand::Gc(Gc::new(TimeStamp::new(safe_point), keys));
            return Admitted::command(gc, |_| TxnAnswer::Collected);
        }
    };
    match command {
        Command::Get(r) => rpc!(r: GetRequest, Get),
        Command::BatchGet(r) => rpc!(r: BatchGetRequest, BatchGet),
        Command::Scan(r) => rpc!(r: ScanRequest, Scan),
        Command::Changes(r) => rpc!(r: ChangesRequest, Changes),
        Command::Mvcc(r) => rpc!(r: MvccGetByKeyRequest, Mvcc),
        Command::Prewrite(r) => rpc!(r: PrewriteRequest, Prewrite),
        Command::Commit(r) => rpc!(r: CommitRequest, Commit),
        Command::BatchRollback(r) => rpc!(r: BatchRollbackRequest, BatchRollback),
        Command::PessimisticLock(r) => rpc!(r: PessimisticLockRequest, PessimisticLock),
        Command::PessimisticRollback(r) => rpc!(r: PessimisticRollbackRequest, PessimisticRollback),
        Command::ScanLock(r) => rpc!(r: ScanLockRequest, ScanLock),
        Command::DeleteRange(r) => {
            let range = KeyRange::new(codec::encode(&r.start_key), codec::encode(&r.end_key));
            let delete = StoreCommand::DeleteRange(DeleteRange { range });
            Admitted::command(delete, |_| {
                TxnAnswer::Answer(Box::new(Answer::DeleteRange(DeleteRangeResponse::default())))
            })
        }
        Command::TxnHeartBeat(r) => rpc!(r: TxnHeartBeatRequest, TxnHeartBeat),
        Command::CheckTxnStatus(r) => rpc!(r: CheckTxnStatusRequest, CheckTxnStatus),
        Command::CheckSecondaryLocks(r) => rpc!(r: CheckSecondaryLocksRequest, CheckSecondaryLocks),
        Command::ResolveLock { request: r, .. } => rpc!(r: ResolveLockRequest, ResolveLock),
    }
}
