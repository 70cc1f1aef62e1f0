//! Extends the time to live of a transaction's primary lock, and with it of the transaction. The
//! age of the transaction is computed from the scheduler's timestamps.

use bytes::Bytes;
use proto::kvrpcpb::TxnHeartBeatRequest;

use super::execution::Execution;
use super::machine::{Machine, Next, Task, TaskId, TaskOutput};
use crate::core::state::{Core, Settings};
use crate::core::time::Instant;
use crate::core::txn_command::Command;
use crate::error::Result;
use crate::timestamp::physical_ms;

/// State machine that sends one heartbeat.
#[derive(Debug)]
pub struct HeartBeat {
    primary: Bytes,
    start_ts: u64,
    ttl_ms: u64,
    settings: Settings,
    deadline: Instant,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Timestamp(Option<TaskId>),
    Send(Box<Execution>),
    Done(Result<()>),
}

impl HeartBeat {
    /// Extends the lock of `primary` so that it lives for `ttl_ms` from now on.
    pub fn new(
        primary: Bytes,
        start_ts: u64,
        ttl_ms: u64,
        settings: &Settings,
        deadline: Instant,
    ) -> HeartBeat {
        let stage = Stage::Timestamp(None);
        HeartBeat { primary, start_ts, ttl_ms, settings: *settings, deadline, stage }
    }
}

impl Machine for HeartBeat {
    /// `RolledBack` if the primary lock does not exist any more.
    type Output = Result<()>;

    fn next(&mut self, core: &mut Core, now: Instant) -> Next {
        match &mut self.stage {
            Stage::Timestamp(Some(_)) => Next::Idle(None),
            Stage::Timestamp(asked) => {
                let id = core.task_id();
                *asked = Some(id);
                Next::Start(id, Task::Timestamp)
            }
            Stage::Send(execution) => execution.next(core, now),
            Stage::Done(_) => Next::Done,
        }
    }

    fn on_task(&mut self, core: &mut Core, now: Instant, id: TaskId, result: Result<TaskOutput>) {
        match &mut self.stage {
            Stage::Timestamp(_) => match result {
                Ok(TaskOutput::Timestamp(timestamp)) => {
                    let age_ms = physical_ms(timestamp).saturating_sub(physical_ms(self.start_ts));
                    let command = Command::TxnHeartBeat(TxnHeartBeatRequest {
                        primary_lock: self.primary.clone(),
                        start_version: self.start_ts,
                        advise_lock_ttl: age_ms.saturating_add(self.ttl_ms),
                        ..TxnHeartBeatRequest::default()
                    });
                    let execution = Execution::new([command], 0, &self.settings, self.deadline);
                    self.stage = Stage::Send(Box::new(execution));
                }
                Ok(other) => panic!("{other:?} is no timestamp"),
                Err(error) => self.stage = Stage::Done(Err(error)),
            },
            Stage::Send(execution) => execution.on_task(core, now, id, result),
            Stage::Done(_) => {}
        }
    }

    fn finish(self) -> Result<()> {
        match self.stage {
            Stage::Send(execution) => execution.finish().result.map(drop),
            Stage::Done(result) => result,
            Stage::Timestamp(_) => panic!("finish was called before Done"),
        }
    }
}
