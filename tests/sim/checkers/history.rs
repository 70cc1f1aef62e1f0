//! The history of one key: operations as intervals between moments.
//!
//! A moment is the number of an event, not a time. Every invocation and every response gets its own
//! number, so no two are equal and "responded before the other was invoked" has no ties.

use std::fmt;

/// The number of an event; a larger one is later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

impl Moment {
    /// The moment before every event, at which the initial value was written.
    pub const START: Moment = Moment(0);
    /// The moment after every event, at which an operation with an unknown outcome responds.
    pub const NEVER: Moment = Moment(u64::MAX);
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Moment::NEVER => f.write_str("never"),
            Moment(n) => write!(f, "#{n}"),
        }
    }
}

/// A client, which has at most one open operation at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u64);

/// A client call and its response. Reads without a response are left out of histories, because they
/// show nothing about the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<A> {
    pub client: ClientId,
    /// When the client sent the request.
    pub invoked: Moment,
    /// When the client received the response, or [`Moment::NEVER`].
    pub responded: Moment,
    /// What was written, or what was read.
    pub action: A,
}

impl<A> Operation<A> {
    /// Whether there was no response, so the operation may or may not have taken effect.
    pub fn is_unknown(&self) -> bool {
        self.responded == Moment::NEVER
    }
}

/// An operation on a key that holds one value or none. The values of puts are unique in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Register {
    Put(u64),
    Delete,
    /// The client read this value, or found none.
    Get(Option<u64>),
}
