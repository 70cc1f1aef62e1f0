//! A backup drill: the real code of save, follow and restore, on two simulated clusters.
//!
//! 1. `script`: the `source` has clients, faults and garbage collection. *Operations* rewrite
//!    its history (`losses`, `destruction`, `restores`), while *readers* depend on that history
//!    (`saves`, `follower`, `client_reads`, `restores`). `pairs` counts which of them have met.
//! 2. `ledger`: all that a reader has got must be a state that the cluster once had. `retention`
//!    checks which moments a backup process removes, and `write_order` that raw data are one
//!    moment.
//! 3. `target`: one backup is restored into a second cluster, which has faults too.
//!
//! The commands themselves are killed and suspended, their wall clocks step, and their disks fail,
//! are away and lose power (`machine`, `disk`). They are futures, which `world` runs between the
//! events of the cluster. `connection` makes their calls with the client library.
//!
//! Recoveries, restores, deletions of ranges and the record of breaks are the real code. These are
//! models: directories that are copied back, an import, and a store's reports of a destroyed range.
//!
//! Drills have no values that expire, pipes, uploads to S3, two commands on one path, stores that
//! are copied back together with their schedulers, or enough data for further bases.

mod client_reads;
mod connection;
mod contents;
mod destruction;
mod disk;
mod follower;
mod ledger;
mod losses;
mod machine;
pub mod pairs;
mod restores;
mod retention;
mod saves;
mod script;
mod source;
mod target;
mod world;
mod write_order;

pub use self::world::Counts;
use self::world::World;
use crate::failure::Failure;
use crate::rng::{Rng, Stream};

/// Whether the run of this seed includes a drill.
pub fn is_part_of(seed: u64) -> bool {
    Rng::new(seed, Stream::Backups).chance(150)
}

pub fn run(seed: u64) -> Result<Counts, Failure> {
    let source = World::new(seed, Counts::default());
    let backup = source.run(script::back_up(source.clone()))?;
    let target = World::new(!seed, source.counts.take());
    target.run(target::restore(target.clone(), backup))?;
    Ok(target.counts.take())
}
