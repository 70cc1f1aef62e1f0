//! The store: region peers over one engine.
//!
//! Everything here is step-able. A [`Store`] takes messages and returns [`StoreReady`]s; an
//! [`apply::Applier`] takes tasks and returns results. Their driver owns the threads, the clock,
//! the network and the disk. Production ([`worker`]) and the simulator drive the same code.
//!
//! # Vocabulary
//! *Store*: the identity of a process, and all its peers. *Region*: a key range with an epoch and a
//! Raft group. *Peer*: a region's replica on a store. *Proposal*: a command given to Raft, with the
//! replies that wait for it. *Apply*: to carry committed entries out on the data.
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
//! | [`local_reader`], [`log_read`] | reads of data and of old entries without the store loop |
//! | [`command`], [`keys`], `records`, [`raw_value`] | what is in the log and on disk |
//! | [`config`], [`error`], [`status`] | settings, errors for clients, reports for operators |

pub mod apply;
pub mod command;
pub mod config;
pub mod error;
pub mod keys;
mod lease;
pub mod local_reader;
pub mod log_read;
pub mod membership;
pub mod msg;
mod peer;
pub mod raw_value;
mod read_load;
mod ready;
mod records;
pub mod recovery;
pub mod reply;
mod request_header;
pub mod scan;
mod scheduler_wire;
mod session;
pub mod snapshot;
pub mod status;
pub mod store;
mod store_liveness;
mod store_reports;
pub mod time;
pub mod worker;

pub use apply::split::SPLIT_KEYS_MAX;
pub use apply::{Applier, ApplyTask};
pub use config::{Config, ReadMode};
pub use error::RegionError;
pub use local_reader::{Grant, KeptGrant, LocalReader, ReadMiss, ReadPermit};
pub use msg::{
    AdminCommand, AdminRequest, NewRegion, ReadRequest, RequestHeader, SnapshotSend, StoreMsg,
    StoreReady, WriteRequest,
};
pub use peer::PeerOpenError;
pub use read_load::ReadMeter;
pub use records::{Corruption, INITIAL_INDEX, INITIAL_TERM, ReadError};
pub use reply::Reply;
pub use scheduler_wire::Instruction;
pub use snapshot::{
    DirFiles, MemFiles, ReceiveError, ReceiveLimits, ReceivedSnapshot, Slots, SnapshotFiles,
    SnapshotReceiver, SnapshotSource, TokenBucket,
};
pub use status::{RegionStatus, StoreStatus};
pub use store::{Identity, Store};
pub use store_reports::DiskUsage;
pub use time::Instant;
pub use worker::Worker;
