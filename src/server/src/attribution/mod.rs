//! Says who holds a lock ([`LockHolders`]), and whose requests are slow, wait or conflict
//! ([`ProblemTable`]). Both are bounded, and only in memory.
//!
//! Every request keeps a [`ShortKey`] and can make a [`CallerName`] without an allocation. Only a
//! request with a problem reaches the table.

mod lock_holders;
mod names;
mod problem_table;

pub(crate) use self::lock_holders::LockHolders;
pub(crate) use self::names::{CallerName, ShortKey};
pub(crate) use self::problem_table::{Problem, ProblemTable};
