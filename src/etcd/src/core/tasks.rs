//! Runs futures side by side in one task.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

#[derive(Default)]
pub(crate) struct Tasks<'a>(FuturesUnordered<BoxFuture<'a, ()>>);

impl<'a> Tasks<'a> {
    pub(crate) fn start(&mut self, task: impl Future<Output = ()> + Send + 'a) {
        self.0.push(Box::pin(task));
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Runs the tasks until one has ended. Without tasks, it never ends.
    pub(crate) async fn next_end(&mut self) {
        if self.0.next().await.is_none() {
            std::future::pending().await
        }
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
