//! The deterministic simulator: a whole cluster with injected faults, in one thread and in virtual
//! time.
//!
//! # A run
//! 1. The seed determines the configuration ([`config`]), all faults and the clients' calls.
//! 2. Stores start with empty disks, and clients begin to call them.
//! 3. Faults and operations: messages are lost, delayed, duplicated and reordered; links are cut;
//!    processes crash, pause and restart; disks are slow or fail; clocks drift. Regions split,
//!    merge and move.
//! 4. All faults end. Within a bounded number of election timeouts every region must serve
//!    requests, every call must finish, and every replica must catch up.
//! 5. The final checks: replicas and logs are equal, histories are linearizable
//!    ([`checkers`]), and no acknowledged write is lost.
//!
//! The [`invariants`] are checked during the whole run. A run with too few successful calls fails,
//! since it shows nothing.
//!
//! # Determinism
//! There is a single event queue, ordered by time and then by insertion; no map has a random order;
//! all random numbers derive from the seed. The same seed therefore produces the same trace hash on
//! every machine, which `sim --twice` verifies. A failed seed is repeated with a timeline of its
//! events.
//!
//! # Files
//! - `queue`, `time`, `rng`, `trace`: the event loop's parts
//! - `network`, `clock`, `process`, `counting_engine`: the simulated environment
//! - `cluster/`: the simulated cluster, which connects everything
//! - `config/`, `faults`, `operations`, `coverage`: what varies between runs
//! - `call`, `request`, `workload`, `record`: the raw clients
//! - `library/`: the transport on which all clients run the client library
//! - `txn/`: the transactional clients; `scheduler/`: the scheduler nodes
//! - `model/`: the expected state of every region
//! - `run`, `report`: a run from its seed to its result
//! - `availability`, `progress`: service during a partial failure, and under overload
//! - `console/`: how the commands of a recovery reach the cluster
//! - `recover/`: the loss of the schedulers or of a majority, and the commands that recover from it
//! - `scenarios/`: short runs that construct rare situations
//! - `etcd/`: gateways for etcd's API on a model of the cluster, which every seed runs too
//! - `nodes/`: nodes and their operator on a model of Raft, which every seed runs too
//! - `backups/`: save, follow and restore, which some seeds run too
//! - `guarded/`: the API's calls and their copies, which some seeds run too
//! - `executor`: runs the futures of clients, gateways and backups in virtual time
//! - `tinykv`: harness of the stage tests

pub mod availability;
pub mod backups;
pub mod call;
pub mod checkers;
pub mod clock;
pub mod cluster;
pub mod config;
mod console;
pub mod counting_engine;
pub mod coverage;
pub mod etcd;
pub mod event;
mod executor;
pub mod failure;
pub mod faults;
pub mod guarded;
pub mod invariants;
pub mod layout;
pub mod library;
pub mod model;
pub mod network;
pub mod nodes;
pub mod operations;
pub mod process;
pub mod progress;
pub mod queue;
pub mod record;
mod recover;
pub mod report;
pub mod request;
pub mod rng;
pub mod run;
pub mod scenarios;
pub mod scheduler;
pub mod tables;
pub mod time;
pub mod tinykv;
pub mod trace;
pub mod txn;
pub mod workload;

pub use report::Report;
pub use run::{explain, run, run_with};
