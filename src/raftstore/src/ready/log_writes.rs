//! The log writes under way, and the outputs that wait until each of them is durable.
//!
//! Invariants: 1. writes are numbered from 1 without gaps; 2. they complete in order.

use std::collections::VecDeque;

use super::Outbox;
use crate::apply::ApplyTask;
use crate::reply::Reply;

/// The outputs, of all regions together, that one log write holds back.
#[derive(Debug, Default)]
pub(crate) struct HeldOutput {
    /// Messages that promise what is being written.
    pub(crate) outbox: Outbox,
    /// Tasks for which the applier reads what is being written.
    pub(crate) tasks: Vec<ApplyTask>,
    pub(crate) replies: Vec<Reply<()>>,
}

impl HeldOutput {
    fn is_empty(&self) -> bool {
        self.outbox.is_empty() && self.tasks.is_empty() && self.replies.is_empty()
    }
}

#[derive(Debug)]
struct LogWriteInFlight {
    /// The tick at which it began.
    tick: u64,
    /// Bytes of entries from other stores.
    received_bytes: u64,
    held: HeldOutput,
}

#[derive(Debug, Default)]
pub(crate) struct LogWrites {
    last_number: u64,
    in_flight: VecDeque<LogWriteInFlight>,
    /// The tick at which writes were last completed.
    completed_tick: u64,
    /// Waits for the write that begins next.
    next: HeldOutput,
    /// Bytes of entries from other stores for that write.
    next_received_bytes: u64,
}

impl LogWrites {
    /// The number of the write that begins next.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    /// The output that waits for the write that begins next.
    pub(crate) fn held_by_next(&mut self) -> &mut HeldOutput {
        &mut self.next
    }

    /// Whether any output waits for the write that begins next.
    pub(crate) fn next_is_awaited(&self) -> bool {
        !self.next.is_empty()
    }

    /// The output that waits for write `number`, which must be under way or next.
    pub(crate) fn held_by(&mut self, number: u64) -> &mut HeldOutput {
        if number == self.next_number() {
            return &mut self.next;
        }
        let later =
            self.last_number.checked_sub(number).and_then(|later| usize::try_from(later).ok());
        let at = later.and_then(|later| self.in_flight.len().checked_sub(later + 1));
        let write = at.and_then(|at| self.in_flight.get_mut(at));
        write
            .map(|write| &mut write.held)
            .unwrap_or_else(|| panic!("log write {number} is not under way"))
    }

    /// The next write begins, at `tick`.
    pub(crate) fn begin(&mut self, number: u64, tick: u64) {
        assert_eq!(number, self.next_number(), "log writes are numbered without gaps");
        self.last_number = number;
        let held = std::mem::take(&mut self.next);
        let received_bytes = std::mem::take(&mut self.next_received_bytes);
        self.in_flight.push_back(LogWriteInFlight { tick, received_bytes, held });
    }

    /// Entries have arrived from another store.
    pub(crate) fn on_received(&mut self, bytes: u64) {
        self.next_received_bytes += bytes;
    }

    /// A round has ended without a write: none of the entries that arrived was new.
    pub(crate) fn skip(&mut self) {
        self.next_received_bytes = 0;
    }

    /// Bytes of entries from other stores that are not durable yet.
    pub(crate) fn received_bytes(&self) -> u64 {
        let in_flight: u64 = self.in_flight.iter().map(|write| write.received_bytes).sum();
        in_flight + self.next_received_bytes
    }

    /// The writes up to `number` are durable, at `tick`: releases the output that waited for them,
    /// in order.
    pub(crate) fn finish(&mut self, number: u64, tick: u64) -> impl Iterator<Item = HeldOutput> {
        assert!(number <= self.last_number, "log write {number} was never begun");
        self.completed_tick = tick;
        let left = usize::try_from(self.last_number - number).unwrap_or(usize::MAX);
        let done = self.in_flight.len().saturating_sub(left);
        self.in_flight.drain(..done).map(|write| write.held)
    }

    /// No write will complete any more: drops all held output but the replies, which are returned.
    pub(crate) fn abandon(&mut self) -> Vec<Reply<()>> {
        let next = std::mem::take(&mut self.next);
        self.in_flight
            .drain(..)
            .map(|write| write.held)
            .chain([next])
            .flat_map(|held| held.replies)
            .collect()
    }

    /// For how many ticks a write has been under way and none was completed. On a busy store a
    /// write waits for the sync before its own, so its age says less about the disk.
    pub(crate) fn stalled_ticks(&self, tick: u64) -> u64 {
        let since = self.in_flight.front().map(|write| write.tick.max(self.completed_tick));
        since.map_or(0, |since| tick.saturating_sub(since))
    }

    /// The number of writes under way.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_released_by_the_write_it_waits_for() {
        let mut writes = LogWrites::default();
        let task = |region: u64| ApplyTask::Snapshot { region: region.into(), to: 1.into() };
        writes.held_by_next().tasks.push(task(1));
        assert!(writes.next_is_awaited());
        writes.begin(1, 70);
        writes.begin(2, 75);
        assert_eq!(writes.stalled_ticks(80), 10);
        writes.held_by(1).tasks.push(task(2));
        writes.held_by(3).tasks.push(task(3));
        let released = |writes: &mut LogWrites, number| {
            let tasks = writes.finish(number, 80).flat_map(|held| held.tasks);
            tasks.map(|task| task.region().get()).collect::<Vec<_>>()
        };
        assert_eq!(released(&mut writes, 1), [1, 2]);
        assert_eq!(writes.stalled_ticks(83), 3, "a write was completed at tick 80");
        assert_eq!(released(&mut writes, 2), []);
        assert_eq!(writes.stalled_ticks(90), 0, "nothing is under way");
        writes.begin(3, 80);
        assert_eq!(released(&mut writes, 3), [3]);
        assert_eq!(writes.in_flight(), 0);
    }
}
