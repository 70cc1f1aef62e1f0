//! The pieces of work into which a transaction is divided, and their results.

use std::sync::Arc;

use client::Result;
use client::core::{Instant, Settings};
use client::region::Transport;
use client::txn::commit::{Commit, CommitOutcome};
use client::txn::execution::Outcome;
use client::txn::heart_beat::HeartBeat;
use client::txn::{Acquire, Execution, acquire};

use crate::library::Driver;

#[derive(Debug)]
pub enum Work {
    FetchTimestamp,
    Sleep(Instant),
    /// Reads, or runs commands.
    Execution(Box<Execution>),
    Acquire(Box<Acquire>),
    Commit(Box<Commit>),
    Beat(Box<HeartBeat>),
}

#[derive(Debug)]
pub enum WorkOutput {
    Asked(Result<u64>),
    Rested,
    Executed(Outcome),
    Acquired(Box<acquire::AcquireOutcome>),
    Committed(CommitOutcome),
    Beaten(Result<()>),
}

impl Work {
    pub async fn run(self, driver: Arc<Driver>, settings: Settings) -> WorkOutput {
        let deadline = driver.deadline(&settings);
        match self {
            Work::FetchTimestamp => {
                WorkOutput::Asked(driver.transport.timestamp(settings.budget).await)
            }
            Work::Sleep(until) => {
                driver.transport.sleep_until(until).await;
                WorkOutput::Rested
            }
            Work::Execution(execution) => {
                WorkOutput::Executed(driver.drive(*execution, &settings, deadline).await)
            }
            Work::Acquire(acquire) => {
                WorkOutput::Acquired(Box::new(driver.drive(*acquire, &settings, deadline).await))
            }
            Work::Commit(commit) => {
                WorkOutput::Committed(driver.drive(*commit, &settings, deadline).await)
            }
            Work::Beat(beat) => WorkOutput::Beaten(driver.drive(*beat, &settings, deadline).await),
        }
    }
}
