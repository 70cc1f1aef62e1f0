//! The scheduler, the counterpart of TiKV's PD: allocates ids and timestamps (TSO), keeps the
//! metadata of stores and regions, bootstraps a new cluster, and places regions.
//!
//! **Modules.** [`core`] decides and is pure: the time is an argument (`now_ms`) and whatever must
//! be persisted is returned as a [`core::Change`]; it has no clock, thread, socket or hash map.
//! [`journal`] maps records to writes of a replicated region and [`leadership`] follows who leads
//! that region; both are free of IO, so the simulator runs the same code. [`server`] adds gRPC,
//! HTTP, the clock, and an embedded store that holds the region. [`membership`] decides how members
//! join and leave. [`overview`] is the JSON of the status page. [`clock`] filters the wall clock.
//!
//! **Life of a change.** Decide (state → `Change`), commit in the region's log, apply (`Change` →
//! state), respond. Recovery after a restart or a change of leader is the same `apply` over every
//! record.
//!
//! **Invariants.** An id or timestamp is handed out only below a limit that a majority of the
//! members has persisted, and only by the current leader; clock jumps and overflow of the logical
//! part do not break this. The first regions are planned once. A key that had a region always has
//! one.
//!
//! **Placement.** Operators repair, move, split and merge regions: `docs/internals/scheduler.md`.
//!
//! **Not implemented.** Follower reads are not balanced, only the load on leaders is.
//!
//! **Tests.** Unit tests are beside the modules of `core`; `core/model` is a simulated cluster that
//! executes the scheduler's instructions; `tests/` runs the service over gRPC, with restarts and
//! failovers. The scenarios of project 3c are in `tests/stages/project3c` of the workspace.

pub mod clock;
pub mod core;
pub mod journal;
pub mod leadership;
pub mod membership;
pub mod overview;
pub mod server;
