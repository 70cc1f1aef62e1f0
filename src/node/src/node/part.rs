//! A part of a node, which runs until it is told to stop, or fails.

use std::pin::Pin;

use futures::FutureExt;
use futures::future::{BoxFuture, MaybeDone, maybe_done};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::error::Error;

pub(super) struct Part<T = Result<(), Error>> {
    stop: oneshot::Sender<()>,
    task: MaybeDone<JoinHandle<T>>,
}

impl<T: Send + 'static> Part<T> {
    pub(super) fn start<F>(run: impl FnOnce(BoxFuture<'static, ()>) -> F) -> Part<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (stop, stopped) = oneshot::channel();
        Part { stop, task: maybe_done(tokio::spawn(run(stopped.map(drop).boxed()))) }
    }

    /// Waits until it has ended by itself. [`Part::stop`] then returns its outcome.
    pub(super) async fn ended(&mut self) {
        (&mut self.task).await;
    }

    pub(super) async fn stop(mut self) -> Result<T, Error> {
        drop(self.stop);
        (&mut self.task).await;
        Pin::new(&mut self.task).take_output().expect("it has ended").map_err(Error::failed)
    }
}
