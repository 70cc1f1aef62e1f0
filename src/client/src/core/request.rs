//! Requests to one region and their replies, independent of the wire format.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use proto::errorpb;
use proto::ids::RegionId;
use proto::metapb::{Peer, RegionEpoch};

use super::cache::Route;
use super::route_key::RouteKey;
use super::txn_command::{Answer, Command};
use crate::error::Error;

/// A key and its value.
pub type Pair = (Bytes, Bytes);

/// One change to a raw key or range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RawWrite {
    /// Sets the value of a key.
    Put {
        /// The key to change.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Sets the value of a key with a time to live.
    PutFor {
        /// The key to change.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// Time to live in seconds; 0 means no limit.
        ttl_seconds: u64,
    },
    /// Sets the value of a key if the current value is the expected one. Must be the only mutation
    /// of its request.
    CompareAndSwap {
        /// The key to change.
        key: Bytes,
        /// The expected current value; `None` if the key must not exist.
        expected: Option<Bytes>,
        /// The new value.
        value: Bytes,
        /// Time to live in seconds; 0 means no limit.
        ttl_seconds: u64,
    },
    /// Removes a key; it need not exist.
    Delete {
        /// The key to change.
        key: Bytes,
    },
    /// Appends bytes to a value; a missing key counts as empty.
    Append {
        /// The key to change.
        key: Bytes,
        /// Bytes to append.
        suffix: Bytes,
    },
    /// Removes all keys in [start, end).
    DeleteRange {
        /// First key of the range.
        start: Bytes,
        /// End of the range, exclusive; empty is +inf.
        end: Bytes,
    },
}

impl RawWrite {
    /// The key, or the start of the range. It determines the first region the mutation goes to.
    pub fn key(&self) -> &Bytes {
        match self {
            RawWrite::Put { key, .. }
            | RawWrite::PutFor { key, .. }
            | RawWrite::CompareAndSwap { key, .. }
            | RawWrite::Delete { key }
            | RawWrite::Append { key, .. } => key,
            RawWrite::DeleteRange { start, .. } => start,
        }
    }

    /// Bytes of keys and values.
    pub fn size_bytes(&self) -> usize {
        match self {
            RawWrite::CompareAndSwap { key, expected, value, .. } => {
                key.len() + expected.as_ref().map_or(0, Bytes::len) + value.len()
            }
            RawWrite::Put { key, value: other }
            | RawWrite::PutFor { key, value: other, .. }
            | RawWrite::Append { key, suffix: other }
            | RawWrite::DeleteRange { start: key, end: other } => key.len() + other.len(),
            RawWrite::Delete { key } => key.len(),
        }
    }

    fn fits(&self, route: &Route) -> bool {
        match self {
            RawWrite::DeleteRange { start, end } => range_fits(route, start, end),
            _ => route.contains(self.key()),
        }
    }
}

/// One page of a scan over raw keys, within one region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Lowest key of the page.
    pub start: Bytes,
    /// End of the page, exclusive; empty is +inf.
    pub end: Bytes,
    /// Most pairs to return.
    pub limit: u32,
    /// Return keys in descending order, from `end` on.
    pub reverse: bool,
    /// Return keys with empty values.
    pub keys_only: bool,
}

/// A request to one region.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// The value of a key.
    Get {
        /// The key to read.
        key: Bytes,
    },
    /// The remaining time to live of a key.
    GetTtl {
        /// The key to read.
        key: Bytes,
    },
    /// The values of several keys; missing keys are left out of the reply.
    BatchGet {
        /// The keys to read.
        keys: Vec<Bytes>,
    },
    /// One page of a scan.
    Scan(Page),
    /// Mutations that are applied atomically.
    Write(Vec<RawWrite>),
    /// A command of a transaction. Commands are idempotent.
    Txn(Box<Command>),
}

impl From<Command> for Request {
    fn from(command: Command) -> Request {
        Request::Txn(Box::new(command))
    }
}

impl Request {
    /// The key by which the region of the request is located.
    pub fn route_key(&self) -> RouteKey {
        match self {
            Request::Get { key } | Request::GetTtl { key } => RouteKey::At(key.clone()),
            Request::BatchGet { keys } => RouteKey::At(first(keys).clone()),
            Request::Scan(page) if page.reverse => RouteKey::Before(page.end.clone()),
            Request::Scan(page) => RouteKey::At(page.start.clone()),
            Request::Write(mutations) => RouteKey::At(first(mutations).key().clone()),
            Request::Txn(command) => command.route_key(),
        }
    }

    /// Whether all keys of the request lie in the region.
    pub fn fits(&self, route: &Route) -> bool {
        match self {
            Request::Get { key } | Request::GetTtl { key } => route.contains(key),
            Request::BatchGet { keys } => keys.iter().all(|key| route.contains(key)),
            Request::Scan(page) => range_fits(route, &page.start, &page.end),
            Request::Write(mutations) => mutations.iter().all(|mutation| mutation.fits(route)),
            Request::Txn(command) => command.fits(route),
        }
    }

    /// Whether the request needs a session in any write mode: applying it twice would be wrong, and
    /// its reply depends on the old value.
    pub fn needs_session(&self) -> bool {
        let Request::Write(mutations) = self else { return false };
        let once = |mutation: &RawWrite| {
            matches!(mutation, RawWrite::Append { .. } | RawWrite::CompareAndSwap { .. })
        };
        mutations.iter().any(once)
    }

    /// Whether this is a write to raw keys, which must not be applied twice.
    pub fn is_write(&self) -> bool {
        matches!(self, Request::Write(_))
    }

    /// Whether the request can decide a transaction. Then a lost response leaves the outcome
    /// unknown, although the request may be retried.
    pub fn may_decide(&self) -> bool {
        matches!(self, Request::Txn(command) if command.may_decide())
    }
}

fn first<T>(list: &[T]) -> &T {
    list.first().expect("a batch is never empty: the public calls return early")
}

fn range_fits(route: &Route, start: &[u8], end: &[u8]) -> bool {
    let region_end = &route.region.end_key;
    let end_fits = region_end.is_empty() || (!end.is_empty() && end <= &region_end[..]);
    start >= &route.region.start_key[..] && end_fits
}

/// The successful reply of a region.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The value that a `Get` has read; `None` if the key does not exist.
    Value(Option<Bytes>),
    /// The seconds that the key of a `GetTtl` has left; 0 means no limit. `None` if the key does
    /// not exist.
    Ttl(Option<u64>),
    /// The result of a `Write` of one `CompareAndSwap`.
    Swapped {
        /// Whether the new value was written.
        swapped: bool,
        /// The value before the request.
        previous: Option<Bytes>,
    },
    /// The pairs that a `BatchGet` or a `Scan` has found.
    Pairs(Vec<Pair>),
    /// The result of a `Write` of one `Append`.
    Appended {
        /// New length of the value.
        length_bytes: u64,
    },
    /// A `Write` without a result of its own was applied.
    Written,
    /// The answer to a transaction command.
    Txn(Box<Answer>),
}

impl Reply {
    /// The answer to a command of a transaction.
    pub(crate) fn into_answer(self) -> Result<Answer, Error> {
        match self {
            Reply::Txn(answer) => Ok(*answer),
            other => Err(other.unexpected()),
        }
    }

    /// The error for a reply that does not match the request.
    pub(crate) fn unexpected(&self) -> Error {
        let kind = match self {
            Reply::Value(_) => "a value",
            Reply::Pairs(_) => "pairs",
            Reply::Appended { .. } => "the length of a value",
            Reply::Ttl(_) => "a time to live",
            Reply::Swapped { .. } => "the result of a compare-and-swap",
            Reply::Written => "a confirmation without a value",
            Reply::Txn(_) => "the response to a transaction command",
        };
        Error::Malformed(format!("the reply is {kind}, which does not match the request"))
    }
}

impl Payload {
    /// Approximate size on the wire.
    pub fn size_bytes(&self) -> usize {
        const FRAME_BYTES: usize = 64;
        let Payload::Request { request, .. } = self else { return FRAME_BYTES };
        let payload: usize = match &**request {
            Request::Get { key } | Request::GetTtl { key } => key.len(),
            Request::BatchGet { keys } => keys.iter().map(|key| key.len() + 4).sum(),
            Request::Scan(page) => page.start.len() + page.end.len(),
            Request::Write(mutations) => mutations.iter().map(|m| m.size_bytes() + 8).sum(),
            Request::Txn(command) => command.size_bytes(),
        };
        FRAME_BYTES + payload
    }
}

/// The result of one attempt: one message to one store.
#[derive(Clone, Debug, PartialEq)]
pub enum Attempt {
    /// The store replied successfully.
    Ok(Reply),
    /// The store returned a region error, such as `NotLeader` or `EpochNotMatch`.
    RegionError(Box<errorpb::Error>),
    /// The session was never opened in the region, or the region has forgotten it.
    SessionExpired,
    /// The region has already applied a later write of the session.
    StaleSequence,
    /// The store refused the request for this reason; a retry would not help.
    Refused(String),
    /// No response arrived.
    Lost {
        /// Whether the request may have reached the store.
        sent: bool,
        /// Why there is no response.
        reason: String,
    },
}

/// A message to a store: the payload, and the region and peer it is addressed to.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreRequest {
    /// Region that the payload is addressed to.
    pub region: RegionId,
    /// Epoch of the region as cached; the store checks it.
    pub epoch: RegionEpoch,
    /// Peer that should process it; its store is the destination.
    pub peer: Peer,
    /// What the store has to do.
    pub body: Payload,
    /// How long to wait for the response. A driver may wait longer, up to the deadline of the call,
    /// if it makes sure that no other peer leads.
    pub timeout: Duration,
    /// The address of the client for which a relay sends the request.
    pub relayed_for: Option<IpAddr>,
}

/// What a store is asked to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Payload {
    /// A request. With a session it is applied exactly once.
    Request {
        /// The request to the region.
        request: std::sync::Arc<Request>,
        /// Client id and sequence number.
        session: Option<(u64, u64)>,
    },
    /// Open a session in the region.
    OpenSession {
        /// Client id of the session.
        client_id: u64,
    },
}
