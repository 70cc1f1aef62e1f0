//! A machine that runs backup commands, one at a time, and gives them faults.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use admin::TimestampArg;
use backup::list::{self, Listed};
use backup::verify::{self, Selection, Source};
use backup::{ChainEnd, Error, Host, Notice, Observer, Progress, Result};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::contents::Contents;
use super::disk::{Disk, DiskFault};
use super::source::DURABLE;
use super::world::{Log, World};
use crate::executor::{Clock, lock};
use crate::failure::Failure;

/// A fault of the disk comes within this many changes, which are those of a few files.
const DISK_CHANGES_MAX: u64 = 60;
/// A second kill comes within this many changes, before the command has synced a file of its own.
const CRASH_LOOP_CHANGES_MAX: u64 = 2;
/// The wall time at the start, which is within hours of the cluster's.
const START_UNIX_MS: u64 = 1_700_000_000_000;
/// The errors of a wall clock: none, a minute, or more than a year.
const CLOCK_ERRORS_MS: [i64; 6] = [0, 0, 60_000, -60_000, 40_000_000_000, -40_000_000_000];

pub(super) struct Machine {
    world: Rc<World>,
    pub(super) disk: Disk,
    pub(super) host: Host,
    user: Arc<User>,
    /// Whether the last command was killed right after a rename, and the machine has stayed on.
    has_unsynced_rename: Cell<bool>,
}

/// What the commands of a machine have reported.
#[derive(Clone, Copy, Default)]
pub(super) struct Noticed {
    pub(super) has_resumed: bool,
    pub(super) has_named_loss: bool,
    /// Attempts to begin a chain after an earlier one.
    pub(super) later_chains: u64,
    pub(super) backlogs: u64,
    pub(super) resumed_copies: u64,
    pub(super) has_damaged_chain: bool,
    /// A chain has ended for another reason than damage or garbage collection.
    pub(super) has_broken_chain: bool,
}

impl Machine {
    pub(super) fn new(world: &Rc<World>, name: &'static str, disk: Disk) -> Machine {
        let user = Arc::new(User { name, log: world.log.clone(), noticed: Mutex::default() });
        let host = Host {
            files: Arc::new(disk.clone()),
            clock: Arc::new(SteppingClock::draw(world)),
            observer: user.clone(),
        };
        Machine { world: Rc::clone(world), disk, host, user, has_unsynced_rename: Cell::new(false) }
    }

    pub(super) fn take_noticed(&self) -> Noticed {
        std::mem::take(&mut lock(&self.user.noticed))
    }

    /// Runs a command that takes about `usual_ms`. Returns `None` if a fault of this machine has
    /// ended it. The machine may lose power afterwards.
    pub(super) async fn run<T>(
        &self,
        usual_ms: u64,
        command: impl Future<Output = Result<T>>,
    ) -> Option<Result<T>> {
        self.user.log("starts");
        // The previous command may have been dropped.
        self.disk.heal();
        // A command must not rely on a name that its predecessor has left unsynced. That shows only
        // if it is killed early too, and the power fails then.
        let is_crash_loop =
            self.has_unsynced_rename.take() && self.world.has_faults() && self.world.chance(700);
        let command = Box::pin(command);
        let mut outcome = if is_crash_loop {
            self.disk.plan_fault(DiskFault::Kill, self.world.between(0, CRASH_LOOP_CHANGES_MAX));
            self.run_until_killed(command).await
        } else {
            self.run_with_fault(usual_ms, command).await
        };
        match &outcome {
            Some(Ok(_)) => self.user.log("succeeds"),
            Some(Err(error)) => self.user.log(&format!("fails: {error}")),
            None => {
                self.user.log("is killed");
                self.world.counts.borrow_mut().kills += 1;
            }
        }
        let has_failed = matches!(self.disk.fault(), Some(DiskFault::Error | DiskFault::Kill));
        if has_failed && matches!(outcome, Some(Err(Error::Io { .. }))) {
            outcome = None;
        }
        let was_killed_after_rename = self.disk.was_killed_after_rename();
        self.disk.heal();
        if is_crash_loop || self.world.chance(400) {
            self.user.log("loses power");
            self.disk.lose_power(&mut self.world.rng.borrow_mut());
            self.world.counts.borrow_mut().power_cuts += 1;
        } else {
            self.has_unsynced_rename.set(was_killed_after_rename);
        }
        outcome
    }

    async fn run_with_fault<T>(
        &self,
        usual_ms: u64,
        mut command: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let world = &self.world;
        if !world.has_faults() {
            return Some(command.await);
        }
        let time = world.millis(0, usual_ms);
        let changes = world.between(0, DISK_CHANGES_MAX);
        match world.between(0, 14) {
            0..=2 => return world.within(time, command).await,
            3..=5 => self.disk.plan_fault(DiskFault::Kill, changes),
            6 => self.disk.plan_fault(DiskFault::Error, changes),
            7 => {
                if let Some(outcome) = world.within(time, &mut command).await {
                    return Some(outcome);
                }
                self.user.log("is suspended");
                world.sleep_ms(500, 6000).await;
            }
            8..=9 => self.disk.kill_after_next_rename(),
            10..=12 => {
                let away = DiskFault::Away {
                    calls: world.between(1, 12),
                    takes_effect: world.chance(600),
                };
                self.disk.plan_fault(away, changes);
            }
            _ => {}
        }
        self.run_until_killed(command).await
    }

    async fn run_until_killed<T>(&self, mut command: impl Future<Output = T> + Unpin) -> Option<T> {
        std::future::poll_fn(|context| {
            let progress = std::pin::Pin::new(&mut command).poll(context);
            match self.disk.fault() {
                Some(DiskFault::Kill) => Poll::Ready(None),
                _ => progress.map(Some),
            }
        })
        .await
    }

    /// The restorable moments of a backup of this machine; there may be none.
    pub(super) async fn list(&self, path: &Path) -> std::result::Result<Vec<Listed>, Failure> {
        match list::list(&self.host, path.to_owned(), Bytes::new()).await {
            Err(Error::NotFound(_)) => Ok(Vec::new()),
            listed => listed.map_err(|error| Failure::new(DURABLE, error.to_string())),
        }
    }

    /// Verifies and reads a backup of this machine, without faults.
    pub(super) async fn read(&self, path: &Path, at: Option<u64>) -> Result<Contents> {
        Contents::read(&verify::open(&self.host, selection(path, at)).await?)
    }
}

/// All keys of a backup, at this moment or its last one.
pub(super) fn selection(path: &Path, at: Option<u64>) -> Selection {
    let at = at.map(TimestampArg::Timestamp);
    Selection {
        source: Source::Path(path.to_owned()),
        at,
        prefix: Bytes::new(),
        without_etcd: false,
        allow_inexact: false,
    }
}

struct User {
    name: &'static str,
    log: Log,
    noticed: Mutex<Noticed>,
}

impl User {
    fn log(&self, line: &str) {
        self.log.add(format_args!("{}: {line}", self.name));
    }
}

impl Observer for User {
    fn notice(&self, notice: Notice<'_>) {
        let mut noticed = lock(&self.noticed);
        match notice {
            Notice::SaveResumed(_) | Notice::SpoolResumed(_) | Notice::RestoreResumed(_) => {
                noticed.has_resumed = true
            }
            Notice::AfterLoss(_) => noticed.has_named_loss = true,
            Notice::NotCovered(_) => noticed.later_chains += 1,
            Notice::ReadingBacklog(_) => noticed.backlogs += 1,
            Notice::CopyResumed(_) => noticed.resumed_copies += 1,
            Notice::ChainEnded(ChainEnd::Collected) | Notice::BaseGivenUp(ChainEnd::Collected) => {}
            Notice::ChainEnded(ChainEnd::Damaged) => noticed.has_damaged_chain = true,
            Notice::ChainEnded(_) | Notice::BaseGivenUp(_) => noticed.has_broken_chain = true,
            // The drill's own reads would fill the log with these.
            Notice::LaterMomentsSkipped(..)
            | Notice::EarlierMomentUsed(_)
            | Notice::PartialFileIgnored(_) => return,
            _ => {}
        }
        self.log(&notice.to_string());
    }

    fn progress(&self, _action: &'static str, _length: u64) -> Box<dyn Progress> {
        Box::new(NoBar)
    }
}

struct NoBar;

impl Progress for NoBar {
    fn set(&self, _position: u64, _keys: u64) {}
}

/// A clock whose wall time gets another error at regular intervals.
struct SteppingClock {
    clock: Clock,
    interval_ms: u64,
    errors_ms: [i64; 4],
}

impl SteppingClock {
    fn draw(world: &World) -> SteppingClock {
        SteppingClock {
            clock: world.clock.clone(),
            interval_ms: world.between(1000, 30_000),
            errors_ms: std::array::from_fn(|_| world.pick(&CLOCK_ERRORS_MS)),
        }
    }
}

impl admin::Clock for SteppingClock {
    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn wall_ms(&self) -> u64 {
        let elapsed_ms = self.clock.now().as_millis() as u64;
        let steps = (elapsed_ms / self.interval_ms) as usize;
        (START_UNIX_MS + elapsed_ms)
            .saturating_add_signed(self.errors_ms[steps % self.errors_ms.len()])
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep(duration)
    }
}
