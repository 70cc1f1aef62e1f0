//! The values and rules of requests to regions: routes, sessions, retries and splitting. Nothing
//! here waits; [`crate::region`] carries the requests out.
//!
//! Terms:
//! - A [`Call`] is one request to one region, retried until it has an outcome. An *attempt* is one
//!   message to one store.
//! - A *route* is a region and its presumed leader; see [`cache`].
//! - A *session* is a client id with at most one write in flight; regions use it to apply a write
//!   exactly once; see [`session`].
//! - A write is *ambiguous* once one of its attempts may have been applied without a response; see
//!   [`call`] for what may be retried then.
//!
//! Follower reads and request hedging are not implemented.
//!
//! Tests are next to each file. `call/tests/` runs calls against a model of regions that fail in
//! every way the protocol allows. `tests/library/moving_regions.rs` runs whole clients while
//! regions split, merge and move.

pub(crate) mod arguments;
pub mod backoff;
#[doc(hidden)]
pub mod breaks;
pub mod cache;
pub mod call;
pub mod classify;
mod contention;
pub(crate) mod raw_extension;
pub mod request;
pub mod route_key;
pub mod session;
#[doc(hidden)]
pub mod silence;
mod space_waits;
pub(crate) mod split;
pub mod state;
pub mod time;
pub mod txn_command;
pub mod txn_status;
pub mod wire;

pub use call::{Call, SchedulerRequest, Step};
pub use request::{Attempt, Page, Pair, Payload, RawWrite, Reply, Request, StoreRequest};
pub use route_key::{LookupRange, RouteKey};
pub use state::{Core, Settings, WriteMode};
pub use time::Instant;
