//! Seeded random numbers, and numbers from environment variables.

use client::core::backoff::Jitter;

/// The same seed gives the same sequence.
pub(crate) struct SeededRng(Jitter);

impl SeededRng {
    pub(crate) fn new(seed: u64) -> SeededRng {
        SeededRng(Jitter::new(seed))
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A random index below `len`.
    pub(crate) fn index(&mut self, len: usize) -> usize {
        (self.next_u64() % len as u64) as usize
    }
}

/// The number in an environment variable, or the default.
pub(crate) fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}
