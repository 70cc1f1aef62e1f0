//! A backup drill: the real code of save, follow and restore, on two simulated clusters.
//!
//! 1. `source`: while clients write and the first cluster has faults, one machine saves it again
//!    and again, and another one follows it. Garbage is collected as far as the scheduler's
//!    barriers allow, and ranges are destroyed.
//! 2. `history`: every backup and moment that was read from their disks must hold what the cluster
//!    had at that time.
//! 3. `target`: one backup is restored into a second cluster, which has faults too.
//!
//! The commands themselves are killed and suspended, and their disks fail and lose power
//! (`machine`, `disk`). They are futures, which `world` runs between the events of the cluster.
//! `connection` turns their calls into the state machines of the client library.

mod connection;
mod disk;
mod history;
mod machine;
mod raw_changes;
mod source;
mod target;
mod world;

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
    let backup = source.run(source::back_up(source.clone()))?;
    let target = World::new(!seed, source.counts.take());
    target.run(target::restore(target.clone(), backup))?;
    Ok(target.counts.take())
}
