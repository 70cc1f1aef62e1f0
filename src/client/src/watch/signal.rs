//! [`WriteSignal`]: the wake-ups of a watch without its reads.

use std::time::Duration;

use super::wakeups::Wakeups;
use crate::client::Client;
use crate::core::Instant;
use crate::key_range::KeyRange;

/// A signal comes after this time also without a write, in case a store has not told of one.
const SILENCE_MAX: Duration = Duration::from_secs(10);

impl Client {
    /// Tells when transactional data of a range may have been written, for a program that knows
    /// best how to read them.
    pub fn write_signal(&self, range: KeyRange) -> WriteSignal {
        let wakeups = Wakeups::new(self, &range, false);
        let last = self.now();
        WriteSignal { client: self.clone(), wakeups, last }
    }
}

/// See [`Client::write_signal`]. Many writes may share a signal, and a signal may have no write.
pub struct WriteSignal {
    client: Client,
    wakeups: Wakeups,
    last: Instant,
}

impl std::fmt::Debug for WriteSignal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteSignal").finish_non_exhaustive()
    }
}

impl WriteSignal {
    /// Waits for a write since the last signal, and until that signal has the age `pause`. Dropping
    /// the future loses nothing.
    pub async fn next(&mut self, pause: Duration) {
        let earliest = self.last + pause;
        self.wakeups.wait(earliest, earliest + SILENCE_MAX).await;
        self.last = self.client.now();
    }
}
