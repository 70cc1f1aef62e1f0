//! The garbage collection command. Only the store's own GC worker runs it; no request does.

use std::time::Duration;

use raftstore::{RegionError, RequestHeader};
use tokio::sync::oneshot;
use txn::command::{Command, Gc, Reply};
use txn::executor::CommandResult;

use super::{RunOn, Target, TxnRunner};

impl TxnRunner {
    /// Processes and proposes the removal of old versions that were found in a region. The receiver
    /// tells when it is applied, or why it has to be done later.
    pub(crate) async fn start_collection(
        &self,
        header: RequestHeader,
        gc: Gc,
    ) -> oneshot::Receiver<Result<(), String>> {
        let (sender, receiver) = oneshot::channel();
        let on_result = move |answer: CommandResult<RegionError>| {
            // Fails only if the store is stopping.
            let _ = sender.send(match answer {
                CommandResult::Reply(Reply::Gc) => Ok(()),
                CommandResult::Reply(other) => Err(format!("{other:?}")),
                CommandResult::Corrupt(error) => Err(format!("{error:?}")),
                CommandResult::StoreError(error) | CommandResult::WriteFailed(error) => {
                    Err(error.to_string())
                }
                CommandResult::Unavailable(refusal) => Err(refusal.to_string()),
            });
        };
        let runner = self.clone();
        // A command reads on the thread that submits it, and the caller runs on a network thread.
        let run_on = RunOn::CurrentThread(Duration::MAX);
        let target = Target::internal(header);
        let submit =
            move || runner.submit_on(run_on, target, Command::Gc(gc), 0, Box::new(on_result));
        // A failure drops the sender.
        let _ = tokio::task::spawn_blocking(submit).await;
        receiver
    }
}
