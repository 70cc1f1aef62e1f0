//! The log writer: writes batches in order, with one sync for all that are waiting, and reports
//! disk errors.

use super::Cluster;
use crate::event::StoreEvent;
use crate::invariants::Failure;
use crate::process::Syncing;
use crate::time::Nanos;
use engine::Engine;
use raftstore::msg::{LogWrite, StoreMsg};

impl Cluster {
    /// Queues a log write.
    pub(super) fn write_log(&mut self, store: usize, write: LogWrite) -> Result<(), Failure> {
        self.invariants.hard_states.write(store, &write.batch)?;
        self.check_changes(store, &write)?;
        if let Some(running) = &mut self.processes[store].running {
            running.log_waiting.push(write);
        }
        self.begin_sync(store);
        Ok(())
    }

    /// Writes everything that is waiting, unless a sync is in progress.
    fn begin_sync(&mut self, store: usize) {
        let process = &mut self.processes[store];
        let Some(running) = &mut process.running else { return };
        if running.syncing.is_some() || running.log_waiting.is_empty() {
            return;
        }
        let writes = std::mem::take(&mut running.log_waiting);
        let number = writes.last().map_or(0, |write| write.number);
        let must_sync = writes.iter().any(|write| write.sync);
        let written = writes.iter().try_for_each(|write| process.engine.write(&write.batch));
        let begun = written.and_then(|()| process.engine.begin_sync());
        match begun {
            Ok(token) => {
                running.syncing = Some(Syncing { token, number, must_sync });
                let delay = if must_sync { self.sync_delay(store) } else { Nanos::micros(5) };
                self.schedule(store, delay, StoreEvent::Synced);
            }
            Err(error) => self.disk_failed(store, &error),
        }
    }

    fn sync_delay(&mut self, store: usize) -> Nanos {
        let mut delay =
            self.disk_rng.around(self.disk.sync_mean) + self.processes[store].sync_delay;
        if self.disk_rng.chance(self.disk.stall_per_mille) {
            delay += self.disk_rng.span(Nanos::ZERO, self.disk.stall_max);
        }
        if self.processes[store].slow_disk {
            let election = self.config.election_timeout();
            delay += self.disk_rng.span(Nanos(election.0 / 8), election.times(4));
        }
        delay
    }

    /// Completes the current sync.
    pub(super) fn synced(&mut self, store: usize) {
        if self.processes[store].disk_hangs {
            let later = self.config.tick;
            return self.schedule(store, later, StoreEvent::Synced);
        }
        let process = &mut self.processes[store];
        let Some(running) = &mut process.running else { return };
        let Some(Syncing { token, number, must_sync }) = running.syncing.take() else { return };
        let finished = if must_sync { process.engine.finish_sync(token) } else { Ok(()) };
        match finished {
            Ok(()) => {
                self.handle_msg(store, StoreMsg::Persisted { number });
                self.begin_sync(store);
            }
            Err(error) => self.disk_failed(store, &error),
        }
    }

    pub(super) fn disk_failed(&mut self, store: usize, error: &engine::Error) {
        self.counts.syncs_failed += 1;
        self.handle_msg(store, StoreMsg::WriteFailed { reason: error.to_string() });
    }
}
