//! KvGet, KvBatchGet, KvScan, KvScanLock, MvccGetByKey.
//!
//! The limits and keys of a read may have any size: a limit is only the maximum number of rows, and
//! a key that is too long to be written is merely absent.

use proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, GetRequest, GetResponse, KvPair, MvccGetByKeyRequest,
    MvccGetByKeyResponse, MvccInfo, MvccLock, MvccValue, MvccWrite, Op, ScanLockRequest,
    ScanLockResponse, ScanRequest, ScanResponse,
};

use super::validation::{InvalidRequest, key, optional_ts, range, unset, view};
use super::{ParsedRequest, Rpc, key_error, lock_info, mismatched};
use crate::command::Reply;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::read::{BatchGet, Get, MvccGet, Read, Scan, ScanLock};
use crate::record::{Lock, Write, WriteKind};
use crate::reply::{History, Pair, Value};
use crate::time_stamp::TimeStamp;

impl Rpc for GetRequest {
    type Response = GetResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let view = view(self.context.as_ref(), self.version)?;
        let key = Key::from_user(&self.key);
        let need_commit_ts = self.need_commit_ts;
        Ok(Read::Get(Get { key, view, need_commit_ts }).into())
    }

    fn respond(reply: Reply) -> GetResponse {
        match reply {
            Reply::Get(Ok(Some(Value { bytes, commit_ts }))) => {
                let commit_ts = commit_ts.get();
                GetResponse { value: bytes, commit_ts, ..GetResponse::default() }
            }
            Reply::Get(Ok(None)) => GetResponse { not_found: true, ..GetResponse::default() },
            Reply::Get(Err(error)) => Self::failed(error),
            other => mismatched("get", &other),
        }
    }

    fn failed(error: KeyError) -> GetResponse {
        GetResponse { error: Some(key_error(error)), ..GetResponse::default() }
    }
}

impl Rpc for BatchGetRequest {
    type Response = BatchGetResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let view = view(self.context.as_ref(), self.version)?;
        let keys = self.keys.iter().map(|key| Key::from_user(key)).collect();
        let need_commit_ts = self.need_commit_ts;
        Ok(Read::BatchGet(BatchGet { keys, view, need_commit_ts }).into())
    }

    fn respond(reply: Reply) -> BatchGetResponse {
        match reply {
            Reply::BatchGet(Ok(found)) => {
                BatchGetResponse { pairs: pairs(found), ..BatchGetResponse::default() }
            }
            Reply::BatchGet(Err(error)) => Self::failed(error),
            other => mismatched("batch_get", &other),
        }
    }

    fn failed(error: KeyError) -> BatchGetResponse {
        // Clients ignore a top-level error if there are no pairs.
        let error = key_error(error);
        let pairs = vec![error_pair(error.clone())];
        BatchGetResponse { error: Some(error), pairs, ..BatchGetResponse::default() }
    }
}

impl Rpc for ScanRequest {
    type Response = ScanResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let view = view(self.context.as_ref(), self.version)?;
        unset("sample_step", self.sample_step != 0)?;
        let start = &self.start_key;
        let end = &self.end_key;
        let range = if self.reverse { range(end, start) } else { range(start, end) };
        let limit = self.limit as usize;
        let ScanRequest { key_only, reverse, need_commit_ts, .. } = self;
        Ok(Read::Scan(Scan { range, limit, key_only, reverse, need_commit_ts, view }).into())
    }

    fn respond(reply: Reply) -> ScanResponse {
        match reply {
            Reply::Scan(Ok(found)) => {
                ScanResponse { pairs: pairs(found), ..ScanResponse::default() }
            }
            Reply::Scan(Err(error)) => Self::failed(error),
            other => mismatched("scan", &other),
        }
    }

    fn respond_complete(reply: Reply) -> ScanResponse {
        ScanResponse { is_complete: true, ..Self::respond(reply) }
    }

    fn failed(error: KeyError) -> ScanResponse {
        let error = key_error(error);
        let pairs = vec![error_pair(error.clone())];
        ScanResponse { error: Some(error), pairs, ..ScanResponse::default() }
    }
}

impl Rpc for ScanLockRequest {
    type Response = ScanLockResponse;

    /// A limit of 0 means all locks.
    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let limit = if self.limit == 0 { usize::MAX } else { self.limit as usize };
        let range = range(&self.start_key, &self.end_key);
        let max_ts = TimeStamp::new(self.max_version);
        Ok(Read::ScanLock(ScanLock { range, max_ts, limit }).into())
    }

    fn respond(reply: Reply) -> ScanLockResponse {
        match reply {
            Reply::ScanLock(Ok(found)) => {
                let locks = found.into_iter().map(|(key, lock)| lock_info(key.to_user(), lock));
                ScanLockResponse { locks: locks.collect(), ..ScanLockResponse::default() }
            }
            Reply::ScanLock(Err(error)) => Self::failed(error),
            other => mismatched("scan_lock", &other),
        }
    }

    fn failed(error: KeyError) -> ScanLockResponse {
        ScanLockResponse { error: Some(key_error(error)), ..ScanLockResponse::default() }
    }
}

fn pairs(found: Vec<Pair>) -> Vec<KvPair> {
    found
        .into_iter()
        .map(|(key, value)| match value {
            Ok(Value { bytes, commit_ts }) => {
                KvPair { key, value: bytes, commit_ts: commit_ts.get(), error: None }
            }
            Err(error) => {
                KvPair { key, error: Some(Box::new(key_error(error))), ..KvPair::default() }
            }
        })
        .collect()
}

/// The only pair of a response that has a top-level error.
fn error_pair(error: proto::kvrpcpb::KeyError) -> KvPair {
    let key = error.locked.as_ref().map(|lock| lock.key.clone()).unwrap_or_default();
    KvPair { key, error: Some(Box::new(error)), ..KvPair::default() }
}

impl Rpc for MvccGetByKeyRequest {
    type Response = MvccGetByKeyResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let below = optional_ts("below", self.below)?;
        Ok(Read::Mvcc(MvccGet { key: key("key", &self.key)?, below }).into())
    }

    fn respond(reply: Reply) -> MvccGetByKeyResponse {
        match reply {
            Reply::Mvcc(history) => {
                let info = Some(mvcc_info(*history));
                MvccGetByKeyResponse { info, ..MvccGetByKeyResponse::default() }
            }
            other => mismatched("mvcc", &other),
        }
    }

    fn failed(error: KeyError) -> MvccGetByKeyResponse {
        let error = match error {
            KeyError::Abort(why) | KeyError::Corrupt(why) | KeyError::Retryable(why) => why,
            other => format!("{other:?}"),
        };
        MvccGetByKeyResponse { error, ..MvccGetByKeyResponse::default() }
    }
}

fn mvcc_info(history: History) -> MvccInfo {
    let History { lock, records, values, .. } = history;
    let value = |(start_ts, value): (TimeStamp, _)| MvccValue { start_ts: start_ts.get(), value };
    MvccInfo {
        lock: lock.map(mvcc_lock),
        writes: records.into_iter().map(mvcc_write).collect(),
        values: values.into_iter().map(value).collect(),
    }
}

fn mvcc_lock(mut lock: Lock) -> MvccLock {
    let short_value = lock.short_value.take().unwrap_or_default();
    let rollback_ts = lock.rollback_ts.iter().map(|ts| ts.get()).collect();
    let info = lock_info(short_value.clone(), lock);
    MvccLock {
        r#type: info.lock_type,
        start_ts: info.lock_version,
        primary: info.primary_lock,
        short_value,
        ttl: info.lock_ttl,
        for_update_ts: info.lock_for_update_ts,
        txn_size: info.txn_size,
        use_async_commit: info.use_async_commit,
        secondaries: info.secondaries,
        rollback_ts,
        holder: info.holder,
    }
}

fn mvcc_write((ts, write): (TimeStamp, Write)) -> MvccWrite {
    let kind = match write.kind {
        WriteKind::Put => Op::Put,
        WriteKind::Delete => Op::Del,
        WriteKind::Lock => Op::Lock,
        WriteKind::Rollback => Op::Rollback,
    };
    MvccWrite {
        r#type: kind.into(),
        start_ts: write.start_ts.get(),
        commit_ts: ts.get(),
        short_value: write.short_value.unwrap_or_default(),
        has_overlapped_rollback: write.has_overlapped_rollback,
    }
}
