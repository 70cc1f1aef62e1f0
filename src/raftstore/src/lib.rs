//! The store: region peers over one engine.
//!
//! The logic here advances only when it is called. A [`Store`] takes messages and returns
//! [`StoreReady`]s; an [`apply::Applier`] takes tasks and returns results. Their driver owns the
//! threads, the clock, the network and the disk. Production ([`worker`]) and the simulator drive
//! the same code.
//!
//! # Vocabulary
//! A *store* is the identity of a process, and all its peers. A *region* is a key range with an
//! epoch and a Raft group, and a *peer* is its replica on a store. A *proposal* is a command given
//! to Raft, with the replies that wait for it. To *apply* is to carry committed entries out on the
//! data.
//!
//! The life of a write is described in [`store`].
//!
//! # Modules, from above
//!
//! | module | |
//! |---|---|
//! | [`worker`] | the threads of a store |
//! | [`store`] | the decisions of the store loop, for all regions |
//! | `peer` | the replica of one region |
//! | `ready` | the outputs that peers add to a [`StoreReady`] |
//! | [`msg`] | all inputs and outputs of a store |
//! | [`recovery`] | new regions in place of those that have lost their majority |
//! | [`apply`], [`snapshot`], [`scan`] | the state machine, moving a whole region, reading one |
//! | [`summary`] | which regions have changed or have garbage, without reading them |
//! | [`raw_changes`] | which raw keys have changed, for continuous backups |
//! | [`local_reader`], [`log_read`] | reads of data and of old entries without the store loop |
//! | `work`, `read_load` | what requests cost, by which the scheduler balances the stores |
//! | `store_leases`, `store_liveness` | leases between stores; which stores are alive |
//! | [`command`], [`keys`], `records`, [`raw_value`] | what is in the log and on disk |
//! | [`config`], [`error`], `status` | settings, errors for clients, reports for operators |

pub mod apply;
mod apply_state;
pub mod cluster_clock;
mod cluster_rules;
pub mod command;
pub mod config;
pub mod error;
pub mod keys;
pub mod local_reader;
pub mod log_read;
pub mod membership;
pub mod msg;
mod peer;
pub mod raw_changes;
pub mod raw_value;
mod read_load;
mod ready;
mod records;
pub mod recovery;
mod reply;
mod request_header;
pub mod scan;
mod scheduler_wire;
mod session;
pub mod snapshot;
mod status;
pub mod store;
mod store_leases;
mod store_liveness;
mod store_reports;
pub mod summary;
mod time;
mod work;
pub mod worker;

pub use apply::split::SPLIT_KEYS_MAX;
pub use apply::{Applier, ApplyTask};
pub use cluster_rules::ClusterRules;
pub use config::{Config, ReadMode};
pub use error::RegionError;
pub use local_reader::{Grant, KeptGrant, LocalReader, ReadMiss, ReadPermit};
pub use msg::{
    AdminCommand, AdminRequest, NewRegion, ReadRequest, RequestHeader, StoreMsg, StoreReady,
    WriteRequest,
};
pub use peer::PeerOpenError;
pub use read_load::ReadMeter;
pub use records::INITIAL_INDEX;
pub use reply::Reply;
pub use scheduler_wire::Instruction;
pub use snapshot::{MemFiles, ReceiveLimits, ReceivedSnapshot, SnapshotFiles, SnapshotReceiver};
pub use status::{RegionFilter, RegionStatus, StoreStatus};
pub use store::{Identity, Store};
pub use store_leases::PingNumber;
pub use store_reports::DiskUsage;
pub use time::Instant;
