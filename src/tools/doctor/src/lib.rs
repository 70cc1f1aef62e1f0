//! Finds out what is wrong with a cluster, since when, why it matters, and what to run next. The
//! crate is internal: its interface may change with any release.
//!
//! [`Collector::examine`] takes these steps:
//! 1. [`collect`] asks the servers for [`facts`], within a time limit. It changes nothing.
//! 2. The [`rules`] are pure functions from facts to findings.
//! 3. A finding that an election or a start would also cause counts only if it lasts, so the first
//!    two steps repeat until [`confirmation`] has decided.
//! 4. The result is a [`Report`], which the caller prints.
//!
//! [`for_status_page`] does the same inside a scheduler. [`health()`] applies the rules to fewer
//! facts, for `status` and the shell's prompt. [`PageProxy`] brings the status page to a browser.
//!
//! The cluster is behind the traits [`Servers`] and [`Session`], and time behind [`admin::Clock`].
//! Only [`network`], [`status_page`] and [`page_proxy`] use sockets, threads or real time.
//!
//! Tests: `rules/tests.rs` for the rules, `tests/` for collection and confirmation in virtual time,
//! and `tests/processes/doctor.rs` with real processes.

#![warn(missing_docs)]

mod backups;
mod collect;
mod confirmation;
mod facts;
mod finding;
mod gateways;
mod health;
pub mod network;
mod page_proxy;
mod report;
mod rules;
mod servers;
pub mod silent_peers;
mod status_page;
mod summary;

pub use self::backups::BackupLag;
pub use self::collect::Collector;
pub use self::facts::Restarts;
pub use self::finding::quoted;
pub use self::gateways::Gateway;
pub use self::health::{Health, health};
pub use self::page_proxy::PageProxy;
pub use self::report::{ClusterSize, Report};
pub use self::rules::{STUCK_AFTER_SECONDS, certificate_expiry};
pub use self::servers::{Answer, Servers, Session};
pub use self::status_page::for_status_page;
pub use self::summary::{SchedulerView, Summary};

#[cfg(test)]
mod tests;
