//! Background tasks of a client: committing secondary keys, and rolling back transactions that were
//! dropped.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::transport::Transport;

type NoticeHandler = Arc<dyn Fn(&str) + Send + Sync>;

/// The running tasks, and the handler for notices.
pub(crate) struct Background {
    transport: Arc<dyn Transport>,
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
    pub(crate) fn new(transport: Arc<dyn Transport>) -> Background {
        Background { transport, running: watch::Sender::new(0), handler: Mutex::default() }
    }

    /// Starts a task.
    pub(crate) fn start<T>(&self, task: impl Future<Output = T> + Send + 'static) {
        self.transport.spawn(self.counted(task));
    }

    fn counted<T>(&self, task: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, ()> {
        let counted = CountedTask::new(&self.running);
        Box::pin(async move {
            task.await;
            drop(counted);
        })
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

    pub(crate) fn set_handler(&self, handler: NoticeHandler) {
        *self.handler.lock() = Some(handler);
    }

    /// Waits until no task is running.
    pub(crate) async fn until_idle(&self) {
        let mut running = self.running.subscribe();
        running.wait_for(|running| *running == 0).await.expect("`self` holds the sender");
    }

    /// Runs `work` to its end, even if the caller stops waiting: then it continues in the
    /// background.
    pub(crate) fn run_to_end<T: 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> RunToEnd<'_, T> {
        RunToEnd { background: self, work: Some(Box::pin(work)) }
    }
}

/// The future that [`Background::run_to_end`] returns.
pub(crate) struct RunToEnd<'a, T: 'static> {
    background: &'a Background,
    /// The work is `None` once it has ended.
    work: Option<BoxFuture<'static, T>>,
}

impl<T> Future for RunToEnd<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let work = self.work.as_mut().expect("a future is not polled after its end");
        let output = ready!(work.as_mut().poll(context));
        self.work = None;
        Poll::Ready(output)
    }
}

impl<T> Drop for RunToEnd<'_, T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.background.transport.resume(self.background.counted(work));
        }
    }
}
