//! Runs [`retention`] now and then, beside the follower.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::continuous::directory::Directory;
use crate::continuous::retention::{self, Problem};
use crate::host::Host;
use crate::notice::Notice;

/// The time from the start of one run to the next, unless the time to keep is short.
const INTERVAL: Duration = Duration::from_secs(60);
/// There are at least this many runs within the time to keep.
const RUNS_PER_KEEP: u32 = 8;

pub(super) struct Tidying {
    keep: Option<Duration>,
    /// Whether the next run also reads the files that an earlier follower has written.
    must_check: bool,
    running: Option<BoxFuture<'static, Vec<Problem>>>,
    next_run: Duration,
    /// The warnings that the user has got, which are not repeated.
    warnings: BTreeSet<String>,
}

impl Tidying {
    pub(super) fn new(directory: &Directory, keep: Option<Duration>) -> Tidying {
        Tidying {
            keep,
            must_check: !directory.parts.is_empty(),
            running: None,
            next_run: Duration::ZERO,
            warnings: BTreeSet::new(),
        }
    }

    /// Reports the problems of a run that has ended, and returns the chains that are damaged.
    pub(super) fn take_damaged_chains(&mut self, host: &Host) -> Vec<u64> {
        let Some(problems) = self.running.as_mut().and_then(FutureExt::now_or_never) else {
            return Vec::new();
        };
        self.running = None;
        let mut damaged = Vec::new();
        for problem in &problems {
            let (Problem::DamagedChain(_, error) | Problem::Failed(error)) = problem;
            if self.warnings.insert(error.to_string()) {
                host.notice(Notice::TidyingFailed(error));
            }
            if let Problem::DamagedChain(chain, _) = problem {
                damaged.push(*chain);
            }
        }
        damaged
    }

    pub(super) fn start_if_due(&mut self, host: &Host, path: &Path) {
        let now = host.clock.now();
        if self.running.is_some() || now < self.next_run {
            return;
        }
        let path = path.to_owned();
        let keep = self.keep;
        let must_check = std::mem::take(&mut self.must_check);
        self.running = Some(host.in_background(move |host| run(host, &path, keep, must_check)));
        self.next_run = now + keep.map_or(INTERVAL, |keep| INTERVAL.min(keep / RUNS_PER_KEEP));
    }
}

fn run(host: &Host, path: &Path, keep: Option<Duration>, must_check: bool) -> Vec<Problem> {
    let directory = match Directory::read(&host.files, path) {
        Ok(directory) => directory,
        Err(error) => return vec![Problem::Failed(error)],
    };
    let damage = if must_check { retention::check(&directory) } else { None };
    damage.into_iter().chain(retention::tidy(&directory, keep)).collect()
}
