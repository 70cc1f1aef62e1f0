//! Seeded random values that favor edge cases.

use proto::codec;
use proto::limits::KEY_BYTES_MAX;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

pub(crate) struct Random(ChaCha8Rng);

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random(ChaCha8Rng::seed_from_u64(seed))
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0.next_u32() as usize % end
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// A number that is small, at the limit of a type, or arbitrary.
    pub(crate) fn odd_number(&mut self) -> u64 {
        match self.below(4) {
            0 => self.below(12) as u64,
            1 => self.0.next_u64() >> self.below(64),
            _ => {
                let limit = u64::MAX >> self.pick(&[0, 0, 0, 1, 2, 18, 32, 33, 46]);
                limit.wrapping_add_signed(self.pick(&[-1, 0, 0, 1]))
            }
        }
    }

    /// Arbitrary bytes, or a key of a length or content that is an edge case of the encodings.
    pub(crate) fn odd_bytes(&mut self) -> Vec<u8> {
        let length = match self.below(100) {
            0 => KEY_BYTES_MAX - 1 + self.below(3),
            _ => self.pick(&[0, 0, 1, 2, 4, 7, 8, 9, 16, 17, 18, 255, 256]),
        };
        let mut bytes = vec![self.pick(&[0, 0xff, 0xf7, b'r', b'x']); length];
        if self.one_in(2) {
            self.0.fill_bytes(&mut bytes);
        }
        if self.one_in(4) { codec::encode(&bytes).to_vec() } else { bytes }
    }

    /// Changes, inserts or removes a few bytes.
    pub(crate) fn mutate(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.below(3) {
            let at = self.below(bytes.len() + 1);
            match (self.below(8), bytes.get_mut(at)) {
                (0, _) | (_, None) => drop(bytes.splice(at..at, self.odd_bytes())),
                (1, _) => bytes.truncate(at),
                (2, _) => drop(bytes.drain(at..=at)),
                (3, Some(byte)) => *byte = self.pick(&[0, 1, 0x7f, 0x80, 0xff]),
                (_, Some(byte)) => *byte ^= 1 << self.below(8),
            }
        }
    }
}
