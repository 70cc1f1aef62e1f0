//! etcd's semantics, and the protocol by which gateways share one history. Nothing here does IO,
//! reads a clock or starts a task: all effects pass [`Store`] and [`Network`].
//!
//! # The log
//! One gateway executes the waiting writes, and commits their effects as the next record of a `log`
//! (`write`). The others forward their writes to it, and get its records pushed (`link`,
//! `routing`). If two gateways commit the same record, one gets a conflict. A record lies in one
//! region, so up to 6 MiB its commit has one phase, and a gateway that dies leaves no lock.
//!
//! The `state` is kept in rows, to which the log is applied later and in bulk. A *view* is a
//! snapshot of those rows together with the records after it, which every gateway holds in memory.
//! Requests for keys (`kv`) and leases (`lease`) work on a view. An index of the keys and their
//! revisions follows the log, so that a request reads only the values that it returns. The events
//! of a `watch` are read from the log, until it is compacted. On a full disk only the work that
//! frees space goes on. Users and roles are a part of the state, and pass the log like keys
//! (`auth`).
//!
//! A large value is stored once, as a *blob* in its record, which rows and events only name
//! (`state::stored`).
//!
//! # Breaks in history
//! A recovery, or a write that bypasses the log, may violate the first two invariants. Every
//! transaction is checked for that (`breaks`), and the gateway refuses until a `repair` has ended.
//! The replicas of one store may violate them too, so a `survivor` checks what it reads there.
//!
//! # Invariants
//! 1. A record is written once, after the one that it was drafted on, and at no lower timestamp.
//! 2. In every snapshot, the rows are the result of exactly the records up to the applied one.
//! 3. Every answer comes from a view that was the newest at some time during its request.
//! 4. A write whose commit may have succeeded is never executed again.
//! 5. Stored numbers are checked when they are decoded, so no arithmetic on them overflows.

mod auth;
mod breaks;
mod error;
mod export;
mod gateway;
mod identity;
mod inspection;
mod keys;
mod kv;
mod lease;
mod limits;
mod link;
mod log;
mod observed;
mod repair;
mod roster;
mod routing;
mod state;
mod store;
mod survivor;
mod tasks;
mod upkeep;
mod watch;
mod write;

pub use self::auth::tokens::{Challenge, Tokens};
pub(crate) use self::breaks::IMPORT_BREAK;
pub use self::error::{AuthError, Error, MemberError, Result};
pub use self::export::{Export, ExportedKeys, LargeValues};
pub use self::gateway::Gateway;
pub use self::identity::Identity;
pub use self::inspection::{EARLY_COMMIT_MAX, KeySearch, record_time};
pub(crate) use self::keys::{LOG_END, is_bookkeeping, shows_data, successor};
pub use self::keys::{log_around, log_of, row_of};
pub use self::kv::range::RangeReader;
pub(crate) use self::kv::request::check_imported;
pub use self::kv::request::{Import, ImportedLease, Reply, Request};
pub use self::limits::{KEY_BYTES_MAX, Limits};
pub use self::link::{ChannelResponses, Network};
pub use self::repair::raise_revision;
pub use self::roster::InitialCluster;
pub(crate) use self::roster::{Presence, Roster, RosterEntry, id_of, member_of};
pub use self::routing::serve::serve_channel;
pub use self::state::accounts::StoredAccounts;
pub use self::state::meter::ResultMemory;
pub use self::state::record::Head;
#[cfg(test)]
pub(crate) use self::state::stored::BlobId;
pub use self::state::stored::StoredKv;
pub use self::store::{Append, Page, Row, Space, Store, Transaction};
pub(crate) use self::survivor::check_whole_copy;
pub use self::upkeep::{keep_revisions, upkeep};
pub use self::watch::watch;
