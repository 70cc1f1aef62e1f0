//! The store process: key-value services over a replicated store, or over a local engine
//! (`--standalone`).
//!
//! # Modules
//! - [`kv`]: the key-value services. [`backend`]: the store or engine that serves them.
//! - [`process`]: starts and stops a process, talks to the scheduler, runs background workers.
//! - [`config`]: settings, and how the memory budget is divided. [`limits`]: the checks on
//!   requests.
//! - [`diagnostics`]: status, metrics and health. [`counters`]: counters and latencies.
//!   `attribution`: which callers hold locks, and whose requests are slow, wait or conflict.
//! - `disk_space`: which writes are refused when the disk is nearly full. `scheduler_client`: calls
//!   to the scheduler. `local_replicas`: what a node can still read without a majority.
//!
//! # Threads
//! Network threads decode requests, serve lease reads and send responses. The store's own threads
//! (`raftstore::worker`) do the rest and put each response into the queue of its connection.
//! Requests on a batched stream have no task of their own.
//!
//! Region errors are converted to the wire format by `raftstore::error` only.

mod addressee;
mod attribution;
mod backend;
mod compaction;
pub mod config;
mod counters;
mod diagnostics;
mod disk_space;
mod expiry_clock;
mod gc_failures;
mod kv;
mod limits;
mod local_replicas;
mod lock_count;
mod memory_watch;
mod process;
mod read_pool;
mod readiness;
mod scheduler_client;
mod wall_clock;

pub use config::{Config, ConfigError};
pub use local_replicas::{LocalReplicas, ReplicaSnapshot};
pub use process::disk_reserve::release_reserve_if_needed;
pub use process::port::NodePort;
pub use process::scheduler_addresses::{load as saved_schedulers, saved_scheduler_count};
pub use process::standalone::run_standalone_on;
pub use process::store::{NodeParts, run_store_in_node, run_store_on, run_store_with_routes};
pub use process::{Hooks, OnReady, Ready, RunError};
pub use process::{standalone::run_standalone, store::run_store};
