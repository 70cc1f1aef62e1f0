//! Requests from the store loop to the scheduler: ids for a split, reports of splits, region
//! lookups.
//!
//! Requests wait in a bounded queue; a few run at once, each with a timeout. A request that finds
//! the queue full, or gets no response, is dropped: the store repeats it if needed. A failed
//! request for split ids is reported to the region, so that it can try again.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use proto::metapb;
use proto::pdpb::SplitId;
use raftstore::msg::{RegionQuery, SplitRequest};
use raftstore::worker::Router;
use raftstore::{NewRegion, StoreMsg};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::scheduler_client::SchedulerClient;

/// Maximum number of queued requests.
const QUEUED_MAX: usize = 4096;
const CONCURRENT_REQUESTS: usize = 8;
/// Attempts to report a split. Until one succeeds, the scheduler learns the new regions one by one
/// from their heartbeats.
const REPORT_SPLIT_ATTEMPTS: usize = 5;
/// Pause between two attempts to report a split.
const REPORT_SPLIT_PAUSE: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(super) enum SchedulerRequest {
    /// Allocates ids for the new regions of a split.
    AskSplit(SplitRequest),
    /// Reports the regions that resulted from a split.
    ReportSplit(Vec<metapb::Region>),
    /// Looks up the region that now contains the region's start key.
    GetRegion(RegionQuery),
}

pub(super) struct SchedulerRequests {
    queue: mpsc::Sender<SchedulerRequest>,
    /// `run` takes the queue's receiving end.
    waiting: Mutex<Option<mpsc::Receiver<SchedulerRequest>>>,
}

impl SchedulerRequests {
    pub(super) fn new() -> SchedulerRequests {
        let (queue, waiting) = mpsc::channel(QUEUED_MAX);
        SchedulerRequests { queue, waiting: Mutex::new(Some(waiting)) }
    }

    /// Queues requests; drops those beyond the limit.
    pub(super) fn queue(&self, requests: impl Iterator<Item = SchedulerRequest>) {
        for request in requests {
            if self.queue.try_send(request).is_err() {
                return;
            }
        }
    }

    /// Sends the requests and passes the responses to the store loop; never ends.
    pub(super) async fn run(
        &self,
        scheduler: &Arc<SchedulerClient>,
        router: &Router,
        log: &slog::Logger,
    ) {
        let Some(waiting) = self.waiting.lock().take() else { return };
        let send = |request| send_request(scheduler, request, router, log);
        ReceiverStream::new(waiting).for_each_concurrent(CONCURRENT_REQUESTS, send).await;
    }
}

/// Sends one request, and passes its response to the store loop if it has one.
async fn send_request(
    scheduler: &SchedulerClient,
    request: SchedulerRequest,
    router: &Router,
    log: &slog::Logger,
) {
    let response = match request {
        SchedulerRequest::AskSplit(request) => Some(ask_split(scheduler, request, log).await),
        SchedulerRequest::ReportSplit(parts) => {
            report_split(scheduler, parts, log).await;
            None
        }
        SchedulerRequest::GetRegion(request) => get_region(scheduler, request, log).await,
    };
    if let Some(response) = response {
        // Fails only if the store has stopped.
        let _ = router.send(response);
    }
}

async fn ask_split(
    scheduler: &SchedulerClient,
    request: SplitRequest,
    log: &slog::Logger,
) -> StoreMsg {
    let region = &request.region;
    let parts = request.keys.len();
    let call = scheduler.ask_split((**region).clone(), &request.keys);
    let ids = match call.await {
        Ok(ids) => check_split_ids(ids, parts, region.peers.len()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(reason) = &ids {
        slog::info!(log, "no ids for a split, a later attempt follows";
            "region_id" => region.id, "reason" => reason);
    }
    StoreMsg::SplitIds { request, ids }
}

/// Checks that there are ids for all new regions and peers, none of them 0.
fn check_split_ids(
    ids: Vec<SplitId>,
    parts: usize,
    peers: usize,
) -> Result<Vec<NewRegion>, String> {
    let is_complete = |id: &SplitId| {
        id.new_region_id != 0
            && id.new_peer_ids.len() == peers
            && id.new_peer_ids.iter().all(|peer| *peer != 0)
    };
    if ids.len() != parts || !ids.iter().all(is_complete) {
        return Err(format!(
            "the scheduler did not return ids for {parts} regions of {peers} peers"
        ));
    }
    let new = |id: SplitId| NewRegion {
        region: id.new_region_id.into(),
        peers: id.new_peer_ids.into_iter().map(Into::into).collect(),
    };
    Ok(ids.into_iter().map(new).collect())
}

async fn report_split(scheduler: &SchedulerClient, parts: Vec<metapb::Region>, log: &slog::Logger) {
    for _ in 0..REPORT_SPLIT_ATTEMPTS {
        match scheduler.report_split(parts.clone()).await {
            Ok(()) => return,
            Err(error) if error.is_transient() => tokio::time::sleep(REPORT_SPLIT_PAUSE).await,
            Err(refusal) => {
                // The scheduler knows the regions from heartbeats, or a newer epoch of them.
                slog::debug!(log, "the report of a split was rejected"; "reason" => %refusal);
                return;
            }
        }
    }
}

async fn get_region(
    scheduler: &SchedulerClient,
    request: RegionQuery,
    log: &slog::Logger,
) -> Option<StoreMsg> {
    let RegionQuery { region, peer: _ } = request;
    match scheduler.region_by_key(region.start_key.clone()).await {
        Ok(found) => Some(StoreMsg::RegionFound { asked: region.id.into(), holder: found.region? }),
        Err(error) if error.is_transient() => {
            slog::debug!(log, "cannot look up which region holds a key"; "reason" => %error);
            None
        }
        Err(refusal) => {
            slog::info!(log, "cannot look up which region holds a key";
                "region_id" => region.id, "reason" => %refusal);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(region: u64, peers: &[u64]) -> SplitId {
        SplitId { new_region_id: region, new_peer_ids: peers.to_vec() }
    }

    #[test]
    fn incomplete_split_ids_are_rejected() {
        let good =
            check_split_ids(vec![id(7, &[8, 9]), id(10, &[11, 12])], 2, 2).expect("they fit");
        assert_eq!(good[1].peers, [11.into(), 12.into()]);
        for bad in [vec![], vec![id(7, &[8])], vec![id(0, &[8, 9])], vec![id(7, &[8, 0])]] {
            let error = check_split_ids(bad, 1, 2).unwrap_err();
            assert_eq!(error, "the scheduler did not return ids for 1 regions of 2 peers");
        }
    }

    #[test]
    fn a_full_queue_drops_requests_without_blocking() {
        let requests = SchedulerRequests::new();
        requests.queue((0..QUEUED_MAX + 10).map(|_| SchedulerRequest::ReportSplit(Vec::new())));
        let mut waiting = requests.waiting.lock().take().expect("`run` was not called");
        let mut count = 0;
        while waiting.try_recv().is_ok() {
            count += 1;
        }
        assert_eq!(count, QUEUED_MAX);
    }
}
