//! Converts requests to the messages of the API, and reads its statuses as a client would.

use client::KeyRange;
use client::txn::request::{Request, Write};
use proto::cursor::Cursor;
use proto::keyspb::mutation::Kind;
use proto::keyspb::{Add, CommitRequest, CommitResponse, Condition, Mutation, Put, Range};
use tonic::{Code, Status};

use super::history::Reply;
use crate::library::CLUSTER_ID;

pub(super) fn cursor(timestamp: u64) -> String {
    Cursor { timestamp, cluster_id: CLUSTER_ID }.to_string()
}

pub(super) fn timestamp_of(at: &str) -> u64 {
    Cursor::parse(at).expect("a node returns a cursor").timestamp
}

pub(super) fn range(KeyRange { start, end }: KeyRange) -> Range {
    Range { start: Some(start), end: (!end.is_empty()).then_some(end), ..Range::default() }
}

pub(super) fn commit_request(request: Request) -> CommitRequest {
    let mutation = |write| Mutation {
        kind: Some(match write {
            Write::Put(key, value) => Kind::Put(Put { key, value }),
            Write::Delete(key) => Kind::Delete(Range { key: Some(key), ..Range::default() }),
            Write::DeleteRange(keys) => Kind::Delete(range(keys)),
            Write::Add(key, amount) => Kind::Add(Add { key, amount }),
        }),
    };
    let condition = |(key, version)| Condition { key, version };
    CommitRequest {
        at: request.at.map(cursor).unwrap_or_default(),
        reads: request.reads.into_iter().map(range).collect(),
        conditions: request.conditions.into_iter().map(condition).collect(),
        mutations: request.writes.into_iter().map(mutation).collect(),
        id: request.identity.map(|id| format!("{id:?}")).unwrap_or_default(),
    }
}

pub(super) fn reply_of(result: Result<CommitResponse, Status>) -> Reply {
    let status = match result {
        Ok(committed) => return Reply::Committed(committed.version),
        Err(status) => status,
    };
    // The text of a refusal ends with the version of its key, unless the key is absent.
    let last_word = status.message().rsplit(' ').next();
    let version = last_word.and_then(|word| word.parse().ok()).unwrap_or(0);
    match (status.code(), api::key_of(&status)) {
        (Code::Aborted, Some(key)) => Reply::Conflict(key, version),
        (Code::FailedPrecondition, Some(key)) => Reply::FalseCondition(key, version),
        (Code::Unknown, _) if status.message().starts_with("undetermined") => Reply::Unknown,
        (Code::InvalidArgument, _) if status.message().starts_with("invalid add") => Reply::Failed,
        _ if is_expected(&status) => Reply::Failed,
        _ => Reply::Unexpected(status.to_string()),
    }
}

/// Whether faults or garbage collection explain that a call has failed.
pub(super) fn is_expected(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::OutOfRange)
}
