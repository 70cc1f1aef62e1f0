//! Stage 2a: the Raft core. Leader election (2aa), log replication (2ab), the interface to its
//! driver (2ac): one test for each test of TinyKV, under its name. Run with `make project2a`.
#![allow(clippy::unwrap_used, reason = "tests")]

mod aa;
mod ab;
mod ac;
