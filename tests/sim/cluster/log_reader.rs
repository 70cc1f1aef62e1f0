//! The log reader: reads of old entries take time, during which the store goes on.

use super::Cluster;
use crate::event::StoreEvent;
use crate::time::Nanos;
use raftstore::log_read::LogRead;

impl Cluster {
    /// Reads the entries at once and delivers them later, when the log may have changed.
    pub(super) fn read_log(&mut self, store: usize, read: LogRead) {
        let process = &self.processes[store];
        let result = read.run(process.engine.as_ref());
        let count = result.entries.as_ref().map_or(0, Vec::len) as u64;
        let mut delay = Nanos::micros(50) + self.config.engine_read.times(count);
        if process.slow_disk {
            delay += self.config.election_timeout().times(2);
        }
        self.schedule(store, delay, StoreEvent::LogRead(Box::new(result)));
    }
}
