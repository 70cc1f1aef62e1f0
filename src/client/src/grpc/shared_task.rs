//! A task for whose result any number of callers may wait.

use futures::future::{BoxFuture, FutureExt, Shared};

/// The reason to give for a task whose runtime has ended.
pub const STOPPING: &str = "the process is stopping";

/// The result of a task. [`Shared::peek`] shows it once the task has ended.
pub type SharedTask<T> = Shared<BoxFuture<'static, T>>;

/// Starts `work`, which goes on if its callers stop waiting. Only the current runtime polls it,
/// because its timers end with that runtime. The result is then `if_stopped`.
pub fn spawn_shared<T: Clone + Send + Sync + 'static>(
    work: impl Future<Output = T> + Send + 'static,
    if_stopped: T,
) -> SharedTask<T> {
    let result = tokio::spawn(work).map(|result| result.unwrap_or(if_stopped)).boxed().shared();
    tokio::spawn(result.clone());
    result
}
