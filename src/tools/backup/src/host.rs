//! The machine on which a command runs.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use admin::Clock;
use futures::channel::oneshot;
use futures::future::BoxFuture;

use crate::files::Files;
use crate::notice::Notice;

/// Everything outside a command, except the cluster.
#[derive(Clone)]
pub struct Host {
    /// Where the backups are.
    pub files: Arc<dyn Files>,
    /// The machine's own time, which may differ from the cluster's.
    pub clock: Arc<dyn Clock>,
    /// Who is told what the command does.
    pub observer: Arc<dyn Observer>,
}

/// Is told what a command does while it runs.
pub trait Observer: Send + Sync {
    /// Reports an event or a warning.
    fn notice(&self, notice: Notice<'_>);

    /// Begins a long step, which ends when the result is dropped. `length` may be an estimate.
    fn progress(&self, action: &'static str, length: u64) -> Box<dyn Progress>;
}

/// The progress of a long step.
pub trait Progress {
    /// Reports how much of the step's length is done, and how many keys that are.
    fn set(&self, position: u64, keys: u64);
}

impl Host {
    pub(crate) fn notice(&self, notice: Notice<'_>) {
        self.observer.notice(notice);
    }

    /// Starts long work on files at once, and returns the future of its result. A panic of the
    /// work becomes a panic of whoever takes the result.
    pub(crate) fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Host) -> T + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let (sender, receiver) = oneshot::channel();
        let host = self.clone();
        self.files.spawn(Box::new(move || {
            // Nobody takes the result if the command has ended meanwhile.
            let _ = sender.send(catch_unwind(AssertUnwindSafe(|| work(&host))));
        }));
        Box::pin(async {
            let outcome = receiver.await.expect("spawned work runs while its command lives");
            outcome.unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    /// Runs `work` until the clock shows `deadline`. Returns `None` if it has not finished by then.
    pub(crate) async fn until<T>(
        &self,
        deadline: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let time_left = deadline.checked_sub(self.clock.now())?;
        // The timer is first, so that no work goes on after the process was suspended for long.
        tokio::select! {
            biased;
            () = self.clock.sleep(time_left) => None,
            result = work => Some(result),
        }
    }
}
