//! The stages of the TinyKV course, one module each; the simulator's own tests; anomalies of
//! transactions by name; and the rules of style that a compiler does not check. One binary, because
//! linking costs more than running.

mod anomalies;
mod layers;
mod project1;
mod project2a;
mod project2b;
mod project2c;
mod project2c_raft;
mod project3a;
mod project3b;
mod project3c;
mod project4;
mod project4a;
mod project4b;
mod project4c;
#[path = "../../src/raft/tests/core/group/mod.rs"]
mod raft_group;
mod seeds;
mod tidy;
mod versions;
