//! The writes of `flotilla.Kv`: `Write`, `OpenSession`, `Append`.
//!
//! A session makes writes exactly-once (Raft thesis §6.3): the client id is allocated by the
//! scheduler, the client increments the sequence number, and a retry gets the first result. An
//! append needs a session: applied twice it would be wrong, and the client could not tell. So does
//! a compare-and-swap, which must also be the only mutation of its `Write`.
//!
//! # The sessions of restricted clients
//! Whoever can name a session can read its last result, and make its next write look like a retry.
//! The client library draws its ids from 63 random bits, so only their owner knows them. An id that
//! comes straight from the scheduler can be guessed. If a restricted client names such an id, it
//! means a session of its own: the log gets a hash of the id and of the client's name.
//!
//! Random ids stay as they are, because stores of earlier versions must find the same session for a
//! retry.
//!
//! Tests: `tests/processes/caller_costs.rs`.

use admission::Caller;
use proto::flotillapb::{
    self as wire, AppendRequest, AppendResponse, OpenSessionRequest, OpenSessionResponse,
    WriteRequest, WriteResponse,
};
use proto::{codec, metapb};
use raftstore::RequestHeader;
use raftstore::cluster_clock::TimeBounds;
use raftstore::command::{ClientId, RegionWrite, Request, Session, WriteResult};
use raftstore::keys::{Family, RawCf};
use raftstore::raw_value::UnixMs;
use ring::digest::{SHA256, digest};

use super::batch::check_range;
use super::point::put;
use crate::kv::KvHandlers;
use crate::kv::context::{KeyEncoding, parse_context};
use crate::kv::handlers::WriteHandler;
use crate::kv::origin::Origin;
use crate::limits::{InvalidRequest, check_not_empty, check_value, check_write_bytes};

pub(crate) struct Write;

impl WriteHandler for Write {
    type Request = WriteRequest;
    type Response = WriteResponse;

    fn parse(
        request: WriteRequest,
        now: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let WriteRequest { context, session, mutations, ttls } = request;
        let (header, encoding) = parse_context(context)?;
        check_not_empty("mutations", mutations.len())?;
        if !ttls.is_empty() && ttls.len() != mutations.len() {
            let field = "ttls";
            let got = ttls.len();
            let expected = mutations.len();
            return Err(InvalidRequest::LengthMismatch { field, got, expected });
        }
        let session = session.map(check_session).transpose()?;
        let mut parsed = Vec::with_capacity(mutations.len());
        let mut bytes = 0;
        let may_swap = session.is_some() && mutations.len() == 1;
        for (at, mutation) in mutations.into_iter().enumerate() {
            let op = mutation.op.ok_or(InvalidRequest::Missing { field: "mutations[].op" })?;
            let is_append = matches!(op, wire::mutation::Op::Append(_));
            if is_append && session.is_none() {
                return Err(InvalidRequest::Missing { field: "session" });
            }
            if matches!(op, wire::mutation::Op::CompareAndSwap(_)) && !may_swap {
                return Err(unsupported("compare_and_swap among mutations or without a session"));
            }
            let expires_at = now.expiry_after(ttls.get(at).copied().unwrap_or(0));
            let mut mutation = check_mutation(encoding, op, now.earliest)?;
            if expires_at.is_some() {
                let RegionWrite::Put { cf: Family::Raw(cf), key, value } = mutation else {
                    return Err(unsupported("a ttl of anything but a put"));
                };
                mutation = put(cf, key, value, expires_at);
            }
            bytes += mutation.payload_bytes();
            parsed.push(mutation);
        }
        check_write_bytes("mutations", bytes)?;
        Ok((header, Request::Mutate { mutations: parsed, session }))
    }

    fn respond(result: WriteResult) -> WriteResponse {
        WriteResponse { region_error: None, result: Some(result.into()) }
    }
}

pub(crate) struct OpenSession;

impl WriteHandler for OpenSession {
    type Request = OpenSessionRequest;
    type Response = OpenSessionResponse;

    fn parse(
        request: OpenSessionRequest,
        _: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let OpenSessionRequest { context, client_id } = request;
        let (header, _) = parse_context(context)?;
        if client_id == 0 {
            return Err(InvalidRequest::Missing { field: "client_id" });
        }
        Ok((header, Request::OpenSession { client: ClientId(client_id) }))
    }

    fn respond(result: WriteResult) -> OpenSessionResponse {
        OpenSessionResponse { region_error: None, result: Some(result.into()) }
    }
}

pub(crate) struct Append;

impl WriteHandler for Append {
    type Request = AppendRequest;
    type Response = AppendResponse;

    fn parse(
        request: AppendRequest,
        now: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let AppendRequest { context, session, cf, key, value } = request;
        let (header, encoding) = parse_context(context)?;
        let session = check_session(session.ok_or(InvalidRequest::Missing { field: "session" })?)?;
        let op = wire::mutation::Op::Append(wire::mutation::Append { cf, key, value, now_ms: 0 });
        let mutations = vec![check_mutation(encoding, op, now.earliest)?];
        Ok((header, Request::Mutate { mutations, session: Some(session) }))
    }

    fn respond(result: WriteResult) -> AppendResponse {
        AppendResponse { region_error: None, result: Some(result.into()) }
    }
}

pub(super) fn check_session(session: wire::Session) -> Result<Session, InvalidRequest> {
    let wire::Session { client_id, sequence } = session;
    if client_id == 0 {
        return Err(InvalidRequest::Missing { field: "session.client_id" });
    }
    if sequence == 0 {
        return Err(InvalidRequest::Missing { field: "session.sequence" });
    }
    Ok(Session { client: ClientId(client_id), sequence })
}

fn check_mutation(
    encoding: KeyEncoding,
    op: wire::mutation::Op,
    now: UnixMs,
) -> Result<RegionWrite, InvalidRequest> {
    use wire::mutation::{Append, CompareAndSwap, Delete, DeleteRange, Op, Put};
    Ok(match op {
        Op::Put(Put { cf, key, value }) => {
            check_value("value", &value)?;
            RegionWrite::Put {
                cf: check_family(cf)?.into(),
                key: encoding.encode_key("key", key)?,
                value,
            }
        }
        Op::Delete(Delete { cf, key }) => RegionWrite::Delete {
            cf: check_family(cf)?.into(),
            key: encoding.encode_key("key", key)?,
        },
        Op::DeleteRange(DeleteRange { cf, start_key, end_key }) => {
            let (start, end) = check_range(encoding, start_key, end_key)?;
            RegionWrite::DeleteRange { cf: check_family(cf)?.into(), start, end }
        }
        // The timestamp is set by this store, not by the client.
        Op::Append(Append { cf, key, value, now_ms: _ }) => {
            check_value("value", &value)?;
            RegionWrite::Append {
                cf: check_family(cf)?,
                key: encoding.encode_key("key", key)?,
                value,
                now,
            }
        }
        Op::CompareAndSwap(CompareAndSwap { cf, key, expected, value, expires_at_ms, now_ms }) => {
            check_value("value", &value)?;
            if let Some(expected) = &expected {
                check_value("expected", expected)?;
            }
            let (expires_at, now) = swap_times(expires_at_ms.map(UnixMs), UnixMs(now_ms), now);
            RegionWrite::CompareAndSwap {
                cf: check_family(cf)?,
                key: encoding.encode_key("key", key)?,
                expected,
                value,
                expires_at,
                now,
            }
        }
        // Only stores may write these mutations into the log.
        Op::PutExpiring(_) => return Err(unsupported("put_expiring")),
        Op::DeleteExpired(_) => return Err(unsupported("delete_expired")),
        Op::RaiseSafePoint(_) => return Err(unsupported("raise_safe_point")),
    })
}

/// Returns `expires_at` and `now` of a [`RegionWrite::CompareAndSwap`].
///
/// A client may require that the old value lives until a later time than this store's. If that is
/// just before the expiry of the new value, it means to keep the expiry.
fn swap_times(
    expires_at: Option<UnixMs>,
    lives_until: UnixMs,
    now: UnixMs,
) -> (Option<UnixMs>, UnixMs) {
    let kept = expires_at.filter(|at| at.0.checked_sub(1) == Some(lives_until.0));
    match kept {
        Some(kept) if now < kept => (Some(kept), UnixMs::MAX),
        // That value has expired. The swap must not give its expiry to one that has outlived it.
        Some(_) => (None, UnixMs::MAX),
        None => (expires_at, now.max(lives_until)),
    }
}

fn unsupported(what: &'static str) -> InvalidRequest {
    InvalidRequest::Unsupported { what }
}

pub(super) fn check_family(number: i32) -> Result<RawCf, InvalidRequest> {
    let family = u8::try_from(number).ok().and_then(RawCf::from_tag);
    family.ok_or(InvalidRequest::Missing { field: "cf" })
}

/// No scheduler allocates ids beyond this.
const GUESSABLE_MAX: u64 = 1 << 48;
/// The ids from here on are hashes. Anybody can compute them, so they count as guessable too.
const HASHED_MIN: u64 = 3 << 62;

impl KvHandlers {
    /// Replaces the session id of a restricted client by its own. Returns the id that it has named.
    pub(in crate::kv) fn assign_session(
        &self,
        origin: &Origin,
        header: &RequestHeader,
        request: &mut Request,
    ) -> Result<Option<ClientId>, InvalidRequest> {
        let Some(caller) = origin.restricted() else { return Ok(None) };
        let id = match request {
            Request::Mutate { session: None, .. } => return Ok(None),
            Request::Mutate { session: Some(session), .. } => &mut session.client,
            Request::OpenSession { client } => {
                self.check_region(caller, header)?;
                client
            }
        };
        let named_id = *id;
        *id = own_id(&caller.client_id().to_string(), named_id);
        Ok(Some(named_id))
    }

    /// Refuses a session in a region outside the caller's prefix, where it could evict the sessions
    /// of others. A request with an outdated epoch passes, because the region refuses it.
    fn check_region(&self, caller: &Caller, header: &RequestHeader) -> Result<(), InvalidRequest> {
        let prefix = caller.rights().prefix.as_bytes();
        let end = caller.rights().prefix_end();
        let is_foreign = |region: &metapb::Region| {
            region.region_epoch.unwrap_or_default().version == header.epoch.version
                && !overlaps(region, prefix, &end)
                && !overlaps(region, &codec::encode(prefix), &codec::encode(&end))
        };
        if !self.backend.led_region(header.region).is_some_and(|region| is_foreign(&region)) {
            return Ok(());
        }
        let reason = "the region holds no key within the client's prefix";
        Err(InvalidRequest::PermissionDenied {
            reason: caller.refuse("OpenSessionRequest", reason),
        })
    }
}

fn overlaps(region: &metapb::Region, start: &[u8], end: &[u8]) -> bool {
    (end.is_empty() || region.start_key[..] < *end)
        && (region.end_key.is_empty() || *start < region.end_key[..])
}

fn own_id(owner: &str, id: ClientId) -> ClientId {
    if (GUESSABLE_MAX..HASHED_MIN).contains(&id.0) {
        return id;
    }
    let hash = digest(&SHA256, &[&id.0.to_be_bytes(), owner.as_bytes()].concat());
    let first = hash.as_ref().first_chunk().expect("the hash has 32 bytes");
    ClientId(HASHED_MIN | u64::from_be_bytes(*first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swap_compares_an_expiry_only_if_it_keeps_it() {
        let expiry = Some(UnixMs(100));
        assert_eq!(swap_times(expiry, UnixMs(99), UnixMs(99)), (expiry, UnixMs::MAX));
        assert_eq!(swap_times(expiry, UnixMs(99), UnixMs(100)), (None, UnixMs::MAX));
        assert_eq!(swap_times(expiry, UnixMs(0), UnixMs(99)), (expiry, UnixMs(99)));
    }

    #[test]
    fn only_its_owner_reaches_the_session_of_a_guessable_id() {
        let shop = own_id("\"shop\"", ClientId(7));
        assert_eq!(shop, ClientId(0xf0a8_167a_ea43_1db2), "stored sessions depend on the hash");
        assert_ne!(own_id("\"bank\"", ClientId(7)), shop);
        assert_ne!(own_id("\"bank\"", shop), shop);
        let random = ClientId(0x5eed << 48);
        assert_eq!(own_id("\"shop\"", random), random);
    }
}
