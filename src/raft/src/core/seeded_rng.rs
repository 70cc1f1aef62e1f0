//! Random numbers from a seed. A store may hold many thousands of nodes, each of which rarely needs
//! a number. So this type stores only the seed and the position in the stream (16 bytes), not the
//! generator with its buffer.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

/// A deterministic random number generator of 16 bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeededRng {
    seed: u64,
    drawn: u64,
}

impl SeededRng {
    pub(crate) fn new(seed: u64) -> SeededRng {
        SeededRng { seed, drawn: 0 }
    }

    /// The next random number.
    pub(crate) fn next_u64(&mut self) -> u64 {
        /// 32-bit words of the stream that make one number.
        const WORDS: u128 = 2;
        let mut stream = ChaCha8Rng::seed_from_u64(self.seed);
        stream.set_word_pos(u128::from(self.drawn) * WORDS);
        self.drawn += 1;
        stream.next_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_equal_the_stream_of_the_seed() {
        let mut rng = SeededRng::new(7);
        let mut stream = ChaCha8Rng::seed_from_u64(7);
        assert!((0..200).all(|_| rng.next_u64() == stream.next_u64()));
    }
}
