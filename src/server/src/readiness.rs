//! The answer to `/readyz`: whether a rolling restart may go on to the next process.
//!
//! A follower does not know how far it is behind, so the store asks the cluster, as `flotilla
//! status` does. It does so only on request, and only until it has caught up for the first time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admission::Readiness;
use client::{Client, RegionRow, Settings};
use proto::flotillapb::{RaftRole, StoreStatusResponse};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::diagnostics::DiagnosticsService;
use crate::scheduler_client::SchedulerClient;

/// A negative answer is cached for this long, so that frequent probes do not load the cluster.
const PAUSE: Duration = Duration::from_millis(200);
/// Time for the scheduler to answer.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(1);

/// The last answer of the cluster, and when it came.
type LastAnswer = Mutex<Option<(Instant, Result<(), String>)>>;

pub(crate) fn readiness(diagnostics: &DiagnosticsService) -> Readiness {
    let diagnostics = diagnostics.clone();
    let last = Arc::new(LastAnswer::default());
    Arc::new(move || Box::pin(check(diagnostics.clone(), last.clone())))
}

async fn check(diagnostics: DiagnosticsService, last: Arc<LastAnswer>) -> Result<(), String> {
    let info = &diagnostics.info;
    let impairment = diagnostics.impairment();
    if !impairment.can_lead() {
        return Err(format!("the store {}", impairment.describe()));
    }
    if !info.ready.load(Ordering::Relaxed) {
        return Err("the store has no regions yet, or stops".to_owned());
    }
    let Some(scheduler) = &info.scheduler else { return Ok(()) };
    // A failure of the schedulers does not make all stores unready, since they go on serving.
    if !scheduler.is_reachable() {
        return Ok(());
    }
    let mut last = last.lock().await;
    match &*last {
        Some((at, answer)) if answer.is_ok() || at.elapsed() < PAUSE => answer.clone(),
        _ => {
            let answer = has_caught_up(diagnostics.status().await, scheduler).await;
            *last = Some((Instant::now(), answer.clone()));
            answer
        }
    }
}

async fn cluster_status(scheduler: &SchedulerClient) -> client::Result<client::ClusterStatus> {
    let settings = Settings { budget: SCHEDULER_TIMEOUT, ..Settings::default() };
    let addresses = scheduler.members.addresses();
    let client = Client::connect_with(&addresses, settings, &scheduler.security).await?;
    client.status().await
}

/// Fails with the reason if a region of this store has no leader, or its peer here is behind.
async fn has_caught_up(
    own: StoreStatusResponse,
    scheduler: &SchedulerClient,
) -> Result<(), String> {
    if own.regions.is_empty() {
        return Ok(());
    }
    if own.regions.iter().any(|peer| peer.lost_index > 0 || peer.damage.is_some()) {
        return Err("peers with lost or damaged data wait for their replacement".to_owned());
    }
    let mut status = cluster_status(scheduler)
        .await
        .map_err(|error| format!("the cluster cannot be asked: {error}"))?;

    let store = own.store_id;
    let led = own.regions.iter().filter(|peer| peer.role() == RaftRole::Leader);
    let led: BTreeSet<u64> = led.filter_map(|peer| Some(peer.region.as_ref()?.id)).collect();
    // Behind a forwarded port, a store may not reach its own address.
    if let Some(row) = status.stores.iter_mut().find(|row| row.store.id == store) {
        row.answer = Ok(own);
    }
    let is_here = |row: &&RegionRow| row.region.peers.iter().any(|peer| peer.store_id == store);
    let mut here = status.regions.iter().filter(is_here);
    if let Some(row) = here.find(|row| !row.confirmed && !led.contains(&row.region.id)) {
        return Err(format!("region {} has no leader", row.id()));
    }
    match status.catching_up().iter().filter(|(_, on)| on.get() == store).count() {
        0 => Ok(()),
        count => Err(format!("the store catches up in {count} of its regions")),
    }
}
