//! Background tasks of a client: committing secondary keys, and rolling back transactions that were
//! dropped.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::client::Client;
use crate::driver::Driver;

type NoticeHandler = Arc<dyn Fn(&str) + Send + Sync>;

/// The running tasks, and the handler for notices.
pub(crate) struct Background {
    /// The runtime for tasks that are started outside of one.
    runtime: Handle,
    /// Number of running tasks.
    running: watch::Sender<usize>,
    handler: Mutex<Option<NoticeHandler>>,
}

impl fmt::Debug for Background {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Background").field("running", &*self.running.borrow()).finish()
    }
}

/// Counts a task as running until it is dropped.
struct CountedTask(watch::Sender<usize>);

impl CountedTask {
    fn new(running: &watch::Sender<usize>) -> CountedTask {
        running.send_modify(|running| *running += 1);
        CountedTask(running.clone())
    }
}

impl Drop for CountedTask {
    fn drop(&mut self) {
        self.0.send_modify(|running| *running -= 1);
    }
}

impl Background {
    /// Must be called within a tokio runtime.
    pub(crate) fn new() -> Background {
        let (running, _) = watch::channel(0);
        Background { runtime: Handle::current(), running, handler: Mutex::default() }
    }

    /// Starts a task.
    pub(crate) fn start(&self, task: impl Future<Output = ()> + Send + 'static) {
        let counted = CountedTask::new(&self.running);
        let runtime = Handle::try_current().unwrap_or_else(|_| self.runtime.clone());
        runtime.spawn(async move {
            task.await;
            drop(counted);
        });
    }

    /// Passes a message to the handler; without one, prints it to standard error.
    pub(crate) fn notice(&self, message: &str) {
        let handler = self.handler.lock().clone();
        match handler {
            Some(handler) => handler(message),
            #[expect(clippy::print_stderr, reason = "a dropped transaction must be reported")]
            None => eprintln!("flotilla-client: {message}"),
        }
    }
}

impl Client {
    /// Sets the handler for messages that belong to no call, for example that a transaction was
    /// dropped before its end. Without a handler they are printed to standard error. Applies to all
    /// clones of this client.
    pub fn on_notice(&self, handler: impl Fn(&str) + Send + Sync + 'static) {
        *self.driver.background.handler.lock() = Some(Arc::new(handler));
    }

    /// Waits until no background task of this client or a clone is running: commits and rollbacks
    /// for which calls do not wait, or whose callers have stopped waiting. A process that exits
    /// without them leaves locks behind that other clients have to resolve. Returns false if some
    /// are still running after `timeout`. Includes [`Client::release_barrier`].
    pub async fn wait_for_background_tasks(&self, timeout: Duration) -> bool {
        let mut running = self.driver.background.running.subscribe();
        let all = async {
            self.release_barrier().await;
            running.wait_for(|running| *running == 0).await.is_ok()
        };
        tokio::time::timeout(timeout, all).await.unwrap_or(false)
    }

    /// Removes the barrier of garbage collection at once if the snapshots and transactions that
    /// needed it have ended. Otherwise that takes some seconds, or a minute if the process exits.
    /// Makes no call if there is no barrier.
    pub async fn release_barrier(&self) {
        self.driver.readers.release_unused().await;
    }
}

impl Driver {
    /// Runs `work` to its end, also if the caller stops waiting: then it continues in the
    /// background.
    pub(crate) fn run_to_end<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> RunToEnd<T> {
        RunToEnd { driver: Arc::clone(self), work: Some(Box::pin(work)) }
    }
}

/// The future that [`Driver::run_to_end`] returns.
pub(crate) struct RunToEnd<T: Send + 'static> {
    driver: Arc<Driver>,
    /// The work is `None` once it has ended.
    work: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
}

impl<T: Send + 'static> Future for RunToEnd<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let work = self.work.as_mut().expect("a future is not polled after its end");
        let output = ready!(work.as_mut().poll(context));
        self.work = None;
        Poll::Ready(output)
    }
}

impl<T: Send + 'static> Drop for RunToEnd<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.driver.background.start(async move {
                work.await;
            });
        }
    }
}
