//! A machine that runs backup commands, one at a time, and gives them faults.

use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use admin::TimestampArg;
use backup::verify::{self, Selection, Source};
use backup::{Error, Host, Notice, Observer, Progress, Result};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::disk::{Disk, DiskFault};
use super::history::Contents;
use super::world::{Log, World};
use crate::executor::{Clock, lock};

/// A fault of the disk comes within this many changes, which are those of a few files.
const DISK_CHANGES_MAX: u64 = 40;

pub(super) struct Machine {
    world: Rc<World>,
    pub(super) disk: Disk,
    pub(super) host: Host,
    user: Arc<User>,
}

/// How often the commands of a machine have reported something.
#[derive(Clone, Copy, Default)]
pub(super) struct Noticed {
    pub(super) resumptions: u64,
    /// Gaps between the chains of a continuous backup.
    pub(super) gaps: u64,
}

impl Machine {
    pub(super) fn new(world: &Rc<World>, name: &'static str, disk: Disk) -> Machine {
        let user = Arc::new(User { name, log: world.log.clone(), noticed: Mutex::default() });
        let host = Host {
            files: Arc::new(disk.clone()),
            clock: Arc::new(world.clock.clone()),
            observer: user.clone(),
        };
        Machine { world: Rc::clone(world), disk, host, user }
    }

    pub(super) fn noticed(&self) -> Noticed {
        *lock(&self.user.noticed)
    }

    /// Runs a command that takes about `usual_ms`. Returns `None` if a fault of this machine has
    /// ended it. The machine may lose power afterwards.
    pub(super) async fn run<T>(
        &self,
        usual_ms: u64,
        command: impl Future<Output = Result<T>>,
    ) -> Option<Result<T>> {
        self.user.log("starts");
        let mut outcome = self.run_with_fault(usual_ms, Box::pin(command)).await;
        match &outcome {
            Some(Ok(_)) => self.user.log("succeeds"),
            Some(Err(error)) => self.user.log(&format!("fails: {error}")),
            None => {
                self.user.log("is killed");
                self.world.counts.borrow_mut().kills += 1;
            }
        }
        if self.disk.fault().is_some() && matches!(outcome, Some(Err(Error::Io { .. }))) {
            outcome = None;
        }
        self.disk.heal();
        if self.world.chance(400) {
            self.user.log("loses power");
            self.disk.lose_power(&mut self.world.rng.borrow_mut());
            self.world.counts.borrow_mut().power_cuts += 1;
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
        match world.between(0, 11) {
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
            _ => {}
        }
        std::future::poll_fn(|context| {
            let progress = std::pin::Pin::new(&mut command).poll(context);
            match self.disk.fault() {
                Some(DiskFault::Kill) => Poll::Ready(None),
                _ => progress.map(Some),
            }
        })
        .await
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
        match notice {
            Notice::SaveResumed(_) | Notice::RestoreResumed(_) => {
                lock(&self.noticed).resumptions += 1
            }
            Notice::NotCovered(_) => lock(&self.noticed).gaps += 1,
            // The drill's own reads would fill the log with these.
            Notice::RawDataAreOlder(_) | Notice::PartialFileIgnored(_) => return,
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

/// The wall clock starts at zero, far behind the timestamps of the cluster.
impl admin::Clock for Clock {
    fn now(&self) -> Duration {
        Clock::now(self)
    }

    fn wall_ms(&self) -> u64 {
        Clock::now(self).as_millis() as u64
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Clock::sleep(self, duration)
    }
}
