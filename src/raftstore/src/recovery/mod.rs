//! Recovery from the loss of a majority: ranges that no region can serve become new regions.
//!
//! No Raft group is forced to go on. The newest surviving data of each such range are given to a
//! region with a new id, one voter and a version above all known ones, and the old peers are
//! destroyed. So no log or vote of a lost store means anything to the new regions.
//!
//! # Life of a recovery
//! 1. Every surviving store makes a [`report()`]; [`plan()`] decides from these.
//! 2. Every surviving store persists a fence: it drops the messages of the lost stores, and
//!    suspends the peers that the plan discards.
//! 3. The plan is made again from new reports. It must be the same, and now it stays valid.
//! 4. Each store stops and calls [`execute()`], in any order.
//!
//! # Invariants
//! 1. The members of a region that goes on by itself are neither suspended nor changed.
//! 2. A store executes a plan in one batch with its record, at most once, and only under the fence
//!    of that plan.
//! 3. A suspended peer is not destroyed. Otherwise a new region that has its start key would end it
//!    before its store has kept the rest of its range.
//!
//! Tests: `plan.rs`, `tests/store/recovery.rs`, `tests/store/random_faults/lost_stores.rs`.

mod execute;
mod fence;
mod plan;
mod report;
mod stored;
mod survivors;

pub use self::execute::{ExecuteError, check, execute, is_executed};
pub(crate) use self::fence::Fence;
pub use self::fence::fence_of;
pub use self::plan::{PlanError, plan};
pub use self::report::{intact_regions, report};
