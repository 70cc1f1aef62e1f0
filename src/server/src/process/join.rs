//! Joins a cluster, at the first and at every later start.
//!
//! With a new data directory: ask the scheduler for the cluster's id, allocate a store id, persist
//! both, then register. A crash in between only wastes an id. A used directory contains its
//! identity; a scheduler of another cluster counts as no scheduler.
//!
//! Every start is recorded in the directory and then registered (`raftstore::store::record_start`).
//! Before the store opens its regions, the scheduler says whether the directory knows the last
//! start. If it does not, it is an older copy, which must not vote or acknowledge entries: it
//! waits or ends, and keeps its data. While no scheduler answers, a store starts without this
//! check, and ends when the registration is refused; meanwhile the stores that have seen a later
//! start refuse its messages. A clean stop is recorded and registered like a start, which makes the
//! copies from that run older copies.
//!
//! The initial regions are created once the scheduler has planned them. Repeating this is harmless:
//! a store that restarts already has them, or a record that they were removed.
//!
//! A new cluster does not wait for an election timeout: the first peer of each initial region
//! campaigns as soon as all stores of the region have created their peers. An earlier vote request
//! would create an empty peer there, which needs a snapshot.

use std::sync::Arc;
use std::time::Duration;

use engine::{Cf, Engine, WriteBatch};
use proto::flotillapb::StoreIdent;
use proto::flotillapb::check_directory_response::Verdict;
use proto::ids::StoreId;
use proto::metapb;
use proto::pdpb::ErrorType;
use raftstore::keys::Key;
use raftstore::store::IdentError;
use raftstore::worker::Router;
use raftstore::{RegionError, StoreMsg};
use transport::Identity;

use super::checkpoints::Checkpoints;
use super::incarnations::{OwnAddress, refuse_second_process};
use super::{RunError, scheduler_addresses};
use crate::backend::raft::ask_store;
use crate::config::Config;
use crate::scheduler_client::{SchedulerClient, SchedulerError};

/// Longest pause between attempts to reach the scheduler.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Longest interval of the queries for the planned initial regions.
const PLAN_PAUSE: Duration = Duration::from_millis(100);
/// How long a store that stops waits for the scheduler to register that.
const REGISTER_STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// One in this many failed attempts is logged.
const ATTEMPTS_PER_LOG_LINE: u32 = 25;

/// The pause after `attempts` attempts. The first pauses are short, because processes that are
/// started together wait for each other for milliseconds only.
pub(super) fn pause(attempts: u32, longest: Duration) -> Duration {
    Duration::from_millis(4 * u64::from(attempts)).min(longest)
}

/// The identity stored in `engine`, if any.
pub(crate) fn read_identity(engine: &dyn Engine) -> Result<Option<Identity>, RunError> {
    let ident = raftstore::store::read_ident(engine).map_err(unusable)?;
    Ok(ident.map(|StoreIdent { cluster_id, store_id, .. }| Identity {
        cluster_id,
        store_id: store_id.into(),
    }))
}

fn unusable(error: IdentError) -> RunError {
    match error {
        IdentError::Engine(error) => error.into(),
        error => RunError::Refused(error.to_string()),
    }
}

/// A store that may start.
pub(crate) struct Identified {
    pub(crate) identity: Identity,
    pub(crate) scheduler: SchedulerClient,
    /// The starts that the data directory knows; the last is this one.
    pub(crate) incarnations: Vec<u64>,
}

/// Reads the identity and checks that the data are not an older copy; or gets a new identity from
/// the scheduler and persists it.
pub(crate) async fn identify(
    shared: &Arc<dyn Engine>,
    config: &Config,
    own: &OwnAddress,
    log: &slog::Logger,
) -> Result<Identified, RunError> {
    let engine = &**shared;
    let scheduler = SchedulerClient::new(&config.schedulers, &config.security)?;
    let Some(identity) = read_identity(engine)? else {
        return create_store(engine, scheduler, config, log).await;
    };
    let scheduler = scheduler.identified(identity.cluster_id, identity.store_id);
    let checkpoints =
        Checkpoints::open(config, shared, &own.advertised, &Arc::default(), &Arc::default(), log)?;
    match contact_scheduler(&scheduler, &checkpoints, config, identity).await {
        Ok(()) => {
            check_directory(engine, &scheduler, log).await?;
            refuse_second_process(&scheduler, identity, own).await?;
        }
        Err(error) => {
            slog::warn!(log, "no scheduler of this cluster answers: the store starts without one";
                "reason" => %error);
        }
    }
    Ok(Identified { identity, scheduler, incarnations: record_start(engine)? })
}

/// Reaches a scheduler at the configured addresses or else at the saved ones, and exchanges
/// checkpoints with it. Does not retry: the store must start while the scheduler is down.
async fn contact_scheduler(
    scheduler: &SchedulerClient,
    checkpoints: &Checkpoints,
    config: &Config,
    identity: Identity,
) -> Result<(), SchedulerError> {
    let mut answer = scheduler.cluster_id().await;
    let saved = scheduler_addresses::load(&config.data_dir, identity.cluster_id);
    if answer.is_err() && scheduler.members.set_members(&saved) {
        answer = scheduler.cluster_id().await;
    }
    answer?;
    checkpoints.exchange(scheduler).await
}

/// Gets a new identity from the scheduler, and persists it in the empty engine.
async fn create_store(
    engine: &dyn Engine,
    scheduler: SchedulerClient,
    config: &Config,
    log: &slog::Logger,
) -> Result<Identified, RunError> {
    let cluster_id = retry(log, || scheduler.cluster_id()).await?;
    let scheduler = scheduler.identified(cluster_id, StoreId::default());
    let store_id = retry(log, || new_id(&scheduler, config)).await?;
    raftstore::store::format(engine, cluster_id, store_id).map_err(unusable)?;
    slog::info!(log, "created a new store";
        "cluster_id" => cluster_id, "store_id" => store_id.get());
    let identity = Identity { cluster_id, store_id };
    let scheduler = scheduler.identified(cluster_id, store_id);
    Ok(Identified { identity, scheduler, incarnations: record_start(engine)? })
}

/// The preferred id if no store has had it, else an allocated one. An id is allocated in both
/// cases: if stores 1 to N have preferred ids, the scheduler then allocates none of these to
/// another store.
async fn new_id(scheduler: &SchedulerClient, config: &Config) -> Result<StoreId, SchedulerError> {
    let allocated = StoreId::new(scheduler.members.alloc_id().await?);
    let Some(preferred) = config.preferred_id else { return Ok(allocated) };
    let preferred = StoreId::new(preferred.get());
    match scheduler.store(preferred).await {
        Ok(_) => Ok(allocated),
        Err(error) if error.refusal() == Some(ErrorType::EntryNotFound) => Ok(preferred),
        Err(error) => Err(error),
    }
}

/// Draws a number for this start and records it.
fn record_start(engine: &dyn Engine) -> Result<Vec<u64>, RunError> {
    let drawn = getrandom::u64().expect("the operating system provides randomness");
    raftstore::store::record_start(engine, drawn.max(1)).map_err(unusable)
}

/// A store's record with the starts that its directory knows; the last is the current one.
pub(super) fn with_incarnations(store: metapb::Store, mut known: Vec<u64>) -> metapb::Store {
    let incarnation = known.pop().unwrap_or_default();
    metapb::Store { incarnation, earlier_incarnations: known, ..store }
}

/// Draws and registers another incarnation, which copies made during this run lack. It is durable
/// before the scheduler learns it, so this may fail at any point.
pub(super) async fn register_stop(
    engine: &dyn Engine,
    scheduler: &SchedulerClient,
    store: metapb::Store,
) {
    if let Ok(known) = record_start(engine) {
        let registering = scheduler.put_store(with_incarnations(store, known));
        let _ = tokio::time::timeout(REGISTER_STOP_TIMEOUT, registering).await;
    }
}

/// Asks the scheduler whether the store may start from its data; waits while that is not decided.
async fn check_directory(
    engine: &dyn Engine,
    scheduler: &SchedulerClient,
    log: &slog::Logger,
) -> Result<(), RunError> {
    let ident = raftstore::store::read_ident(engine).map_err(unusable)?;
    let id = StoreId::new(ident.as_ref().map_or(0, |ident| ident.store_id));
    let known = ident.map(|ident| ident.incarnations).unwrap_or_default();
    let mut attempts = 0_u32;
    let mut wait_reason = String::new();
    loop {
        let reason = match scheduler.check_directory(known.clone()).await {
            // `verdict()` would take an unknown value for `Start`.
            Ok(checked) => match Verdict::try_from(checked.verdict) {
                Ok(Verdict::Start) => return accept_restored_peers(engine, scheduler, id).await,
                Ok(Verdict::Wait) => checked.reason,
                Ok(Verdict::End) if is_removed(scheduler, id).await => {
                    return Err(
                        SchedulerError::refused(ErrorType::StoreTombstone, checked.reason).into()
                    );
                }
                Ok(Verdict::End) => return Err(RunError::OlderCopy(checked.reason)),
                Err(_) => {
                    let reason =
                        format!("this data directory is an older copy of the one of store {id}");
                    return Err(RunError::OlderCopy(reason));
                }
            },
            // The scheduler is down. But a store that was once told to wait keeps waiting.
            Err(error) if error.is_transient() && wait_reason.is_empty() => return Ok(()),
            Err(error) if error.is_transient() => error.to_string(),
            Err(refusal) => return Err(refusal.into()),
        };
        if attempts.is_multiple_of(ATTEMPTS_PER_LOG_LINE) || reason != wait_reason {
            slog::warn!(log, "the store does not start yet"; "reason" => &reason);
            wait_reason = reason;
        }
        attempts = attempts.wrapping_add(1);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn is_removed(scheduler: &SchedulerClient, id: StoreId) -> bool {
    match scheduler.store(id).await {
        Ok(store) => store.state() == metapb::StoreState::Tombstone,
        Err(error) => error.refusal() == Some(ErrorType::StoreTombstone),
    }
}

/// After `store restore` the scheduler knows no start of this store. The administrator has accepted
/// its data as they are, so peers that have lost entries take part again: their regions may have no
/// majority without them.
async fn accept_restored_peers(
    engine: &dyn Engine,
    scheduler: &SchedulerClient,
    id: StoreId,
) -> Result<(), RunError> {
    if scheduler.store(id).await.is_ok_and(|store| store.incarnation == 0) {
        let first = Key::LostEntries(0.into()).encode();
        let end = Key::LostEntries(u64::MAX.into()).encode();
        let mut batch = WriteBatch::new();
        batch.delete_range(Cf::Raft, first, end);
        engine.write(&batch)?;
    }
    Ok(())
}

/// Registers the store and creates its initial regions, which it returns.
pub(super) async fn join(
    scheduler: &SchedulerClient,
    checkpoints: &Checkpoints,
    store: metapb::Store,
    router: &Router,
    log: &slog::Logger,
) -> Result<Vec<metapb::Region>, RunError> {
    retry(log, || checkpoints.exchange(scheduler)).await?;
    register(scheduler, &store, log).await?;
    slog::info!(log, "registered at the scheduler"; "address" => &store.address);
    let regions = wait_for_initial_regions(scheduler, log).await?;
    // This checkpoint has the registration, and all stores of the first regions.
    retry(log, || checkpoints.exchange(scheduler)).await?;
    for region in &regions {
        let id = region.id;
        match ask_store(router, |reply| StoreMsg::Bootstrap { region: region.clone(), reply }).await
        {
            Ok(()) => slog::debug!(log, "created an initial region"; "region_id" => id),
            Err(RegionError::RegionNotFound { .. }) => {
                slog::debug!(log, "an initial region was removed from this store before";
                    "region_id" => id);
            }
            Err(error) => return Err(RunError::Refused(format!("region {id}: {error}"))),
        }
    }
    Ok(regions)
}

/// Waits until the scheduler has planned the initial regions, and returns those of this store.
async fn wait_for_initial_regions(
    scheduler: &SchedulerClient,
    log: &slog::Logger,
) -> Result<Vec<metapb::Region>, RunError> {
    let mut attempts = 0_u32;
    let mut logged = None;
    loop {
        let response = retry(log, || scheduler.initial_regions()).await?;
        if response.planned {
            return Ok(response.regions);
        }
        let registered = response.stores_registered;
        let wanted = response.stores_wanted;
        if logged != Some((registered, wanted)) {
            logged = Some((registered, wanted));
            slog::info!(log, "waiting for more stores: see the scheduler's --initial-stores";
                "registered" => registered, "wanted" => wanted);
        }
        attempts = attempts.wrapping_add(1);
        tokio::time::sleep(pause(attempts, PLAN_PAUSE)).await;
    }
}

/// Registers the store. While another store is registered under its address, it waits: an operator
/// must decide which one to keep.
async fn register(
    scheduler: &SchedulerClient,
    store: &metapb::Store,
    log: &slog::Logger,
) -> Result<(), RunError> {
    let mut attempts = 0_u32;
    loop {
        match retry(log, || scheduler.put_store(store.clone())).await {
            Err(RunError::Scheduler(reason))
                if reason.refusal() == Some(ErrorType::DuplicatedEntry) =>
            {
                if attempts.is_multiple_of(ATTEMPTS_PER_LOG_LINE) {
                    slog::warn!(log, "waiting for the address: another store is registered \
                        under it. A node replaces that by itself. Otherwise, if its data are lost, \
                        run: flotilla store replace <other> --with <this>";
                        "address" => &store.address, "this" => store.id, "reason" => %reason);
                }
                attempts = attempts.wrapping_add(1);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            registered => return registered,
        }
    }
}

/// Repeats a call until the scheduler responds.
async fn retry<R>(
    log: &slog::Logger,
    mut call: impl AsyncFnMut() -> Result<R, SchedulerError>,
) -> Result<R, RunError> {
    let mut attempts = 0_u32;
    loop {
        match call().await {
            Ok(response) => return Ok(response),
            Err(error) if error.is_transient() => {
                if attempts.is_multiple_of(ATTEMPTS_PER_LOG_LINE) {
                    slog::warn!(log, "waiting for the scheduler"; "reason" => %error);
                }
                attempts = attempts.wrapping_add(1);
                tokio::time::sleep(pause(attempts, RETRY_PAUSE)).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Queries of one store, after which the election is left to the timeout.
const ELECTION_QUERIES_MAX: u32 = 1000;
const ELECTION_PAUSE_MAX: Duration = Duration::from_millis(20);

/// Campaigns in the background for those `regions` whose first peer is on `store`.
pub(super) fn start_first_elections(
    regions: Vec<metapb::Region>,
    store: StoreId,
    scheduler: &Arc<SchedulerClient>,
    router: &Router,
) {
    for region in regions {
        if region.peers.first().is_some_and(|peer| peer.store_id == store.get()) {
            tokio::spawn(campaign(region, scheduler.clone(), router.clone()));
        }
    }
}

async fn campaign(region: metapb::Region, scheduler: Arc<SchedulerClient>, router: Router) {
    for peer in &region.peers {
        if !wait_for_regions(&scheduler, peer.store_id.into()).await {
            return;
        }
    }
    // A peer that has a leader ignores this, and so does a store that has stopped.
    let _ = router.send(StoreMsg::Campaign { region: region.id.into() });
}

async fn wait_for_regions(scheduler: &SchedulerClient, store: StoreId) -> bool {
    for attempts in 1..=ELECTION_QUERIES_MAX {
        if scheduler.has_regions(store).await.unwrap_or(false) {
            return true;
        }
        tokio::time::sleep(pause(attempts, ELECTION_PAUSE_MAX)).await;
    }
    false
}
