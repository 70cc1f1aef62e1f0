//! The long-lived streams: timestamps, lookups of regions, and region heartbeats. They end with an
//! error when this member stops serving, because clients wait for timestamps without a time limit.

use std::sync::Arc;
use std::time::Instant;

use admission::is_composed_by_server;
use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use proto::boundary::View;
use proto::ids::StoreId;
use proto::internalpb::{RegionReport, Work};
use proto::pdpb::{self, ErrorType};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use super::check_cluster;
use crate::core::{AskedKeys, RegionInfo, Scheduler};
use crate::server::driver::timestamps::Allocation;
use crate::server::driver::{Driver, Refusal, Role};
use crate::server::error_map::{header_error, not_leader, pd_error, status};
use crate::server::instruction_streams::{InstructionStream, with_header};
use crate::server::middleware::caller_view::CallerView;

pub(super) type Answers<T> = BoxStream<'static, Result<T, Status>>;

/// Instructions and refusals queued for one store. Further ones are dropped and sent again after
/// the next heartbeat.
const ANSWERS_QUEUED_MAX: usize = 1024;

/// Maximum number of a stream's requests for timestamps that share one confirmation.
const TIMESTAMP_BATCH_MAX: usize = 1024;

/// A request stream that ends when the leadership ends in which it was opened.
struct Incoming<T> {
    driver: Arc<Driver>,
    requests: Streaming<T>,
    role: watch::Receiver<Role>,
    opened: Role,
}

impl<T> Incoming<T> {
    fn new(driver: Arc<Driver>, requests: Streaming<T>) -> Result<Self, Status> {
        let mut role = driver.role();
        let opened = role.borrow_and_update().clone();
        if !matches!(opened, Role::Serving(_)) {
            return Err(ended(&opened));
        }
        Ok(Self { driver, requests, role, opened })
    }

    /// The next request; `None` when the client has closed the stream.
    async fn next(&mut self) -> Result<Option<T>, Status> {
        let Self { requests, role, opened, .. } = self;
        tokio::select! {
            biased;
            now = role.wait_for(|now| now != opened) => {
                Err(ended(&now.map_or(Role::NoLeader, |now| now.clone())))
            }
            request = requests.message() => request,
        }
    }
}

/// Why a stream ends that was opened while this member served.
fn ended(role: &Role) -> Status {
    match role {
        Role::Stopped(reason) => Status::unavailable(reason),
        _ => not_leader(),
    }
}

/// Serves a stream with one response per request, in order.
fn one_to_one<Q, A, F, Fut>(
    driver: Arc<Driver>,
    requests: Streaming<Q>,
    respond: F,
) -> Result<Answers<A>, Status>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Fn(Arc<Driver>, Q) -> Fut + Send + Sync + Clone + 'static,
    Fut: Future<Output = Result<A, Status>> + Send + 'static,
{
    let incoming = Incoming::new(driver, requests)?;
    // The stream ends after an error.
    let answers = stream::unfold(Some(incoming), move |incoming| {
        let respond = respond.clone();
        async move {
            let mut incoming = incoming?;
            let answer = match incoming.next().await.transpose()? {
                Ok(request) => respond(Arc::clone(&incoming.driver), request).await,
                Err(status) => Err(status),
            };
            let incoming = answer.is_ok().then_some(incoming);
            Some((answer, incoming))
        }
    });
    Ok(answers.boxed())
}

/// Serves a timestamp stream. TiKV's Rust and Python clients send requests without waiting for
/// earlier responses, so all that have arrived share the round trip of one confirmation.
pub(crate) fn timestamps(
    driver: Arc<Driver>,
    call: Request<Streaming<pdpb::TsoRequest>>,
) -> Result<Answers<pdpb::TsoResponse>, Status> {
    let may_forward_support = is_composed_by_server(&call);
    let receive = move |_, mut request: pdpb::TsoRequest| {
        if !may_forward_support {
            request.support_ids.clear();
        }
        std::future::ready(Ok(request))
    };
    let requests = one_to_one(Arc::clone(&driver), call.into_inner(), receive)?;
    let batches = requests.ready_chunks(TIMESTAMP_BATCH_MAX);
    // The first error ends the call.
    let answers = batches.then(move |batch| timestamp_batch(Arc::clone(&driver), batch));
    Ok(answers.flat_map(stream::iter).boxed())
}

/// Serves a stream of region lookups.
pub(super) fn region_queries(
    driver: Arc<Driver>,
    caller: CallerView,
    requests: Streaming<pdpb::QueryRegionRequest>,
) -> Result<Answers<pdpb::QueryRegionResponse>, Status> {
    let caller = Arc::new(Mutex::new(caller));
    one_to_one(driver, requests, move |driver, request: pdpb::QueryRegionRequest| {
        let keys = request.keys.iter().chain(&request.prev_keys);
        let view = caller.lock().ask(keys.map(|key| AskedKeys::key(key)));
        region_query(driver, request, view)
    })
}

async fn region_query(
    driver: Arc<Driver>,
    request: pdpb::QueryRegionRequest,
    view: View,
) -> Result<pdpb::QueryRegionResponse, Status> {
    let cluster_id = check_cluster(&driver, request.header.as_ref())
        .map_err(|error| Status::failed_precondition(error.message))?;
    let query =
        |core: &mut Scheduler, _| (core.lookup(view).query(&request), core.is_bootstrapped());
    let (mut response, bootstrapped) = driver.with_core(query).await.map_err(status)?;
    let not_bootstrapped =
        || pd_error(ErrorType::NotBootstrapped, "the cluster has no regions yet");
    let error = (!bootstrapped).then(not_bootstrapped);
    response.header = Some(pdpb::ResponseHeader { cluster_id, error });
    Ok(response)
}

/// Answers the requests in order, up to the first error. Clients ignore the headers of these
/// responses, so every refusal ends the stream.
async fn timestamp_batch(
    driver: Arc<Driver>,
    requests: Vec<Result<pdpb::TsoRequest, Status>>,
) -> Vec<Result<pdpb::TsoResponse, Status>> {
    let started = Instant::now();
    let cluster_id = driver.known_cluster_id();
    let mut allocations = Vec::with_capacity(requests.len());
    let mut end = None;
    for request in requests {
        match allocate(&driver, request).await {
            Ok(allocation) => allocations.push(allocation),
            Err(error) => {
                end = Some(error);
                break;
            }
        }
    }
    if let Err(refusal) = driver.confirm_timestamps(&allocations).await {
        return vec![Err(status(refusal))];
    }
    let elapsed = started.elapsed();
    let respond = |allocation: Allocation| {
        driver.metrics.timestamp_times.record_duration(elapsed);
        pdpb::TsoResponse {
            breaks_revision: allocation.news.breaks_revision,
            is_bootstrapped: allocation.news.is_bootstrapped,
            allows_bound_with_reads: allocation.news.allows_bound_with_reads,
            header: Some(pdpb::ResponseHeader { cluster_id, error: None }),
            count: allocation.count,
            timestamp: Some(allocation.largest.into()),
        }
    };
    allocations.into_iter().map(respond).map(Ok).chain(end.map(Err)).collect()
}

async fn allocate(
    driver: &Arc<Driver>,
    request: Result<pdpb::TsoRequest, Status>,
) -> Result<Allocation, Status> {
    let request = request?;
    check_cluster(driver, request.header.as_ref())
        .map_err(|error| Status::failed_precondition(error.message))?;
    driver.allocate_timestamps(request.count, &request.support_ids).await.map_err(status)
}

/// Serves a region heartbeat stream: responses are instructions, and errors for refused heartbeats.
pub(crate) fn region_heartbeats<T: Send + 'static>(
    driver: Arc<Driver>,
    requests: Streaming<T>,
    into_report: fn(T) -> RegionReport,
) -> Result<Answers<pdpb::RegionHeartbeatResponse>, Status> {
    let mut incoming = Incoming::new(Arc::clone(&driver), requests)?;
    let (answers, queue) = mpsc::channel(ANSWERS_QUEUED_MAX);

    tokio::spawn(async move {
        let end = tokio::select! {
            end = take_heartbeats(&mut incoming, into_report, &answers) => end,
            // The store has gone.
            () = answers.closed() => Ok(()),
        };
        driver.instructions.close(&answers);
        if let Err(status) = end {
            let _ = answers.send(Err(status)).await;
        }
    });
    Ok(ReceiverStream::new(queue).boxed())
}

async fn take_heartbeats<T>(
    incoming: &mut Incoming<T>,
    into_report: fn(T) -> RegionReport,
    answers: &InstructionStream,
) -> Result<(), Status> {
    let mut from = StoreId::default();
    while let Some(report) = incoming.next().await?.map(into_report) {
        let RegionReport { heartbeat, work, machine } = report;
        let request = heartbeat.unwrap_or_default();
        let driver = &incoming.driver;
        if let Some(machine) = machine {
            if check_cluster(driver, request.header.as_ref()).is_ok() {
                // A scheduler that cannot take this report does without it until the next one.
                let _ = driver.with_core(|core, now_ms| core.report_machine(machine, now_ms)).await;
            }
            continue;
        }
        driver.metrics.region_heartbeats.increment();
        let store = StoreId::new(request.leader.as_ref().map_or(0, |leader| leader.store_id));
        // A store of another cluster may have the id of one of ours.
        if store != from
            && !store.is_none()
            && check_cluster(driver, request.header.as_ref()).is_ok()
        {
            from = store;
            driver.instructions.open(store, answers);
        }
        if let Some(answer) = region_heartbeat(driver, request, work).await?
            && answers.send(Ok(answer)).await.is_err()
        {
            return Ok(());
        }
    }
    Ok(())
}

async fn region_heartbeat(
    driver: &Arc<Driver>,
    request: pdpb::RegionHeartbeatRequest,
    work: Option<Work>,
) -> Result<Option<pdpb::RegionHeartbeatResponse>, Status> {
    let region_id = request.region.as_ref().map_or(0, |region| region.id);
    let region_epoch = request.region.as_ref().and_then(|region| region.region_epoch);
    let cluster_id = driver.known_cluster_id();
    let refused = |error| {
        let header = Some(pdpb::ResponseHeader { cluster_id, error: Some(error) });
        pdpb::RegionHeartbeatResponse { header, region_id, region_epoch, ..Default::default() }
    };
    if let Err(error) = check_cluster(driver, request.header.as_ref()) {
        return Ok(Some(refused(error)));
    }
    match report(driver, RegionInfo::from(request).with_work(work)).await {
        Ok(instruction) => Ok(instruction.map(|instruction| with_header(instruction, cluster_id))),
        Err(refusal) => Ok(Some(refused(header_error(refusal)?))),
    }
}

/// Applies a region heartbeat. One that persists nothing does not wait for changes being committed.
async fn report(
    driver: &Arc<Driver>,
    report: RegionInfo,
) -> Result<Option<pdpb::RegionHeartbeatResponse>, Refusal> {
    let known = driver
        .take_report(|core, now_ms| {
            let known = core.knows_region(&report.meta);
            known.then(|| core.region_heartbeat(report.clone(), now_ms))
        })
        .await?;
    match known {
        Some(taken) => {
            let (change, instruction) = taken?;
            debug_assert!(change.is_empty(), "a region known as it stands changes nothing");
            Ok(instruction)
        }
        None => driver.change_early(|core, now_ms| core.region_heartbeat(report, now_ms)).await,
    }
}
