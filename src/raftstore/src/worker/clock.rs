//! The clock of the store's threads, as [`Instant`] values.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use crate::time::Instant;

/// A clock that never goes back and also counts the time while the machine is suspended. The clock
/// of `std::time::Instant` stands still then, and a lease that is trusted by the clock would
/// outlive the election of another leader. Reading it costs the same: neither needs a system call.
///
/// Copies share their origin, so their readings can be compared.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Duration,
}

impl Clock {
    /// Starts at one second, not at zero: some code uses a reading of zero for "never".
    pub fn start() -> Clock {
        Clock { origin: since_boot() }
    }

    pub fn now(&self) -> Instant {
        Instant::from_ms(1000) + since_boot().saturating_sub(self.origin)
    }
}

fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has this clock since 2.6.39").into()
}
