//! The published clients against a real cluster of child processes: what the tests share.

pub mod txn;

#[path = "../../../support/playground.rs"]
mod playground;

pub use playground::{Playground, Region, boundary, signal};
