//! The work that no request asks for. A forwarding gateway leaves trimming and expiring to the
//! writer, but no invariant depends on that: a step that another gateway has taken already changes
//! nothing.
//!
//! On an idle log, none of this writes or asks for a timestamp more often than in minutes.

use std::sync::Arc;
use std::time::Duration;

use slog::{Logger, info, warn};

use super::error::{Error, Result};
use super::gateway::Gateway;
use super::kv::request::{Request, is_compaction_due};
use super::lease::expiry::Expirer;
use super::log::apply::Applier;
use super::log::fill_index::fill_step;
use super::log::tail::Tail;
use super::log::trim::Trimmer;
use super::routing::takeover::take_over_when_nearer;
use super::tasks::Tasks;

/// The interval at which the end of the log is read, and leases are checked.
const TICK: Duration = Duration::from_millis(400);
const SPACE_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a gateway's background work, and never ends. History is compacted when it has the age
/// `history`, unless that is zero.
pub async fn upkeep(gateway: Gateway, history: Duration, log: Logger) {
    let tail = &gateway.tail;
    let mut tasks = Tasks::default();
    tasks.start(follow_log(tail, &log));
    tasks.start(apply_log(tail, &log));
    tasks.start(fill_index(tail, &log));
    tasks.start(trim_log(&gateway, history, &log));
    tasks.start(expire_leases(&gateway, &log));
    tasks.start(finish_deletions(&gateway, &log));
    tasks.start(take_over_when_nearer(&gateway));
    tasks.start(probe_space(tail, &log));
    tasks.start(store_positions(tail, &log));
    tasks.start(log_refusals(tail, &log));
    tasks.start(log_broken_links(tail, &log));
    tasks.run_until(std::future::pending()).await
}

async fn follow_log(tail: &Tail, log: &Logger) {
    let mut status = Status::new("reading the log", log);
    loop {
        tail.store.sleep(TICK).await;
        status.report(tail.sync().await);
    }
}

async fn apply_log(tail: &Arc<Tail>, log: &Logger) {
    let mut status = Status::new("applying the log", log);
    let mut applier = Applier::new(Arc::clone(tail));
    loop {
        if !status.report(applier.step().await) {
            tail.store.sleep(TICK).await;
        }
    }
}

async fn fill_index(tail: &Tail, log: &Logger) {
    let mut status = Status::new("loading the index of keys", log);
    loop {
        if !status.report(fill_step(tail).await) {
            tail.store.sleep(TICK).await;
        }
    }
}

async fn trim_log(gateway: &Gateway, history: Duration, log: &Logger) {
    let mut status = Status::new("trimming the log", log);
    let mut trimmer = Trimmer::new(Arc::clone(&gateway.tail));
    loop {
        status.report(trimmer.step().await);
        status.report(compact_by_age(gateway, history).await);
    }
}

async fn expire_leases(gateway: &Gateway, log: &Logger) {
    let tail = &gateway.tail;
    let mut status = Status::new("expiring leases", log);
    let mut expirer = Expirer::default();
    loop {
        tail.store.sleep(TICK).await;
        if !tail.is_following() {
            status.report(match expirer.round(gateway).await {
                Err(error) => tail.recover(error).await,
                done => done,
            });
        }
    }
}

async fn finish_deletions(gateway: &Gateway, log: &Logger) {
    let tail = &gateway.tail;
    let mut status = Status::new("continuing a large deletion", log);
    loop {
        if tail.head().is_deleting && !tail.is_following() {
            let step = gateway.write(Request::ContinueDeletion).await.map(drop);
            if status.report(step) {
                // Writes of keys wait for the deletion, so the next step follows at once.
                continue;
            }
        }
        tail.store.sleep(TICK).await;
    }
}

/// Keeps the alarm NOSPACE up to date, and logs when it changes.
async fn probe_space(tail: &Tail, log: &Logger) {
    let mut had_space = true;
    loop {
        let timestamp = tail.view.borrow().base.txn.timestamp();
        // The reads of the log report a cluster that does not answer.
        if let Ok(has_space) = tail.store.has_space(timestamp).await {
            tail.space.note_probe(has_space);
            match (had_space, has_space) {
                (true, false) => warn!(log, "the stores have no space: puts are refused"),
                (false, true) => info!(log, "the stores have space again"),
                _ => {}
            }
            had_space = has_space;
        }
        tail.store.sleep(SPACE_PROBE_INTERVAL).await;
    }
}

/// Regularly compacts all but the newest revisions. Never ends.
pub async fn keep_revisions(gateway: Gateway, revisions: i64, log: Logger) {
    /// This is etcd's interval.
    const INTERVAL: Duration = Duration::from_secs(300);
    let mut status = Status::new("compacting by the number of revisions", &log);
    loop {
        gateway.tail.store.sleep(INTERVAL).await;
        let head = gateway.tail.head();
        let revision = head.revision - revisions;
        if revision > head.compacted.max(0) && !gateway.is_following() {
            match gateway.write(Request::Compact { revision }).await {
                Err(Error::Compacted) => {}
                outcome => _ = status.report(outcome.map(drop)),
            }
        }
    }
}

/// Stores the position whenever the record of breaks has changed. A gateway that starts then knows
/// that those breaks were of other keys, even after the scheduler has merged them into wider ones.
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
    loop {
        let reason = tail.refusal.wait_for(Option::clone).await;
        warn!(log, "the gateway refuses requests"; "reason" => %reason);
        let lost_before = tail.counters.lost_values.get();
        tail.refusal.wait_until(Option::is_none).await;
        let lost = tail.counters.lost_values.get() - lost_before;
        if lost > 0 {
            warn!(log, "large values were lost with the log, so keys have older ones or are gone";
                "keys" => lost);
        }
        let head = tail.head();
        info!(log, "the gateway serves again";
            "revision" => head.revision, "keys" => head.keys, "leases" => head.leases);
    }
}

/// Logs each writer that goes on writing out of reach. It is no fault if one has only stopped.
async fn log_broken_links(tail: &Tail, log: &Logger) {
    loop {
        tail.store.sleep(TICK).await;
        for (address, reason) in tail.links.take_lasting_failures() {
            warn!(log, "another gateway writes and cannot be reached, which slows all writes; \
                        check its advertise_addr, and the rights of this gateway there";
                "address" => address, "reason" => reason);
        }
    }
}

async fn compact_by_age(gateway: &Gateway, age: Duration) -> Result {
    let age_ms = age.as_millis() as u64;
    let now = gateway.tail.store.expected_timestamp();
    if age_ms > 0 && is_compaction_due(&gateway.tail.head(), now, age_ms) {
        gateway.write(Request::CompactByAge { age_ms }).await?;
    }
    Ok(())
}

/// Logs when some work begins to fail, and when it succeeds again.
struct Status<'a> {
    work: &'static str,
    log: &'a Logger,
    is_failing: bool,
}

impl Status<'_> {
    fn new<'a>(work: &'static str, log: &'a Logger) -> Status<'a> {
        Status { work, log, is_failing: false }
    }

    /// Returns whether the work has succeeded.
    fn report(&mut self, outcome: Result) -> bool {
        // A break stops all work, and is logged once.
        if outcome.as_ref().is_err_and(Error::is_break) {
            return false;
        }
        let error =
            outcome.err().filter(|error| !matches!(error, Error::Importing | Error::NotWriter));
        match (&error, self.is_failing) {
            (Some(error), false) => warn!(self.log, "{} fails", self.work; "reason" => %error),
            (None, true) => info!(self.log, "{} works again", self.work),
            _ => {}
        }
        self.is_failing = error.is_some();
        !self.is_failing
    }
}
