//! A *bulk copy* reads a base or a backlog into pieces, while the backup process goes on with the
//! files behind it.
//!
//! # Vocabulary
//! A *backlog* is a period with more commits than a watch holds in memory. A backup needs no commit
//! order, so a backlog is read once, in the order of its keys. A *portion* is a range of keys that
//! is still to be read, and a *task* a sequence of portions that one worker cuts into pieces.
//!
//! # Invariants
//! 1. The written pieces and the tasks have each version exactly once. A task that is being read
//!    counts as it was before its current piece, so the [`CopyState`] can be saved at any time.
//! 2. No key between the first and the last version of a piece is in another task.
//!
//! `plan` makes the tasks, and `portions` reads them.

mod plan;
mod portions;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

pub(super) use self::plan::Layout;
use self::portions::{Copied, Copier, Task};
use crate::cluster::Cluster;
use crate::continuous::names::Part;
use crate::continuous::pieces::WrittenPiece;
use crate::error::Result;
use crate::format::Outline;
use crate::host::Host;
use crate::notice::{CopyProgress, Notice};

/// The tasks that are read at once.
const WORKERS: usize = 4;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// All that a checkpoint needs to continue a copy.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct CopyState {
    #[prost(message, repeated, tag = "1")]
    tasks: Vec<Task>,
    #[prost(message, repeated, tag = "2")]
    pub(super) pieces: Vec<WrittenPiece>,
    /// The [`Outline`] of the manifest, as a file of changes without versions.
    #[prost(bytes = "vec", tag = "3")]
    pub(super) outline: Vec<u8>,
    /// The size of the keys and values at which a piece ends.
    #[prost(uint64, tag = "4")]
    pub(super) piece_bytes: u64,
    /// The size of the regions, and the number of tasks, at the beginning.
    #[prost(uint64, tag = "5")]
    estimated_bytes: u64,
    #[prost(uint64, tag = "6")]
    first_tasks: u64,
}

impl CopyState {
    pub(super) fn piece_count(&self) -> usize {
        self.pieces.len()
    }
}

pub(super) struct BulkCopy<'a> {
    pub(super) period: Part,
    /// Of a base's outline, only the state of the raw data is used.
    pub(super) outline: Outline,
    /// Its tasks are those that wait.
    pub(super) state: CopyState,
    /// The tasks that are being read, by the number of their turn.
    started: BTreeMap<u64, Task>,
    turns: u64,
    workers: FuturesUnordered<LocalBoxFuture<'a, (u64, Result<Copied>)>>,
    copier: Rc<Copier<'a>>,
    /// When this process began to copy, and how much was done by then.
    began: (Duration, f64),
    next_progress: Duration,
}

impl<'a> BulkCopy<'a> {
    pub(super) fn new(
        (cluster, host): (&'a dyn Cluster, &'a Host),
        directory: &Path,
        period: Part,
        outline: Outline,
        state: CopyState,
    ) -> BulkCopy<'a> {
        let copier = Copier {
            cluster,
            host,
            directory: directory.to_owned(),
            period,
            piece_bytes: state.piece_bytes,
            unpublished_bytes: Cell::new(0),
        };
        let now = host.clock.now();
        let mut copy = BulkCopy {
            period,
            outline,
            state,
            started: BTreeMap::new(),
            turns: 0,
            workers: FuturesUnordered::new(),
            copier: Rc::new(copier),
            began: (now, 0.0),
            next_progress: now + PROGRESS_INTERVAL,
        };
        copy.began.1 = copy.fraction_done();
        copy
    }

    /// Whether all pieces are written.
    pub(super) fn is_read(&self) -> bool {
        self.state.tasks.is_empty() && self.started.is_empty()
    }

    /// The size of the pieces that were written after the first `count`.
    pub(super) fn bytes_of_pieces_after(&self, count: usize) -> u64 {
        self.state.pieces.iter().skip(count).map(|written| written.piece.file_bytes).sum()
    }

    pub(super) fn state(&self) -> CopyState {
        let mut state = self.state.clone();
        state.tasks.extend(self.started.values().cloned());
        state
    }

    /// Copies until all pieces are written. Dropping the future, or an error, loses nothing.
    pub(super) async fn run(&mut self) -> Result {
        let host = self.copier.host;
        while !self.is_read() {
            self.start_workers();
            match host.until(self.next_progress, self.workers.next()).await {
                Some(ended) => {
                    let (turn, outcome) = ended.expect("a started task has a worker");
                    self.on_turn_ended(turn, outcome)?;
                }
                None => {
                    self.next_progress = host.clock.now() + PROGRESS_INTERVAL;
                    host.notice(Notice::Copying(self.progress()));
                }
            }
        }
        Ok(())
    }

    fn start_workers(&mut self) {
        while self.started.len() < WORKERS
            && let Some(task) = self.state.tasks.pop()
        {
            self.turns += 1;
            let turn = self.turns;
            self.started.insert(turn, task.clone());
            let copier = Rc::clone(&self.copier);
            self.workers.push(async move { (turn, copier.copy_piece(task).await) }.boxed_local());
        }
    }

    fn on_turn_ended(&mut self, turn: u64, outcome: Result<Copied>) -> Result {
        let task = self.started.remove(&turn).expect("the turn was started");
        let Copied { piece, rest, failure } = outcome.unwrap_or_else(|error| Copied {
            piece: None,
            rest: task,
            failure: Some(error),
        });
        self.state.pieces.extend(piece);
        if !rest.portions.is_empty() {
            // A task whose region is away lets the others go first.
            let place = if failure.is_some() { 0 } else { self.state.tasks.len() };
            self.state.tasks.insert(place, rest);
        }
        failure.map_or(Ok(()), Err)
    }

    /// The size of the keys and values that were read.
    fn copied_bytes(&self) -> u64 {
        let published: u64 = self.state.pieces.iter().map(|piece| piece.totals().bytes).sum();
        published + self.copier.unpublished_bytes.get()
    }

    /// Nothing tells the size of a backlog, so its progress is that through the keys.
    fn fraction_done(&self) -> f64 {
        let CopyState { tasks, estimated_bytes, first_tasks, .. } = &self.state;
        match self.period.is_base() {
            true => self.copied_bytes() as f64 / *estimated_bytes as f64,
            false => 1.0 - (tasks.len() + self.started.len()) as f64 / *first_tasks as f64,
        }
    }

    pub(super) fn progress(&self) -> CopyProgress {
        let (began, done_before) = self.began;
        let done = self.fraction_done();
        let elapsed = self.copier.host.clock.now() - began;
        let seconds_left = elapsed.as_secs_f64() * (1.0 - done) / (done - done_before);
        let is_base = self.period.is_base();
        let copied_bytes = self.copied_bytes();
        CopyProgress {
            is_base,
            copied_bytes,
            estimated_bytes: Some(self.state.estimated_bytes)
                .filter(|all| is_base && *all > copied_bytes),
            time_left: Duration::try_from_secs_f64(seconds_left).ok(),
        }
    }
}
