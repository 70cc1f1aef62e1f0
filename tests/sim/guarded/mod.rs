//! The calls of the API for programs, above all its guarded commits, on a cluster with faults.
//!
//! A *request* has puts, deletes, adds, conditions and reads. A client sends *copies* of it to
//! *nodes*, which are processes with the API's handlers. A node runs *attempts* of its copy, each
//! with a new start timestamp. Copies are repeated, concurrent and late, and nodes crash or pause
//! at any step. Some requests are ordinary transactions on the same keys.
//!
//! Commit timestamps that stores compute matter most when they meet the scheduler's next one. So
//! clients send in bursts, and the scheduler's clock often advances only in steps.
//!
//! # Files
//! - `world`: the cluster, and the futures that run between its events
//! - `script`: the phases of a run, and the clients
//! - `contention`: drills in which commits must make progress, before the faults begin
//! - `requests`: the keys, and random requests
//! - `node`: stands for the port of a node, and calls the handlers
//! - `messages`: converts requests and statuses
//! - `watcher`: a client that follows all keys, and resumes its watch at any node
//! - `history`: what clients were told, compared at the end with all versions that stores applied
//! - `replay`: executes the requests that took effect, in the order of their timestamps

mod contention;
mod history;
mod messages;
mod node;
mod replay;
mod requests;
mod script;
mod watcher;
mod world;

pub use self::history::Counts;
use self::world::World;
use crate::failure::Failure;
use crate::rng::{Rng, Stream};

/// Whether the run of this seed includes guarded commits.
pub fn is_part_of(seed: u64) -> bool {
    Rng::new(seed, Stream::Guarded).chance(200)
}

pub fn run(seed: u64) -> Result<Counts, Failure> {
    let world = World::new(seed);
    world.run(script::run(world.clone()))?;
    let cluster = world.cluster.borrow();
    let counts = world.history.borrow().check(&cluster.model().versions().for_checker())?;
    Ok(Counts { hash: cluster.trace.hash(), ..counts })
}
