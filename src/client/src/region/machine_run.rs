//! Runs the state machine of a transaction: starts its tasks, in parallel, and passes their results
//! back.

use std::pin::Pin;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use crate::client::Client;
use crate::core::{Instant, Settings};
use crate::error::Result;
use crate::txn::{Machine, Next, Task, TaskId, TaskOutput};

/// Most concurrent tasks of one machine.
const CONCURRENT_TASKS_MAX: usize = 32;

type RunningTask = Pin<Box<dyn Future<Output = (TaskId, Result<TaskOutput>)> + Send>>;

/// Tasks whose results are outstanding.
pub(crate) type RunningTasks = FuturesUnordered<RunningTask>;

/// Runs after a timestamp has arrived. If it fails, the machine gets its error instead.
pub(crate) trait TimestampCheck: Send + Sync {
    fn after_timestamp(&self) -> BoxFuture<'_, Result<()>>;
}

/// A state machine and its running tasks.
pub(crate) struct MachineRun<M> {
    driver: Client,
    settings: Settings,
    /// `None`: each task has a whole budget.
    deadline: Option<Instant>,
    machine: M,
    running: RunningTasks,
    timestamp_check: Option<Arc<dyn TimestampCheck>>,
}

impl Client {
    /// Runs a state machine of a transaction to its end, with its tasks in parallel.
    pub async fn drive<M: Machine>(
        &self,
        machine: M,
        settings: &Settings,
        deadline: Instant,
    ) -> M::Output {
        let mut run = MachineRun::new(self, machine, settings, deadline);
        run.until_done().await;
        run.into_parts().0.finish()
    }
}

impl<M: Machine> MachineRun<M> {
    /// Starts nothing yet; see [`MachineRun::until_done`].
    pub(crate) fn new(
        driver: &Client,
        machine: M,
        settings: &Settings,
        deadline: impl Into<Option<Instant>>,
    ) -> MachineRun<M> {
        let driver = driver.clone();
        let running = FuturesUnordered::new();
        let deadline = deadline.into();
        MachineRun {
            driver,
            settings: *settings,
            deadline,
            machine,
            running,
            timestamp_check: None,
        }
    }

    pub(crate) fn with_timestamp_check(self, check: Option<Arc<dyn TimestampCheck>>) -> Self {
        MachineRun { timestamp_check: check, ..self }
    }

    /// Runs the machine until it is done. Dropping the future loses nothing: the tasks stay in
    /// `self`.
    pub(crate) async fn until_done(&mut self) {
        loop {
            let mut wake = None;
            if self.running.len() < CONCURRENT_TASKS_MAX {
                let MachineRun { driver, machine, .. } = self;
                match driver.with_core(|core| machine.next(core, driver.now())) {
                    Next::Start(id, task) => {
                        self.start(id, task);
                        continue;
                    }
                    Next::Idle(until) => wake = until,
                    Next::Done => return,
                }
            }
            let MachineRun { driver, machine, running, .. } = self;
            assert!(
                wake.is_some() || !running.is_empty(),
                "the machine is idle but waits for nothing"
            );
            let sleep = driver.transport().sleep_until(wake.unwrap_or_default());
            tokio::select! {
                biased;
                Some((id, result)) = running.next() => {
                    driver.with_core(|core| machine.on_task(core, driver.now(), id, result));
                }
                () = sleep, if wake.is_some() => {}
            }
        }
    }

    fn start(&self, id: TaskId, task: Task) {
        let MachineRun { driver, settings, deadline, .. } = self;
        let deadline = deadline.unwrap_or_else(|| driver.deadline());
        let driver = driver.clone();
        let settings = *settings;
        let check = self.timestamp_check.as_ref().filter(|_| task == Task::Timestamp).cloned();
        self.running.push(Box::pin(async move {
            let mut output = driver.task(task, &settings, deadline).await;
            if let (Ok(_), Some(check)) = (&output, check) {
                output = check.after_timestamp().await.and(output);
            }
            (id, output)
        }));
    }

    /// The machine, and the tasks that are still running.
    pub(crate) fn into_parts(self) -> (M, RunningTasks) {
        (self.machine, self.running)
    }
}
