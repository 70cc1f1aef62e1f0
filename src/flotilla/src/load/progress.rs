//! Counters of a load, and its progress bar (on stderr, if that is a terminal).

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar};

use crate::progress::bar;

/// Clones share the counters and the bar.
#[derive(Clone)]
pub(super) struct Progress {
    bar: ProgressBar,
    counters: Arc<Counters>,
    /// It is never drawn, and counts the bytes that were read. Without it, the bar shows records.
    input: Option<ProgressBar>,
}

#[derive(Default)]
struct Counters {
    /// The records that were read, valid or not.
    read: AtomicU64,
    records: AtomicU64,
    bytes: AtomicU64,
    skipped: AtomicU64,
}

impl Progress {
    /// Progress by bytes of the input; without a known length only a spinner.
    pub(super) fn for_input(length: Option<u64>) -> Progress {
        let template = match length {
            Some(_) => "{bar:32} {percent:>3}%  {msg}  {binary_bytes_per_sec}  {eta} left",
            None => "{spinner} {msg}  {elapsed}",
        };
        Progress {
            bar: bar(length, template),
            counters: Arc::default(),
            input: Some(ProgressBar::hidden()),
        }
    }

    /// Progress by records written.
    pub(super) fn for_records(count: u64) -> Progress {
        let bar = bar(Some(count), "{bar:32} {percent:>3}%  {msg}  {per_sec}  {eta} left");
        Progress { bar, counters: Arc::default(), input: None }
    }

    /// Wraps the input to count the bytes read.
    pub(super) fn reader<R: Read>(&self, input: R) -> impl Read + use<R> {
        self.input.clone().unwrap_or_else(ProgressBar::hidden).wrap_read(input)
    }

    /// Adds a record that was read, and is not written yet.
    pub(super) fn read_record(&self) {
        self.counters.read.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds acknowledged records.
    pub(super) fn written(&self, records: u64, bytes: u64) {
        let total = self.counters.records.fetch_add(records, Ordering::Relaxed) + records;
        self.counters.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.bar.set_position(self.position(total));
        self.bar.set_message(format!("{} records", HumanCount(total)));
    }

    /// The input is read far ahead, so of its bytes only the part of the finished records counts.
    fn position(&self, written: u64) -> u64 {
        let Some(input) = &self.input else { return written };
        let finished = written + self.counters.skipped.load(Ordering::Relaxed);
        let read = self.counters.read.load(Ordering::Relaxed).max(1);
        (input.position() as f64 * finished as f64 / read as f64) as u64
    }

    /// Adds an invalid record that was skipped.
    pub(super) fn skipped(&self) {
        self.counters.skipped.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn has_written(&self) -> bool {
        self.counters.records.load(Ordering::Relaxed) > 0
    }

    pub(super) fn has_skipped(&self) -> bool {
        self.counters.skipped.load(Ordering::Relaxed) > 0
    }

    /// Removes the bar, and returns a summary.
    pub(super) fn finish(&self) -> String {
        self.bar.finish_and_clear();
        let records = self.counters.records.load(Ordering::Relaxed);
        let bytes = self.counters.bytes.load(Ordering::Relaxed);
        let skipped = self.counters.skipped.load(Ordering::Relaxed);
        let elapsed = self.bar.elapsed();
        let seconds = elapsed.as_secs_f64().max(1e-3);
        let rate = (records as f64 / seconds) as u64;
        let skipped = match skipped {
            0 => String::new(),
            count => format!(", {count} invalid records skipped"),
        };
        format!(
            "{} records ({}) in {}: {} records/s{skipped}",
            HumanCount(records),
            HumanBytes(bytes),
            match elapsed.as_secs() {
                0..60 => format!("{seconds:.2} s"),
                _ => HumanDuration(elapsed).to_string(),
            },
            HumanCount(rate),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_follows_the_writes_and_not_the_reader() {
        let progress = Progress::for_input(Some(400));
        progress.reader(&[0; 400][..]).read_to_end(&mut Vec::new()).unwrap();
        (0..4).for_each(|_| progress.read_record());
        progress.written(1, 90);
        assert_eq!(progress.bar.position(), 100);
        progress.skipped();
        progress.written(2, 180);
        assert_eq!(progress.bar.position(), 400);
    }
}
