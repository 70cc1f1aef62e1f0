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
    /// The bar shows records written; otherwise bytes read.
    counts_records: bool,
}

#[derive(Default)]
struct Counters {
    records: AtomicU64,
    bytes: AtomicU64,
    skipped: AtomicU64,
}

impl Progress {
    /// Progress by bytes read; without a known length only a spinner.
    pub(super) fn for_input(length: Option<u64>) -> Progress {
        let template = match length {
            Some(_) => "{bar:32} {percent:>3}%  {msg}  {binary_bytes_per_sec}  {eta} left",
            None => "{spinner} {msg}  {elapsed}",
        };
        Progress { bar: bar(length, template), counters: Arc::default(), counts_records: false }
    }

    /// Progress by records written.
    pub(super) fn for_records(count: u64) -> Progress {
        let bar = bar(Some(count), "{bar:32} {percent:>3}%  {msg}  {per_sec}  {eta} left");
        Progress { bar, counters: Arc::default(), counts_records: true }
    }

    /// Wraps the input to count the bytes read.
    pub(super) fn reader<R: Read>(&self, input: R) -> impl Read + use<R> {
        self.bar.wrap_read(input)
    }

    /// Adds acknowledged records.
    pub(super) fn written(&self, records: u64, bytes: u64) {
        let total = self.counters.records.fetch_add(records, Ordering::Relaxed) + records;
        self.counters.bytes.fetch_add(bytes, Ordering::Relaxed);
        if self.counts_records {
            self.bar.set_position(total);
        }
        self.bar.set_message(format!("{} records", HumanCount(total)));
    }

    /// Adds an invalid record that was skipped.
    pub(super) fn skipped(&self) {
        self.counters.skipped.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn has_skipped(&self) -> bool {
        self.counters.skipped.load(Ordering::Relaxed) > 0
    }

    /// Hides the bar while `print` runs.
    pub(super) fn suspend(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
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
