//! Checkers: decide whether a recorded history of client operations is consistent with the
//! guarantees of the store.
//!
//! # Terms
//! *Operation*: one client call, that is the interval from its invocation to its response, and what
//! it wrote or read. *Unknown*: an operation without a response. It may have taken effect at any
//! time after its invocation, or never; its response is at [`Moment::NEVER`]. *Linearizable*: every
//! operation seems to take effect at one instant between its invocation and its response.
//!
//! # Single keys
//! | history of one key             | checker    | cost                                    |
//! |--------------------------------|------------|-----------------------------------------|
//! | puts of unique values, gets    | [`zone`]   | `O(n log n)`                            |
//! | the same with deletes          | [`wgl`]    | search with a step limit                |
//! | appends of unique tokens, gets | [`append`] | set checks, then [`wgl`] with a counter |
//!
//! Linearizability is local (Herlihy & Wing): a history is linearizable if and only if the history
//! of each key is. So every checker gets the history of one key, and a scan counts as one read of
//! each key in its range.
//!
//! # Transactions
//! | history of all transactions        | checker      | cost                                  |
//! |------------------------------------|--------------|---------------------------------------|
//! | reads and writes with timestamps   | [`replay`]   | linear; trusts the store's timestamps |
//! | reads of and appends to lists      | [`lists`]    | cycles in a graph; uses no timestamps |
//! | reads of all keys at one timestamp | [`snapshot`] | one pass                              |
//!
//! # Tests
//! `tests.rs` runs the checkers on histories with known violations, and compares them on random
//! histories with each other and with [`brute`], which tries every order.

pub mod append;
pub mod brute;
pub mod history;
pub mod lists;
pub mod register;
pub mod replay;
pub mod snapshot;
pub mod wgl;
pub mod zone;

pub use history::{ClientId, Moment, Operation, Register};

#[cfg(test)]
mod tests;

/// The result of a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Ok,
    Illegal(Violation),
    /// The search reached its step limit. The test fails, but the store may be correct.
    Unknown,
}

impl Verdict {
    pub fn is_ok(&self) -> bool {
        matches!(self, Verdict::Ok)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A description for the report.
    pub what: String,
    /// Indices of the operations involved in the checked slice, the most relevant one first.
    pub operations: Vec<usize>,
}

impl Violation {
    pub(crate) fn new(what: impl Into<String>, operations: Vec<usize>) -> Violation {
        Violation { what: what.into(), operations }
    }
}
