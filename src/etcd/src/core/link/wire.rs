//! Translates requests, results and records to the messages of a link, and back.

use std::sync::Arc;

use prost::Message;
use security::{Rights, Role};

use crate::api::link::call::Kind;
use crate::api::link::call_response::Outcome;
use crate::api::link::pushed_record::Part;
use crate::api::link::{AccountChange, Call, PushedRecord, Written};
use crate::api::{Answer, Empty, GrantRequest, Op, RequestOp, ResponseOp};
use crate::core::error::{AuthError, Error, Result, require};
use crate::core::identity::Identity;
use crate::core::kv::request::{Reply, Request};
use crate::core::limits::Limits;
use crate::core::state::record::{self, Head, Record};
use crate::core::store::decode;

/// The errors that a client gets whichever gateway executes its request. They are sent as their
/// texts, and any other text is that of an [`Error::Limit`].
const CLIENT_ERRORS: [Error; 10] = [
    Error::KeyNotFound,
    Error::Compacted,
    Error::FutureRevision,
    Error::NoSpace,
    Error::LeaseNotFound,
    Error::LeaseExists,
    Error::LeaseTooLong,
    Error::PermissionDenied,
    Error::Timeout,
    Error::Importing,
];

fn client_errors() -> impl Iterator<Item = Error> {
    CLIENT_ERRORS.into_iter().chain(AuthError::ALL.map(Error::Auth))
}

pub(crate) fn call_by(caller: &Identity, kind: Kind) -> Call {
    Call {
        key_prefix: caller.rights.prefix.clone(),
        login: Some(caller.login.clone()),
        kind: Some(kind),
        ..Call::default()
    }
}

pub(crate) fn call_of(request: &Request, caller: &Identity, result_bytes: Option<usize>) -> Call {
    let kind = match *request {
        Request::Kv(ref op) => {
            let mut encoded = Vec::with_capacity(op.encoded_len());
            op.encode(&mut encoded);
            Kind::Op(encoded.into())
        }
        Request::Compact { revision } => Kind::Compact(revision),
        Request::Grant { id, ttl } => Kind::Grant(GrantRequest { ttl, id }),
        Request::Renew { id } => Kind::Renew(id),
        Request::Revoke { id } => Kind::Revoke(id),
        Request::ChangeAccounts(ref change) => {
            Kind::ChangeAccounts(AccountChange { kind: Some(change.clone()) })
        }
        _ => unreachable!("only the requests of clients are forwarded"),
    };
    let result_bytes = result_bytes.map(|bytes| bytes as u64);
    Call { result_bytes, ..call_by(caller, kind) }
}

pub(crate) fn request_of(kind: Kind, limits: &Limits) -> Result<Request> {
    Ok(match kind {
        Kind::Op(encoded) => {
            let op = decode::<RequestOp>(b"a call", encoded)?.op.ok_or(Error::NotWriter)?;
            op.check(&Rights::of(Role::Client), limits)?;
            Request::Kv(op)
        }
        Kind::Compact(revision) => Request::Compact { revision },
        Kind::Grant(GrantRequest { ttl, id }) => Request::Grant { id, ttl },
        Kind::Renew(id) => Request::Renew { id },
        Kind::Revoke(id) => Request::Revoke { id },
        Kind::ChangeAccounts(change) => {
            Request::ChangeAccounts(change.kind.ok_or(Error::NotWriter)?)
        }
        Kind::TimeToLive(_) | Kind::Leases(_) => unreachable!("these calls do not write"),
    })
}

pub(crate) fn written(Reply { revision, answer, ttl }: Reply) -> Outcome {
    Outcome::Written(Written { revision, answer: Some(ResponseOp { answer }), ttl })
}

/// An outcome that does not fit the request counts as none.
pub(crate) fn reply_to(request: &Request, outcome: Outcome) -> Result<Reply> {
    let Outcome::Written(Written { revision, answer, ttl }) = outcome else {
        return Err(Error::Timeout);
    };
    let answer = answer.unwrap_or_default().answer;
    if let Request::Kv(op) = request {
        require(fits(Some(op), answer.as_ref()), Error::Timeout)?;
    }
    Ok(Reply { revision, answer, ttl })
}

fn fits(op: Option<&Op>, answer: Option<&Answer>) -> bool {
    match op.zip(answer) {
        Some((Op::Txn(txn), Answer::Txn(done))) => {
            let branch = if done.succeeded { &txn.success } else { &txn.failure };
            let mut pairs = branch.iter().zip(&done.responses);
            branch.len() == done.responses.len()
                && pairs.all(|(asked, got)| fits(asked.op.as_ref(), got.answer.as_ref()))
        }
        Some(
            (Op::Range(_), Answer::Range(_))
            | (Op::Put(_), Answer::Put(_))
            | (Op::Delete(_), Answer::Delete(_)),
        ) => true,
        _ => false,
    }
}

pub(crate) fn failure(error: Error) -> Outcome {
    match error {
        Error::NoMemory { needed } => Outcome::NeededBytes(needed as u64),
        Error::Limit(_) | Error::TooManyChanges { .. } => Outcome::Error(error.to_string()),
        Error::Stopped => Outcome::Error(Error::Timeout.to_string()),
        error if client_errors().any(|known| known == error) => Outcome::Error(error.to_string()),
        // The request has had no effect, and the forwarding gateway may not share the writer's
        // trouble.
        _ => Outcome::Declined(Empty {}),
    }
}

pub(crate) fn result_of(outcome: Option<Outcome>) -> Result<Outcome> {
    Err(match outcome.ok_or(Error::Timeout)? {
        Outcome::NeededBytes(bytes) => {
            Error::NoMemory { needed: bytes.min(u32::MAX.into()) as usize }
        }
        Outcome::Error(text) => {
            let known = client_errors().find(|error| error.to_string() == text);
            known.unwrap_or(Error::Limit(text))
        }
        Outcome::Declined(_) => Error::NotWriter,
        success => return Ok(success),
    })
}

pub(crate) fn pushed(previous: &Head, record: &Record) -> PushedRecord {
    let Record { head, writer_address, events, blobs, other_rows, .. } = record;
    let pairs = record::encode(head, writer_address, events, &blobs.0, other_rows, usize::MAX);
    PushedRecord {
        previous: previous.encode_to_vec().into(),
        parts: pairs.into_iter().map(|(key, value)| Part { key, value }).collect(),
    }
}

/// Returns a record, and the head that it follows.
pub(crate) fn record_of(pushed: PushedRecord) -> Result<(Head, Arc<Record>)> {
    const NAME: &[u8] = b"a pushed record";
    let previous = Head::read(NAME, pushed.previous)?;
    let mut record = Record::default();
    pushed.parts.iter().try_for_each(|part| record.add_part(&part.key, &part.value))?;
    if !record.follows(&previous) {
        return Err(record::not_of_gateway(NAME));
    }
    Ok((previous, Arc::new(record)))
}
