//! The operations after which a backup process needs a new base.

use std::pin::pin;

use bytes::Bytes;
use futures::FutureExt;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::OpenBreak;
use recovery::majority::{self, ApplyError, Recovery};
use recovery::schedulers::{self, Outcome};

use super::destruction::delete_versions;
use super::follower::KEEP_MS_MAX;
use super::pairs::Operation;
use super::restores;
use super::source::Source;
use super::world::World;
use crate::call::Call;
use crate::cluster::SchedulerRecords;
use crate::console::Console;
use crate::failure::Failure;
use crate::faults::{Fault, Keep};
use crate::layout::{store_address, store_index};

/// Loses stores of the region into which restores write, and runs `recover` until it succeeds.
pub(super) async fn lose_majority(world: &World, operation: Operation) -> Result<(), Failure> {
    world.cluster.borrow_mut().operation_driver.stop();
    let region = world.cluster.borrow().model.region_of(restores::PREFIX.as_bytes());
    let region = region.expect("the regions cover all keys");
    let mut lost: Vec<u64> = region.peers.iter().map(|peer| peer.store_id).collect();
    world.rng.borrow_mut().shuffle(&mut lost);
    let stores = world.cluster.borrow().config.stores;
    if operation != Operation::LostRanges || lost.len() >= stores {
        // The survivor falls behind first.
        let survivor = store_index(lost.remove(0));
        let links = lost.iter().map(|id| (store_index(*id), survivor)).collect();
        world.cluster.borrow_mut().inject(Fault::Cut(links))?;
    }
    world.sleep_ms(500, 4000).await;
    for store in lost.iter().copied().map(store_index) {
        let mut cluster = world.cluster.borrow_mut();
        cluster.inject(Fault::Crash(store, Keep::None))?;
        cluster.processes[store].wipe();
        cluster.counts.stores_lost += 1;
    }
    world.log.add(format_args!("the stores {lost:?} are lost"));
    world.cluster.borrow_mut().note_destroyed(Bytes::new()..Bytes::from_static(&[u8::MAX]));
    if operation == Operation::LateRecovery {
        world.sleep_ms(KEEP_MS_MAX, KEEP_MS_MAX + 4000).await;
    }

    let console = Console::new(&world.cluster.borrow(), &mut world.rng.borrow_mut());
    let mut plan_id = None;
    loop {
        world.sleep_ms(500, 1500).await;
        match run(world, &console, recover(console.recovery(&lost), &mut plan_id)).await? {
            Ok(()) => return Ok(()),
            Err(ApplyError::Outdated { .. }) => plan_id = None,
            Err(error) => world.log.add(format_args!("recover: {error}")),
        }
    }
}

/// Makes a plan unless there is one, and applies it.
async fn recover(recovery: Recovery<'_>, plan_id: &mut Option<u32>) -> Result<(), ApplyError> {
    if plan_id.is_none() {
        let plan = recovery.plan(&recovery.survey().await?)?;
        *plan_id = (!majority::is_empty(&plan)).then_some(plan.id);
    }
    if let Some(id) = *plan_id {
        let plan = recovery.apply(recovery.prepare(id).await?, &|_| {}).await?;
        recovery.wait_until_served(&plan).await?;
    }
    Ok(())
}

/// Empties the schedulers' records or puts an older copy back, and runs `scheduler recover`. The
/// records can be replaced only in a cluster without faults, so those end here.
pub(super) async fn lose_schedulers(world: &World) -> Result<(), Failure> {
    let cluster = &world.cluster;
    cluster.borrow_mut().heal()?;
    let copy = cluster.borrow().copy_scheduler_records();
    let records = if world.chance(500) { copy } else { SchedulerRecords::default() };
    world.sleep_ms(3000, 5000).await;
    while !cluster.borrow_mut().replace_scheduler_records(&records) {
        world.sleep_ms(50, 50).await;
    }
    world.log.add(format_args!("the schedulers have {} records", records.len()));
    cluster.borrow_mut().move_all_clocks(world.pick(&[-60, 0, 60]));
    let stopped = cluster.borrow_mut().stop_after_loss();
    world.sleep_ms(500, 2000).await;
    cluster.borrow_mut().start_after_loss(stopped)?;

    let console = Console::new(&cluster.borrow(), &mut world.rng.borrow_mut());
    let stores = (0..cluster.borrow().config.stores).map(store_address).collect();
    let options = schedulers::Options { stores, allow_missing: false, dry_run: false };
    loop {
        world.sleep_ms(500, 1500).await;
        let report = run(world, &console, schedulers::recover(console.cluster(), &options)).await?;
        if report.is_ok_and(|it| matches!(it.outcome, Outcome::NotNeeded | Outcome::Written)) {
            return Ok(());
        }
    }
}

async fn run<T>(
    world: &World,
    console: &Console,
    command: impl Future<Output = T>,
) -> Result<T, Failure> {
    let mut command = pin!(command);
    loop {
        console.deliver(&mut world.cluster.borrow_mut())?;
        if let Some(outcome) = command.as_mut().now_or_never() {
            return Ok(outcome);
        }
        world.sleep_ms(5, 5).await;
    }
}

/// A model of directories that are copied back, because older disks would violate the invariants
/// of Raft. Within a break of that cause, a range is emptied and gets its earlier values.
pub(super) async fn copy_back(source: &Source) {
    let Source { world, client, .. } = source;
    let start = Bytes::from("a");
    let end = Bytes::from("b");
    let copy = world.insist(async || client.read_all(&start).await).await;
    world.sleep_ms(1000, 4000).await;
    let cause = Cause::DirectoryCopiedBack.into();
    let copied_back = OpenBreak { name: "copy".to_owned(), cause, ..OpenBreak::default() };
    source.open_break(&copied_back).await;
    delete_versions(source, start.clone(), &end).await;
    let deletion = Call::DeleteRange { start, end };
    world.insist(async || client.call_raw(deletion.clone()).await).await;
    client.write_all(&copy).await;
    source.close_break(&copied_back).await;
}
