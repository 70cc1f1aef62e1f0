//! `ChangedRanges`: names the ranges that a reader of changes has to read, and attests to the other
//! ones that this store leads. [`raftstore::summary`] decides the answer. It reads no region, and
//! so wakes none. To attest is to read, so the leases are confirmed first.
//!
//! Tests: `tests/cluster/changed_ranges.rs`.

use std::time::Duration;

use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use raftstore::{PingNumber, RegionError, Reply};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use txn::TimeStamp;
use txn::read::memory_locks_for_attesting;

use super::handlers::KvHandlers;
use super::sink::ResponseSink;
use super::watched_ranges::{DataKind, encoded_range};
use crate::limits::{InvalidRequest, check_bounds};

/// A check of locks is followed by a pause that is this many times as long.
const CHECK_PAUSE_FACTOR: u32 = 7;

impl KvHandlers {
    pub(crate) fn changed_ranges(
        &self,
        request: ChangedRangesRequest,
        sink: ResponseSink<ChangedRangesResponse>,
    ) {
        if let Err(invalid) = self.check_changed_ranges(&request) {
            return sink.send(self.reject(invalid));
        }
        // The release of a hold attests to nothing, and writes wait for it.
        let is_release = request.raw && request.release_for != 0;
        if is_release || !self.backend.awaits_pings() {
            return self.name_ranges(request, None, sink);
        }
        let handlers = self.clone();
        let reply = Reply::new(move |last_ping: Result<PingNumber, RegionError>| match last_ping {
            Ok(ping) => sink.defer(move |sink| handlers.name_ranges(request, Some(ping), sink)),
            Err(error) => sink.send(handlers.region_error(error)),
        });
        self.backend.confirm_leases(reply);
    }

    fn name_ranges(
        &self,
        request: ChangedRangesRequest,
        last_ping: Option<PingNumber>,
        sink: ResponseSink<ChangedRangesResponse>,
    ) {
        if request.raw {
            return self.name_raw_writes(&request, last_ping, sink);
        }
        let up_to = ("up_to", TimeStamp::new(request.up_to));
        let refusal = |refusal: txn::wire::InvalidRequest| ChangedRangesResponse {
            error: refusal.to_string(),
            ..ChangedRangesResponse::default()
        };
        self.check_timestamp(up_to, sink, refusal, move |handlers, sink| match request.after {
            u64::MAX => handlers.name_locks(request, last_ping, sink),
            _ => handlers.name_commits(&request, last_ping, sink),
        });
    }

    fn check_changed_ranges(&self, request: &ChangedRangesRequest) -> Result<(), InvalidRequest> {
        self.check_cluster(request.context.as_ref())?;
        check_bounds(&request.start_key, &request.end_key)?;
        if request.up_to == u64::MAX {
            return Err(InvalidRequest::Unsupported { what: "up_to that is no timestamp" });
        }
        Ok(())
    }

    /// Answers a backup, which may ask for a hold and a snapshot, or release its hold.
    fn name_raw_writes(
        &self,
        request: &ChangedRangesRequest,
        last_ping: Option<PingNumber>,
        sink: ResponseSink<ChangedRangesResponse>,
    ) {
        let ChangedRangesRequest { start_key, end_key, hold_for, release_for, .. } = request;
        if *release_for != 0 {
            self.raw_holds.release(*release_for);
            // Every store gets this request. So one that becomes a leader has the notes too.
            self.change_notes().follow_range(start_key, end_key);
            return sink.send(ChangedRangesResponse::default());
        }
        if *hold_for != 0 {
            let (start, end) = self.backend.change_index().widen_to_regions(start_key, end_key);
            self.raw_holds.hold(*hold_for, client::KeyRange { start, end });
        }
        let mut answer = self.backend.changed_ranges(request, &[], last_ping);
        if *hold_for != 0 {
            answer.snapshot = self.backend.keep_snapshot(*hold_for);
        }
        sink.send(answer);
    }

    /// Answers a watch, which must not wait. So it gets the locks as they were last checked.
    fn name_commits(
        &self,
        request: &ChangedRangesRequest,
        last_ping: Option<PingNumber>,
        sink: ResponseSink<ChangedRangesResponse>,
    ) {
        let keys = encoded_range(&request.start_key, &request.end_key);
        // Without the memory, the regions of the range are scanned when they are first written.
        let memory = self.memory_for(sink.origin());
        self.txn_runner.watched_ranges().subscribe(keys, DataKind::Attested, memory);
        sink.send(self.attest(request, last_ping));
        if self.backend.change_index().has_locks_to_check()
            && let Ok(turn) = self.lock_check_turn.clone().try_lock_owned()
        {
            let handlers = self.clone();
            tokio::spawn(async move { handlers.check_locks(turn).await });
        }
    }

    /// Answers a search for old locks, which would otherwise visit every region that has had one.
    fn name_locks(
        &self,
        request: ChangedRangesRequest,
        last_ping: Option<PingNumber>,
        sink: ResponseSink<ChangedRangesResponse>,
    ) {
        let handlers = self.clone();
        tokio::spawn(async move {
            handlers.check_locks(handlers.lock_check_turn.clone().lock_owned().await).await;
            sink.send(handlers.attest(&request, last_ping));
        });
    }

    fn attest(
        &self,
        request: &ChangedRangesRequest,
        last_ping: Option<PingNumber>,
    ) -> ChangedRangesResponse {
        let keys = encoded_range(&request.start_key, &request.end_key);
        let concurrency = self.txn_runner.concurrency();
        let memory_locks = memory_locks_for_attesting(concurrency, &keys, request.up_to.into());
        self.backend.changed_ranges(request, &memory_locks, last_ping)
    }

    /// Returns after the check, and keeps the turn for the pause.
    async fn check_locks(&self, turn: OwnedMutexGuard<()>) {
        let backend = self.backend.clone();
        let began = Instant::now();
        // This fails only if the store is stopping.
        let _ = tokio::task::spawn_blocking(move || backend.check_locks()).await;
        let pause = began.elapsed() * CHECK_PAUSE_FACTOR;
        // Timers have no finer resolution.
        if pause >= Duration::from_millis(1) {
            tokio::spawn(async move {
                tokio::time::sleep(pause).await;
                drop(turn);
            });
        }
    }
}
