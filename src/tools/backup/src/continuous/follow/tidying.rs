//! Runs retention and compaction now and then, beside the backup process.
//!
//! A run only removes moments that the catalogue has given up. It tells the backup process which
//! further ones have expired, and the next run removes those. While a bulk copy is unfinished, a
//! run removes only the files that nothing needs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::Options;
use crate::continuous::compaction::Compaction;
use crate::continuous::directory::Directory;
use crate::continuous::retention;
use crate::error::{Error, Result};
use crate::host::Host;
use crate::notice::Notice;

/// The time from the start of one run to the next, unless the time to keep is short.
const INTERVAL: Duration = Duration::from_secs(60);
/// There are at least this many runs within the time to keep.
const RUNS_PER_KEEP: u32 = 8;

pub(super) struct Tidying {
    next: Run,
    next_start: Duration,
    running: Option<BoxFuture<'static, Result<Outcome>>>,
    /// The warnings that the user has got, which are not repeated.
    warnings: BTreeSet<String>,
}

#[derive(Clone)]
struct Run {
    path: PathBuf,
    keep: Option<Duration>,
    piece_bytes: Option<u64>,
    is_during_copy: bool,
    /// The last moment of an earlier backup process, whose files are still to be checked.
    unchecked: Option<u64>,
    is_cancelled: Arc<AtomicBool>,
}

/// What a run has found.
#[derive(Default)]
pub(super) struct Outcome {
    /// The moments before this one have expired.
    pub(super) first_kept: u64,
    /// No file had an earlier moment.
    pub(super) first_file: u64,
    pub(super) lacks_catalogue: bool,
    failures: Vec<ChainFailure>,
}

/// Why the check or the compaction of one chain has failed.
struct ChainFailure {
    chain: u64,
    error: Error,
}

impl Outcome {
    /// Whether a file of this chain is missing or damaged.
    pub(super) fn is_damaged(&self, chain: u64) -> bool {
        self.failures
            .iter()
            .any(|failure| failure.chain == chain && matches!(failure.error, Error::Unreadable(_)))
    }
}

impl Tidying {
    /// `last` is the last moment that the directory has so far.
    pub(super) fn new(path: &Path, options: &Options, last: u64) -> Tidying {
        let unchecked = (last > 0).then_some(last);
        let next = Run {
            path: path.to_owned(),
            keep: options.keep,
            piece_bytes: options.piece_bytes,
            is_during_copy: false,
            unchecked,
            is_cancelled: Arc::default(),
        };
        Tidying { next, next_start: Duration::ZERO, running: None, warnings: BTreeSet::new() }
    }

    /// Takes the outcome of a run that has ended, and reports its failures.
    pub(super) fn take_outcome(&mut self, host: &Host) -> Option<Outcome> {
        let result = self.running.as_mut()?.now_or_never()?;
        self.running = None;
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => {
                self.warn_once(host, &error);
                return None;
            }
        };
        if !self.next.is_during_copy {
            self.next.unchecked = None;
        }
        for failure in &outcome.failures {
            self.warn_once(host, &failure.error);
        }
        Some(outcome)
    }

    pub(super) fn start_if_due(&mut self, host: &Host, is_during_copy: bool) {
        let now = host.clock.now();
        let has_copy_ended = self.next.is_during_copy && !is_during_copy;
        if self.running.is_some() || (now < self.next_start && !has_copy_ended) {
            return;
        }
        self.next.is_during_copy = is_during_copy;
        let run = self.next.clone();
        let interval = match run.keep {
            Some(keep) => INTERVAL.min(keep / RUNS_PER_KEEP),
            None => INTERVAL,
        };
        self.next_start = now + interval;
        self.running = Some(host.in_background(move |host| run.execute(host)));
    }

    fn warn_once(&mut self, host: &Host, error: &Error) {
        if self.warnings.insert(error.to_string()) {
            host.notice(Notice::TidyingFailed(error));
        }
    }
}

/// A run must not go on when the backup process has given up the lock of the directory.
impl Drop for Tidying {
    fn drop(&mut self) {
        self.next.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Run {
    fn execute(&self, host: &Host) -> Result<Outcome> {
        let mut directory = Directory::read(&host.files, &self.path)?;
        self.remove_unneeded_files(&directory)?;
        if self.is_during_copy {
            return Ok(Outcome::default());
        }
        directory.ignore_files_behind_head();
        let keep_ms = self.keep.and_then(|keep| u64::try_from(keep.as_millis()).ok());
        let keep_ms = keep_ms.unwrap_or(u64::MAX);
        let mut outcome = Outcome {
            first_file: directory.parts().next().map_or(0, |first| first.after),
            lacks_catalogue: !directory.has_catalogue,
            ..Outcome::default()
        };
        if directory.has_catalogue {
            let outages = &directory.catalogue.outages;
            outcome.first_kept = retention::first_kept(&directory.spans(), outages, keep_ms);
        }
        if let Some(last) = self.unchecked
            && let Ok(plan) = directory.plan(last)
            && let Err(error) = directory.open(last).and_then(|moment| moment.check())
        {
            outcome.failures.push(ChainFailure { chain: plan.base.chain, error });
            return Ok(outcome);
        }
        let compaction = Compaction {
            host,
            last: directory.last_file(),
            first_kept: outcome.first_kept.min(directory.catalogue.kept_from),
            keep_ms,
            piece_bytes: self.piece_bytes,
            is_cancelled: &self.is_cancelled,
        };
        for (id, mut chain) in directory.chains() {
            if let Err(error) = compaction.run(&mut chain) {
                outcome.failures.push(ChainFailure { chain: id, error });
            }
        }
        Ok(outcome)
    }

    fn remove_unneeded_files(&self, directory: &Directory) -> Result {
        let unneeded = directory.unneeded_files();
        if !unneeded.is_empty() {
            // What has made them unneeded may not be durable yet.
            directory.sync()?;
        }
        let mut wanted =
            unneeded.into_iter().take_while(|_| !self.is_cancelled.load(Ordering::Relaxed));
        wanted.try_for_each(|name| directory.remove_file(name))
    }
}
