//! The answer to `/readyz`: whether the next machine may be stopped.
//!
//! A store does not know which copies it should have, nor how far its peers are behind. So it asks
//! the cluster, as `flotilla status` does, and `copies` decides. It asks when it is probed or has
//! had an `empty_start`, and only until it has been ready once.
//!
//! gRPC health does not depend on this, because a store serves while it receives copies.

mod copies;
pub(crate) mod empty_start;

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admission::{Readiness, until_first_success};
use client::scheduler::{Retry, SchedulerError};
use client::{Client, Settings};
use proto::flotillapb::{ListRegionsRequest, ListStoresRequest, RegionView, StoreLife};

use self::copies::Survey;
use crate::diagnostics::{DiagnosticsService, Start};
use crate::scheduler_client::SchedulerClient;

/// Time for the scheduler to answer.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(1);
/// The regions that one call lists.
const PAGE_REGIONS: u32 = 4096;
/// Time for the scheduler to list regions or stores.
const LIST: Retry = Retry::Never(Duration::from_secs(5));

pub(crate) fn readiness(diagnostics: &DiagnosticsService) -> Readiness {
    let surveyed = diagnostics.clone();
    let has_copies = until_first_success(move || check_copies(surveyed.clone()));
    let diagnostics = diagnostics.clone();
    Arc::new(move || Box::pin(check(diagnostics.clone(), has_copies.clone())))
}

async fn check(diagnostics: DiagnosticsService, has_copies: Readiness) -> Result<(), String> {
    let impairment = diagnostics.impairment();
    if !impairment.can_lead() {
        return Err(format!("the store {}", impairment.describe()));
    }
    if !diagnostics.info.ready.load(Ordering::Relaxed) {
        return Err("the store has not joined its cluster yet, or stops".to_owned());
    }
    has_copies().await
}

async fn check_copies(diagnostics: DiagnosticsService) -> Result<(), String> {
    let Some(scheduler) = &diagnostics.info.scheduler else { return Ok(()) };
    let start = *diagnostics.info.start.lock();
    if !scheduler.is_reachable() {
        return match start {
            Start::Founding => Ok(()),
            Start::Empty | Start::WithData => Err("the store waits for a scheduler".to_owned()),
        };
    }
    let survey = Box::pin(survey(scheduler)).await;
    let survey = survey.map_err(|error| format!("the cluster cannot be asked: {error}"))?;
    copies::check(start, &diagnostics.status().await, survey)
}

async fn survey(scheduler: &SchedulerClient) -> Result<Survey, Box<dyn Error + Send + Sync>> {
    let settings = Settings { budget: SCHEDULER_TIMEOUT, ..Settings::default() };
    let addresses = scheduler.members.addresses();
    let client = Client::connect_with(&addresses, settings, &scheduler.security).await?;

    // A scheduler of another cluster must not answer for this one.
    if client.cluster_id() != scheduler.members.cluster_id() {
        return Err(format!("the schedulers serve cluster {}", client.cluster_id()).into());
    }

    let list_stores = ListStoresRequest::default();
    let listed = client.scheduler().call_with(LIST, list_stores).await?;
    let mut stores = listed.stores;
    let mut lacking = BTreeMap::new();
    if stores.iter().any(|view| view.lacking_copies_count > 0) {
        let views = regions_lacking_copies(&client).await?.into_iter();
        lacking.extend(views.filter_map(|view| Some((view.region?.id, view.placement))));
    }

    stores.retain(|view| matches!(view.life(), StoreLife::Up | StoreLife::Disconnected));
    let is_second_copy_due = stores.len() == 2 && listed.is_second_copy_undelayed == Some(true);
    let staying = stores.into_iter().filter_map(|view| Some(view.store?.id)).collect();

    Ok(Survey { status: client.status().await?, lacking, staying, is_second_copy_due })
}

async fn regions_lacking_copies(client: &Client) -> Result<Vec<RegionView>, SchedulerError> {
    let mut request = ListRegionsRequest { limit: PAGE_REGIONS, ..Default::default() };
    let mut lacking = Vec::new();
    loop {
        let page = client.scheduler().call_with(LIST, request.clone()).await?.regions;
        let next_key = page.last().and_then(|view| Some(view.region.as_ref()?.end_key.clone()));
        lacking.extend(page.into_iter().filter(|view| view.lacks_copies));
        match next_key.filter(|key| *key > request.start_key) {
            Some(key) => request.start_key = key,
            None => return Ok(lacking),
        }
    }
}
