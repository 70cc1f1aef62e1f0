//! Scenarios: short runs that construct a situation which random faults rarely produce.
//!
//! A scenario replaces the configuration and the fault phase of a run. The invariants, the recovery
//! and the final checks are those of every run: a script asserts nothing about safety. It
//! waits for states instead of times where it can, and fails with [`NOT_REACHED`] if one does not
//! occur. The seed determines delays, election timeouts and the clients' calls.
//!
//! Files: `script` and `scripted_txn` have the steps; the others have the scenarios of a topic.

mod boundaries;
mod clocks;
mod elections;
mod forwarding;
mod idle;
mod leases;
mod log;
mod membership;
mod pauses;
mod reports;
mod script;
mod scripted_txn;
mod transactions;
mod transfers;
mod upgrade;

pub use script::{NOT_REACHED, Scenario};

pub fn all() -> impl Iterator<Item = &'static Scenario> {
    [
        log::ALL,
        upgrade::ALL,
        elections::ALL,
        leases::ALL,
        pauses::ALL,
        forwarding::ALL,
        idle::ALL,
        membership::ALL,
        boundaries::ALL,
        transactions::ALL,
        transfers::ALL,
        clocks::ALL,
        reports::ALL,
    ]
    .into_iter()
    .flatten()
}
