//! The work that no request asks for. Every gateway does all of it, and none is elected: a step
//! that another has taken already changes nothing.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, join4, join5};
use slog::{Logger, info, warn};
use tokio::sync::Notify;

use super::error::{Error, Result};
use super::gateway::Gateway;
use super::log::apply::Applier;
use super::log::tail::Tail;
use super::log::trim::Trimmer;
use super::state::keys;
use super::store::PAGE_PAIRS_FIRST;
use super::write::request::{Request, is_compaction_due};

/// The interval at which the end of the log is read, and the lease clock advanced.
const TICK: Duration = Duration::from_millis(400);
/// Expired leases that wait in the queue of writes at one time.
const EXPIRIES_MAX: usize = 64;

/// Never ends. History is compacted when it has the age `history`, unless that is zero.
pub async fn upkeep(gateway: Gateway, history: Duration, log: Logger) {
    let (tail, ticked) = (&gateway.tail, Notify::new());
    let following = async {
        let mut status = Status::new("reading the log", &log);
        loop {
            tail.store.sleep(TICK).await;
            status.report(tail.sync().await.map(drop));
        }
    };
    let applying = async {
        let mut status = Status::new("applying the log", &log);
        let mut applier = Applier::new(Arc::clone(tail));
        loop {
            if !status.report(applier.step().await) {
                tail.store.sleep(TICK).await;
            }
        }
    };
    let trimming = async {
        let mut status = Status::new("trimming the log", &log);
        let mut trimmer = Trimmer::new(Arc::clone(tail));
        loop {
            status.report(trimmer.step().await);
            status.report(compact_by_age(&gateway, history).await);
        }
    };
    let ticking = async {
        let mut status = Status::new("advancing the lease clock", &log);
        loop {
            let sequence = tail.head().sequence;
            tail.store.sleep(TICK).await;
            let head = tail.head();
            if head.leases > 0 && head.sequence == sequence && !head.is_importing() {
                status.report(gateway.write(Request::Tick { sequence }).await.map(drop));
            }
            ticked.notify_one();
        }
    };
    let expiring = async {
        let mut status = Status::new("expiring leases", &log);
        let mut checked = Checked::default();
        loop {
            ticked.notified().await;
            if let Err(error) = expire(&gateway, &mut checked).await {
                status.report(tail.recover(error).await);
            } else {
                status.report(Ok(()));
            }
        }
    };
    let of_log =
        join5(following, ticking, Box::pin(applying), Box::pin(trimming), Box::pin(expiring));
    let probing = tail.space.probe(&tail.store, &log);
    let _: (_, (), (), ()) =
        join4(of_log, probing, Box::pin(store_positions(tail, &log)), log_refusals(tail, &log))
            .await;
}

/// Stores the position whenever the record of breaks has changed. A gateway that starts then knows
/// that those breaks were of other keys, also after the scheduler has merged them into wider ones.
async fn store_positions(tail: &Tail, log: &Logger) {
    let mut status = Status::new("storing the position in history", log);
    let mut stored_revision = 0;
    loop {
        tail.store.sleep(TICK).await;
        let storing = async {
            let revision = tail.store.record_revision().await?;
            if revision != stored_revision && tail.head().sequence > 0 {
                let txn = tail.begin().await?;
                let row = tail.store.position_row(txn.timestamp());
                tail.space.commit_upkeep(&*txn, vec![row]).await?;
                stored_revision = revision;
            }
            Ok::<(), Error>(())
        };
        let outcome = storing.await;
        if !outcome.as_ref().is_err_and(Error::is_conflict) {
            status.report(outcome);
        }
    }
}

/// Logs when the gateway stops serving, and when it serves again.
async fn log_refusals(tail: &Tail, log: &Logger) {
    let mut refusals = tail.refusal.subscribe();
    while let Ok(Some(reason)) = refusals.wait_for(Option::is_some).await.map(|own| own.clone()) {
        warn!(log, "the gateway refuses requests"; "reason" => %reason);
        drop(refusals.wait_for(Option::is_none).await);
        let head = tail.head();
        info!(log, "the gateway serves again";
            "revision" => head.revision, "keys" => head.keys, "leases" => head.leases);
    }
}

async fn compact_by_age(gateway: &Gateway, age: Duration) -> Result {
    let (synced, age_ms) = (gateway.tail.sync().await?, age.as_millis() as u64);
    if age_ms > 0 && is_compaction_due(&synced.view.head, synced.timestamp, age_ms) {
        gateway.write(Request::CompactByAge { age_ms }).await?;
    }
    Ok(())
}

/// No lease has a deadline before this time. Beginning there saves a scan of many deleted rows.
#[derive(Default)]
struct Checked {
    /// Identifies the views for which that holds, because a repair restarts the lease clock.
    loaded: u64,
    clock_ms: u64,
}

/// Revokes expired leases. One whose keys cannot be read does not keep the others.
async fn expire(gateway: &Gateway, checked: &mut Checked) -> Result {
    let head = gateway.tail.head();
    if head.leases == 0 || head.is_importing() {
        return Ok(());
    }
    let view = gateway.tail.view();
    let clock_ms = view.head.clock_ms;
    let loaded = view.loaded;
    let from_ms = if checked.loaded == loaded { checked.clock_ms } else { 0 };
    let due = (keys::deadline(from_ms, 0), keys::deadline(clock_ms + 1, 0));
    let mut cursor = view.scan(due, PAGE_PAIRS_FIRST);
    drop(view);
    let mut failure = None;
    loop {
        let mut expiries = Vec::new();
        while expiries.len() < EXPIRIES_MAX
            && let Some((key, _)) = cursor.next().await?
        {
            expiries.push(gateway.write(Request::Expire { id: keys::number(&key, 1)? }));
        }
        if expiries.is_empty() {
            return failure.map_or(Ok(()), Err).map(|()| *checked = Checked { loaded, clock_ms });
        }
        failure = join_all(expiries).await.into_iter().find_map(Result::err).or(failure);
    }
}

/// Logs when some work begins to fail, and when it succeeds again.
pub(crate) struct Status<'a> {
    work: &'static str,
    log: &'a Logger,
    is_failing: bool,
}

impl Status<'_> {
    pub(crate) fn new<'a>(work: &'static str, log: &'a Logger) -> Status<'a> {
        Status { work, log, is_failing: false }
    }

    /// Returns whether the work has succeeded.
    pub(crate) fn report(&mut self, outcome: Result) -> bool {
        // A break stops all work, and is logged once.
        if outcome.as_ref().is_err_and(Error::is_break) {
            return false;
        }
        let error = outcome.err().filter(|error| *error != Error::Importing);
        match (&error, self.is_failing) {
            (Some(error), false) => warn!(self.log, "{} fails", self.work; "reason" => %error),
            (None, true) => info!(self.log, "{} works again", self.work),
            _ => {}
        }
        self.is_failing = error.is_some();
        !self.is_failing
    }
}
