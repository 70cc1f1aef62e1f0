//! Region heartbeats to the scheduler, and the instructions that come back on the same stream.
//!
//! All heartbeats use one long-lived stream. While it is broken, only the latest heartbeat of each
//! region is kept; those of regions still led here are sent again on the next stream, so that a
//! restarted scheduler learns every leader at once. Heartbeats carry the term: the scheduler
//! rejects stale ones, which are then not sent again.
//!
//! Heartbeats get no response, so the stream cannot tell that its scheduler is silent. It moves
//! when any call of the store finds a new leader. An election in a region prompts a check at once,
//! because the same machine may have led the scheduler.
//!
//! Each instruction names the epoch it was decided for; the store rejects it for any other. A
//! rejection is only logged: the next heartbeat shows the scheduler the region's state, and it
//! decides again.

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::scheduler::Connection;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use proto::channel::Channel;
use proto::internalpb::placement_client::PlacementClient;
use proto::internalpb::{Machine, RegionReport};
use proto::metapb;
use proto::pdpb::{ErrorType, RegionHeartbeatRequest, RegionHeartbeatResponse, RequestHeader};
use raftstore::msg::{Flow, RegionHeartbeat, RegionQuery, SplitRequest};
use raftstore::worker::{Router, SchedulerSender};
use raftstore::{Instruction, RegionError, RegionFilter, Reply, StoreMsg};
use tokio::sync::Notify;
use tonic::{Status, Streaming};
use transport::{Mailbox, MailboxLimits};

use super::scheduler_requests::{SchedulerRequest, SchedulerRequests};
use crate::diagnostics::{led_regions, store_status};
use crate::scheduler_client::SchedulerClient;
use crate::wall_clock::unix_seconds;

/// Pause between attempts to open the stream.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Further pause after a scheduler of another cluster: every attempt sends all heartbeats.
const FOREIGN_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of queued heartbeats.
const QUEUED_MAX: usize = 64 * 1024;

/// Receives heartbeats and requests from the store loop, without blocking it, and sends them to the
/// scheduler.
pub(crate) struct RegionHeartbeats {
    queue: Arc<Mailbox<RegionReport>>,
    latest: Mutex<BTreeMap<u64, RegionHeartbeatRequest>>,
    /// Reads and writes of all regions since the last `take_flow`.
    flow: Mutex<Flow>,
    requests: SchedulerRequests,
    /// A heartbeat was rejected by a scheduler that does not know this store.
    was_unknown: AtomicBool,
    /// A peer of this store has become a leader.
    elected: Notify,
}

impl RegionHeartbeats {
    pub(crate) fn new() -> RegionHeartbeats {
        let limits = MailboxLimits {
            items_max: QUEUED_MAX,
            bytes_max: usize::MAX,
            batch_bytes_max: usize::MAX,
        };
        RegionHeartbeats {
            queue: Arc::new(Mailbox::new(limits)),
            latest: Mutex::default(),
            flow: Mutex::default(),
            requests: SchedulerRequests::new(),
            was_unknown: AtomicBool::new(false),
            elected: Notify::new(),
        }
    }

    /// Returns the reads and writes since the last call.
    pub(crate) fn take_flow(&self) -> Flow {
        std::mem::take(&mut *self.flow.lock())
    }

    /// Sends a report about this store's machine along with those of the regions.
    pub(crate) fn report_machine(&self, machine: Machine) {
        let report = RegionReport { machine: Some(machine), ..RegionReport::default() };
        self.queue.push_all(iter::once((report, 0)));
    }

    /// Has all regions report again if the scheduler did not know this store. Idle regions
    /// report rarely.
    pub(crate) fn repeat_if_unknown(&self, router: &Router) {
        if self.was_unknown.swap(false, Ordering::Relaxed) {
            // Fails only if the store has stopped.
            let _ = router.send(StoreMsg::ReportRegions);
        }
    }

    /// Sends heartbeats and requests; never ends.
    pub(crate) async fn run(
        &self,
        scheduler: &Arc<SchedulerClient>,
        router: &Router,
        log: &slog::Logger,
    ) {
        tokio::join!(
            self.run_stream(scheduler, router, log),
            self.check_scheduler_after_elections(scheduler),
            self.requests.run(scheduler, router, log)
        );
    }

    async fn check_scheduler_after_elections(&self, scheduler: &SchedulerClient) {
        loop {
            self.elected.notified().await;
            scheduler.members.doubt_leader().await;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn run_stream(&self, scheduler: &SchedulerClient, router: &Router, log: &slog::Logger) {
        loop {
            let chosen = scheduler.members.leader().await;
            let ended = tokio::select! {
                ended = self.stream_to(&chosen, scheduler, router, log) => ended,
                () = scheduler.members.until_left(&chosen) => continue,
            };
            slog::debug!(log, "region heartbeat stream ended";
                "scheduler" => &chosen.address, "reason" => ended);
            scheduler.members.report_failure(&chosen);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Opens a stream, and serves it until it ends. Returns the reason.
    async fn stream_to(
        &self,
        member: &Connection,
        scheduler: &SchedulerClient,
        router: &Router,
        log: &slog::Logger,
    ) -> String {
        self.queue.clear();
        let opened = match member.channel().await {
            Ok(channel) => self.open_stream(channel, scheduler.header()).await,
            Err(reason) => return reason,
        };
        let responses = match opened {
            Ok(responses) => responses,
            Err(status) => return status.to_string(),
        };
        self.repeat_latest(router).await;
        // Idle regions report rarely, but a new leader of the scheduler needs all regions.
        let _ = router.send(StoreMsg::ReportRegions);
        self.read_responses(responses, scheduler.members.cluster_id(), router, log).await
    }

    /// Opens a stream that takes its reports from the queue.
    async fn open_stream(
        &self,
        channel: Channel,
        header: Option<RequestHeader>,
    ) -> Result<Streaming<RegionHeartbeatResponse>, Status> {
        let reports = self.queue.batches().flat_map(stream::iter).map(move |mut report| {
            report.heartbeat.get_or_insert_default().header = header;
            report
        });
        Ok(PlacementClient::new(channel).report_regions(reports).await?.into_inner())
    }

    /// Queues the latest heartbeats again, and forgets those of ended leaderships. A new leader of
    /// the scheduler would accept these, and take the next report for an election.
    async fn repeat_latest(&self, router: &Router) {
        let led =
            store_status(router, RegionFilter::All).await.map(led_regions).unwrap_or_default();
        let mut latest = self.latest.lock();
        latest.retain(|id, heartbeat| {
            led.get(&(*id).into()).is_some_and(|now| now.raft.term.0 == heartbeat.term)
        });
        // They are queued under the lock, so that no heartbeat follows a newer one.
        let reports = latest.values().map(|heartbeat| RegionReport {
            heartbeat: Some(heartbeat.clone()),
            ..RegionReport::default()
        });
        self.queue.push_all(reports.map(|report| (report, 0)));
    }

    /// Handles responses until the stream ends. Returns the reason.
    async fn read_responses(
        &self,
        mut responses: Streaming<RegionHeartbeatResponse>,
        cluster_id: u64,
        router: &Router,
        log: &slog::Logger,
    ) -> String {
        loop {
            match responses.message().await {
                Ok(Some(RegionHeartbeatResponse { header: Some(header), .. }))
                    if header.cluster_id != 0 && header.cluster_id != cluster_id =>
                {
                    tokio::time::sleep(FOREIGN_PAUSE).await;
                    return "the scheduler serves another cluster".to_owned();
                }
                Ok(Some(response)) => self.handle_response(response, router, log),
                Ok(None) => return "ended by the scheduler".to_owned(),
                Err(status) => return status.to_string(),
            }
        }
    }

    fn handle_response(
        &self,
        response: RegionHeartbeatResponse,
        router: &Router,
        log: &slog::Logger,
    ) {
        let Some(error) = response.header.as_ref().and_then(|header| header.error.as_ref()) else {
            return handle_instruction(response, router, log);
        };
        if error.r#type() == ErrorType::EntryNotFound {
            self.was_unknown.store(true, Ordering::Relaxed);
        }
        let region_id = response.region_id;
        slog::debug!(log, "region heartbeat rejected";
            "region_id" => region_id, "reason" => &error.message);
        let mut latest = self.latest.lock();
        let refused = latest.get(&region_id).and_then(|heartbeat| heartbeat.region.as_ref());
        if refused.is_some_and(|region| region.region_epoch == response.region_epoch) {
            latest.remove(&region_id);
        }
    }
}

impl SchedulerSender for RegionHeartbeats {
    fn region_heartbeats(&self, heartbeats: Vec<RegionHeartbeat>) {
        let mut flow = self.flow.lock();
        heartbeats.iter().for_each(|heartbeat| add_flow(&mut flow, &heartbeat.flow));
        drop(flow);
        let now = unix_seconds();
        let reports: Vec<_> = heartbeats.into_iter().map(|one| one.into_report(now)).collect();
        let mut latest = self.latest.lock();
        for heartbeat in reports.iter().flat_map(|report| &report.heartbeat) {
            let id = heartbeat.region.as_ref().map_or(0, |region| region.id);
            let earlier = latest.insert(id, heartbeat.clone());
            if earlier.is_none_or(|earlier| earlier.term != heartbeat.term) {
                self.elected.notify_one();
            }
        }
        drop(latest);
        self.queue.push_all(reports.into_iter().map(|report| (report, 0)));
    }

    fn request_split_ids(&self, requests: Vec<SplitRequest>) {
        self.requests.queue(requests.into_iter().map(SchedulerRequest::AskSplit));
    }

    fn report_splits(&self, splits: Vec<Vec<metapb::Region>>) {
        self.requests.queue(splits.into_iter().map(SchedulerRequest::ReportSplit));
    }

    fn query_regions(&self, requests: Vec<RegionQuery>) {
        self.requests.queue(requests.into_iter().map(SchedulerRequest::GetRegion));
    }
}

fn add_flow(sum: &mut Flow, flow: &Flow) {
    sum.bytes_written += flow.bytes_written;
    sum.keys_written += flow.keys_written;
    sum.bytes_read += flow.bytes_read;
    sum.keys_read += flow.keys_read;
}

fn handle_instruction(response: RegionHeartbeatResponse, router: &Router, log: &slog::Logger) {
    let region_id = response.region_id;
    let header = Instruction::header(&response);
    let Some(instruction) = Instruction::parse(response) else {
        slog::warn!(log, "unknown instruction from the scheduler"; "region_id" => region_id);
        return;
    };
    slog::debug!(log, "instruction from the scheduler";
        "region_id" => region_id, "instruction" => format!("{instruction:?}"));
    let log = log.clone();
    let reply = Reply::new(move |outcome: Result<(), RegionError>| match outcome {
        Ok(()) => slog::info!(log, "instruction accepted"; "region_id" => region_id),
        Err(error) => {
            // Instructions often come too early; the scheduler repeats unfinished ones.
            slog::debug!(log, "instruction rejected"; "region_id" => region_id, "reason" => %error);
        }
    });
    // If the store has stopped, the reply has been answered.
    let _ = router.send(instruction.into_message(header, reply));
}
