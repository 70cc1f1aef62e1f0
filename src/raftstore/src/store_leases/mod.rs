//! Leases between stores: the leases of all regions that two stores share rest on one promise.
//!
//! # Vocabulary
//! Stores that share a region *ping* each other every heartbeat interval. The receiver of a ping
//! *gives* support, and the sender *holds* it. A *support id* names one unbroken period of support.
//! A follower is *bound* to its leader under such an id (`peer/binding.rs`), and then neither votes
//! nor campaigns. A leader has a *lease* while it and its bound, supported voters are a majority.
//! Pings also carry *notices* from leaders to followers.
//!
//! A lease is *confirmed* for a read when such a majority has answered pings that were sent after
//! the read arrived. Only a store that trusts its clock ([`crate::ReadMode::Lease`]) also relies on
//! earlier answers, for the length of a lease.
//!
//! Support is *forwarded* when a node adds the id that its store now gives to the leader's store to
//! a request ([`proto::support_ids`]). That counts as its answer to a ping, for this request alone.
//!
//! | file | |
//! |---|---|
//! | `given` | answering pings, and withdrawing support |
//! | `held` | sending pings and notices, and what their answers grant |
//! | `lease` | when a leader's lease is confirmed, and when it ends |
//!
//! # Invariants
//! 1. Support ends at its holder before it ends at its giver. The holder counts a lease from the
//!    sending of a ping. The giver counts from its arrival, and adds the drift of both clocks.
//! 2. A support id that was withdrawn is never given again, not even after a restart.
//! 3. Under one support id, notices are handled once and in order.
//! 4. A later ping has a higher number, whatever the clock does.
//! 5. A withdrawn id can no longer be forwarded when its followers become free to vote.
//!
//! Nothing here is persisted. `docs/internals/failover.md` proves that leases are safe.
//!
//! Tests: `tests.rs`, `tests/store/leases.rs`.

mod given;
mod held;
mod lease;
#[cfg(test)]
mod tests;

pub(crate) use self::given::GivenSupport;
pub(crate) use self::held::{HeldSupport, Standing};
pub use self::lease::PingNumber;
pub(crate) use self::lease::{Lease, Support, SupportId};
