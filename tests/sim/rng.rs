//! Random numbers. Everything random in a run derives from its seed through named streams, so that
//! additional draws in one component do not change the others.

use super::time::Nanos;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

/// A random number generator for one stream.
#[derive(Clone, Debug)]
pub struct Rng(ChaCha8Rng);

/// The component that draws. Its number selects a stream of the generator: changing it changes
/// every seed.
#[derive(Clone, Copy, Debug)]
pub enum Stream {
    SimConfig = 1,
    Network = 2,
    /// Duration of syncs, and the writes that survive a crash.
    Disk = 3,
    Faults = 4,
    Clients = 5,
    /// Delays inside a process.
    Process = 6,
    Operations = 8,
    Profile = 9,
    Transactions = 10,
    Overload = 11,
    LostSchedulers = 35,
    Availability = 36,
    Gateways = 37,
    Backups = 38,
    LostMajority = 50,
    Commands = 51,
    Nodes = 52,
    /// The client library's pauses and session ids.
    Library = 53,
    Guarded = 54,
    ForwardedSupport = 71,
}

impl Rng {
    pub fn new(seed: u64, stream: Stream) -> Rng {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(stream as u64);
        Rng(rng)
    }

    /// A number below `bound`, which is at least 1.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the bound must be positive");
        // The bias is at most `bound / 2^64`.
        self.0.next_u64() % bound
    }

    /// A number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// A duration in `low..=high`.
    pub fn span(&mut self, low: Nanos, high: Nanos) -> Nanos {
        Nanos(self.between(low.0, high.0))
    }

    /// True with a probability of `per_mille` / 1000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// A random item; `items` must not be empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        let place = self.below(items.len() as u64) as usize;
        &items[place]
    }

    /// A duration of about `mean` with a long tail: geometric in steps of `mean / 8`.
    pub fn around(&mut self, mean: Nanos) -> Nanos {
        let step = (mean.0 / 8).max(1);
        let mut span = self.below(step);
        for _ in 0..64 {
            if self.chance(125) {
                break;
            }
            span += step;
        }
        Nanos(span)
    }

    /// Shuffles `items`.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            let other = self.below(last as u64 + 1) as usize;
            items.swap(last, other);
        }
    }
}
