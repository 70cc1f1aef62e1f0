//! Translates between the client library's raw requests and the simulated stores, in place of the
//! wire format and the stores' gRPC service.

use crate::request::{ClientReply, RequestKind};
use client::core::{self, Attempt, Payload, Reply};
use proto::kvrpcpb::RawChangesQuery;
use raftstore::command::{ClientId, RegionWrite, Request, Session, WriteResult};
use raftstore::keys::RawCf;
use raftstore::raw_changes::PageRequest;

/// What a store is asked to do. A scan returns all pairs of its page, whatever the limit.
pub(super) fn request_kind(payload: Payload, cf: RawCf) -> RequestKind {
    match payload {
        Payload::OpenSession { client_id } => {
            RequestKind::Write(Request::OpenSession { client: ClientId(client_id) })
        }
        Payload::Request { request, session } => match &*request {
            core::Request::Get { key } => RequestKind::Get(key.clone()),
            core::Request::BatchGet { keys } if keys.is_empty() => RequestKind::NoKeys,
            core::Request::Scan(page) => RequestKind::Scan(page.start.clone(), page.end.clone()),
            core::Request::Write(mutations) => RequestKind::Write(Request::Mutate {
                mutations: mutations.iter().map(|one| mutation(one.clone(), cf)).collect(),
                session: session.map(|(id, sequence)| Session { client: ClientId(id), sequence }),
            }),
            other => panic!("no call makes the request {other:?}"),
        },
    }
}

/// A scan with a query for changes.
pub(super) fn changes_request(
    payload: &Payload,
    cf: client::RawCf,
    query: RawChangesQuery,
) -> RequestKind {
    let Payload::Request { request, .. } = payload else { panic!("{payload:?} has no query") };
    let core::Request::Scan(page) = &**request else { panic!("{request:?} has no query") };
    let core::Page { start, end, limit, .. } = page.clone();
    let cf = RawCf::ALL[cf as usize];
    RequestKind::RawChanges(Box::new(PageRequest { cf, start, end, limit, query }))
}

fn mutation(mutation: core::RawWrite, raw_cf: RawCf) -> RegionWrite {
    let cf = raw_cf.into();
    match mutation {
        core::RawWrite::Put { key, value } => RegionWrite::Put { cf, key, value },
        core::RawWrite::Delete { key } => RegionWrite::Delete { cf, key },
        core::RawWrite::DeleteRange { start, end } => RegionWrite::DeleteRange { cf, start, end },
        core::RawWrite::Append { key, suffix } => {
            RegionWrite::Append { cf: raw_cf, key, value: suffix, now: Default::default() }
        }
        other => panic!("no call makes the mutation {other:?}"),
    }
}

/// The result of an attempt, from the store's reply if one came in time. An error is a refusal for
/// which no simulated client gives a reason, such as an old sequence number.
pub(super) fn attempt_result(reply: Option<ClientReply>) -> Result<Attempt, WriteResult> {
    let Some(reply) = reply else {
        return Ok(Attempt::Lost { sent: true, reason: "no answer in time".to_owned() });
    };
    Ok(match reply {
        ClientReply::Value(value) => Attempt::Ok(Reply::Value(value)),
        ClientReply::Pairs(pairs) => Attempt::Ok(Reply::Pairs(pairs)),
        ClientReply::Wrote(WriteResult::Applied) => Attempt::Ok(Reply::Written),
        ClientReply::Wrote(WriteResult::Appended { value_bytes }) => {
            Attempt::Ok(Reply::Appended { length_bytes: value_bytes })
        }
        ClientReply::Wrote(WriteResult::SessionExpired { .. }) => Attempt::SessionExpired,
        ClientReply::Wrote(refusal) => return Err(refusal),
        ClientReply::Error(error) => Attempt::RegionError(Box::new(error.into())),
        ClientReply::Unreachable => {
            Attempt::Lost { sent: false, reason: "connection refused".to_owned() }
        }
        other => panic!("{other:?} is no reply to a raw request"),
    })
}
