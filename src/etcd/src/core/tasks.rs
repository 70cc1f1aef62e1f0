//! Runs a few futures side by side. They are polled in a fixed order, so the simulator's runs do
//! not depend on the order in which they were woken.

use std::future::poll_fn;
use std::task::Poll;

use futures::future::BoxFuture;

#[derive(Default)]
pub(crate) struct Tasks<'a>(Vec<BoxFuture<'a, ()>>);

impl<'a> Tasks<'a> {
    pub(crate) fn start(&mut self, task: impl Future<Output = ()> + Send + 'a) {
        self.0.push(Box::pin(task));
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Runs the tasks until one has ended. Without tasks, it never ends.
    pub(crate) async fn next_end(&mut self) {
        poll_fn(|context| {
            let before = self.0.len();
            self.0.retain_mut(|task| task.as_mut().poll(context).is_pending());
            if self.0.len() < before { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Runs the tasks until `other` has ended.
    pub(crate) async fn run_until<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = std::pin::pin!(other);
        loop {
            tokio::select! {
                biased;
                () = self.next_end() => {}
                output = &mut other => return output,
            }
        }
    }
}
