//! The timestamps of a request. The scheduler allocates all of them, so the server compares the
//! greatest with the scheduler's clock before anything else happens ([`check_timestamp`]): one read
//! from the future would raise the timestamps of all later commits, which nobody could read.

use super::{InvalidRequest, ParsedRequest};
use crate::command::{Command, ResolveLock};
use crate::read::Read;
use crate::time_stamp::TimeStamp;

/// A timestamp with the name of its field.
type Field = (&'static str, TimeStamp);

/// What a store knows of the scheduler's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchedulerTime {
    /// An estimate of the scheduler's clock, which may be behind.
    EstimatedMs(u64),
    /// The scheduler has allocated this timestamp since the request arrived.
    Allocated(TimeStamp),
}

/// What to do with a request, given its greatest timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimestampCheck {
    Serve,
    /// The estimate may be behind: allocate a timestamp and check again.
    AskScheduler,
    /// The scheduler has not allocated the timestamp.
    Refuse(InvalidRequest),
}

/// Decides whether a request with this greatest timestamp is served. Only a timestamp allocated
/// since the request arrived can refuse it, so no valid timestamp is refused.
pub fn check_timestamp((field, ts): Field, time: SchedulerTime) -> TimestampCheck {
    match time {
        SchedulerTime::EstimatedMs(now_ms) if ts.physical_ms() > now_ms => {
            TimestampCheck::AskScheduler
        }
        SchedulerTime::Allocated(newest) if ts.physical_ms() > newest.physical_ms() => {
            let ahead_ms = ts.physical_ms() - newest.physical_ms();
            let why = format_args!(
                "{field} {ts} is {ahead_ms} ms ahead of the scheduler, whose latest timestamp is \
                 {newest}"
            );
            TimestampCheck::Refuse(InvalidRequest::new("timestamp", why.to_string()))
        }
        SchedulerTime::EstimatedMs(_) | SchedulerTime::Allocated(_) => TimestampCheck::Serve,
    }
}

impl ParsedRequest {
    /// The greatest timestamp of the request with the name of its field. Zero if there is none.
    ///
    /// [`TimeStamp::MAX`] is left out: where it is accepted, it means "the newest version", "every
    /// lock has expired" or "all locks". So are upper bounds (`max_commit_ts`), which clients set
    /// in the future on purpose.
    pub fn latest_timestamp(&self) -> (&'static str, TimeStamp) {
        match self {
            Self::Read(read) => read.latest_timestamp(),
            Self::Command(command) => latest_of_command(command),
        }
    }
}

impl Read {
    /// Returns the timestamp of the read; see [`ParsedRequest::latest_timestamp`].
    pub fn latest_timestamp(&self) -> (&'static str, TimeStamp) {
        match self {
            Self::ScanLock(read) => latest([("max_version", read.max_ts)]),
            Self::Changes(read) => latest([("up_to", read.up_to)]),
            _ => latest([("version", self.ts())]),
        }
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn latest_of_command(command: &Command) -> Field {
    let start_ts = ("start_version", command.start_ts());
    match command {
        Command::Prewrite(c) => latest([
            start_ts,
            ("for_update_ts", c.for_update_ts),
            ("min_commit_ts", c.min_commit_ts),
        ]),
        Command::PessimisticLock(c) => latest([
            start_ts,
            ("for_update_ts", c.for_update_ts),
            ("min_commit_ts", c.min_commit_ts),
        ]),
        Command::Commit(c) => latest([start_ts, ("commit_version", c.commit_ts)]),
        Command::PessimisticRollback(c) => latest([start_ts, ("for_update_ts", c.for_update_ts)]),
        Command::Cleanup(c) => latest([start_ts, ("current_ts", c.current_ts)]),
        Command::CheckTxnStatus(c) => latest([
            ("lock_ts", c.start_ts),
            ("caller_start_ts", c.caller_start_ts),
            ("current_ts", c.current_ts),
        ]),
        Command::ResolveLock(ResolveLock { txn_status, .. }) => {
            let starts = txn_status.keys().map(|ts| ("start_version", *ts));
            latest(starts.chain(txn_status.values().map(|ts| ("commit_version", *ts))))
        }
        Command::BatchRollback(_)
        | Command::TxnHeartBeat(_)
        | Command::CheckSecondaryLocks(_)
        | Command::DeleteRange(_)
        | Command::Gc(_) => latest([start_ts]),
    }
}

fn latest(fields: impl IntoIterator<Item = Field>) -> Field {
    let allocated = fields.into_iter().filter(|(_, ts)| !ts.is_max());
    allocated.max_by_key(|(_, ts)| *ts).unwrap_or(("version", TimeStamp::ZERO))
}
