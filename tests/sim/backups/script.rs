//! The first part of a drill: draws the operations, and runs them beside the clients and readers.

use std::rc::Rc;
use std::time::Duration;

use backup::Cluster;
use bytes::Bytes;
use futures::future::{join5, try_join, try_join5};
use proto::flotillapb::gc_request::Change;

use super::pairs::{Operation, Reader};
use super::restores::Restores;
use super::source::{Backup, EXACT, Source};
use super::world::World;
use super::write_order::{RawWrite, find_missing};
use super::{client_reads, destruction, follower, losses, saves};
use crate::call::Call;
use crate::config::Profile;
use crate::failure::Failure;

const FAULT_PHASE: Duration = Duration::from_secs(40);
const RAW_KEYS_PER_LETTER: u64 = 5;

pub(super) async fn back_up(world: Rc<World>) -> Result<Backup, Failure> {
    let source = Source::new(&world);
    let operations = draw_operations(&source);
    if operations.contains(&Operation::LostSchedulers) {
        // Stores keep checkpoints only in this profile.
        world.cluster.borrow_mut().config.profile = Profile::LostSchedulers;
    }
    world.cluster.borrow_mut().grant_safe_point(0);
    world.cluster.borrow_mut().begin_transactions();
    let has_early_raw_data = world.chance(700);
    let restores = Box::pin(Restores::prepare(&source, has_early_raw_data)).await;
    let follower_runs = Box::pin(follower::prepare(&source)).await?;
    let clients = async {
        let raw_writes = write_raw_keys(&source, has_early_raw_data);
        let snapshots = client_reads::read_snapshots(&source);
        let watch = client_reads::watch(&source);
        join5(raw_writes, move_safe_point(&source), step_clocks(&source), snapshots, watch).await;
        world.cluster.borrow_mut().end_transactions();
        Ok(())
    };
    let (_, _, _, saved, followed) = try_join5(
        world.inject_faults(FAULT_PHASE),
        Box::pin(clients),
        Box::pin(run_operations(&source, &operations, &restores)),
        Box::pin(saves::run(&source)),
        Box::pin(follower::run(follower_runs, operations.first().copied())),
    )
    .await?;
    compare_results(&source, &restores).await?;
    Ok(if world.chance(600) { saved } else { followed })
}

/// Up to two operations. Lost stores are not replaced, so only one of them is a recovery.
fn draw_operations(source: &Source) -> Vec<Operation> {
    let has_fourth_store = source.world.cluster.borrow().config.stores > 3;
    let mut operations = Operation::ALL.to_vec();
    operations.retain(|operation| *operation != Operation::LostRanges || has_fourth_store);
    source.world.rng.borrow_mut().shuffle(&mut operations);
    // Only clusters with a fourth store can lose ranges. They prefer that operation, which would
    // otherwise be too rare to meet each reader.
    if let Some(place) = operations[..4].iter().position(|one| *one == Operation::LostRanges) {
        operations.swap(0, place);
    }
    operations.dedup_by(|next, first| next.ends_chains() && first.ends_chains());
    operations.truncate(source.world.pick(&[0, 1, 1, 1, 2, 2, 2, 2]));
    operations
}

async fn run_operations(
    source: &Source,
    operations: &[Operation],
    restores: &Restores<'_>,
) -> Result<(), Failure> {
    let world = &source.world;
    world.sleep_ms(3000, 15_000).await;
    for (number, &operation) in operations.iter().enumerate() {
        world.log.add(format_args!("{operation:?} begins"));
        source.operations.borrow_mut().push((operation, Duration::MAX));
        world.ledger.borrow_mut().is_losing = operation.loses_data();
        let run = async {
            Box::pin(run_operation(source, operation, restores)).await?;
            world.log.add(format_args!("{operation:?} ends"));
            source.operations.borrow_mut()[number].1 = world.clock.now();
            Ok(())
        };
        try_join(run, Box::pin(restores.run_beside(operation))).await?;
        restores.check_cluster().await?;
        world.sleep_ms(3000, 8000).await;
        if operation == Operation::LostSchedulers {
            // A checkpoint may bring back the mark of a restore that had just finished.
            restores.give_up().await;
        }
    }
    source.has_operations_left.set(false);
    Ok(())
}

async fn run_operation(
    source: &Source,
    operation: Operation,
    restores: &Restores<'_>,
) -> Result<(), Failure> {
    match operation {
        Operation::LostWrites | Operation::LostRanges | Operation::LateRecovery => {
            losses::lose_majority(&source.world, operation).await?;
        }
        Operation::LostSchedulers => losses::lose_schedulers(&source.world).await?,
        Operation::CopiedBack => losses::copy_back(source).await,
        Operation::Restore => restores.finish().await?,
        Operation::InterruptedRestore => {
            restores.interrupt().await?;
            restores.finish().await?;
        }
        Operation::AbandonedRestore => {
            restores.interrupt().await?;
            restores.give_up().await;
        }
        Operation::Import => restores.import().await,
        Operation::DestroyedRanges | Operation::UnclosedDestruction => {
            destruction::destroy_ranges(source, operation).await;
        }
    }
    Ok(())
}

/// Writes, overwrites and deletes raw keys in all regions, each after the answer to the previous
/// one. No value is written twice.
async fn write_raw_keys(source: &Source, begins_early: bool) {
    let world = &source.world;
    let letters = world.cluster.borrow().layout().letters();
    if !begins_early {
        world.sleep_ms(2000, 30_000).await;
    }
    let pause_per_mille = world.pick(&[1000, 300, 100]);
    while !source.is_settled() {
        let letter = world.pick(letters);
        let key = Bytes::from(format!("{letter}p{}", world.between(1, RAW_KEYS_PER_LETTER)));
        let call = match world.between(0, 11) {
            0 => Call::DeleteRange { start: key, end: format!("{letter}q").into() },
            1..=2 => Call::Delete { key },
            _ => Call::Put { key, value: source.raw_writes.borrow().len().to_string().into() },
        };
        let began = world.cluster.borrow().now();
        let outcome = source.client.call_raw(call.clone()).await;
        let acknowledged = outcome.is_ok().then(|| world.cluster.borrow().now());
        source.raw_writes.borrow_mut().push(RawWrite { call, began, acknowledged });
        world.sleep_ms(1, if world.chance(pause_per_mille) { 800 } else { 1 }).await;
    }
}

/// Sometimes moves the clocks of all servers. After a step back, timestamps advance slowly.
async fn step_clocks(source: &Source) {
    let world = &source.world;
    if world.chance(400) {
        world.sleep_ms(0, 25_000).await;
        let minutes = world.pick(&[-60, -1, 1, 60]);
        world.log.add(format_args!("the cluster's clocks step by {minutes} min"));
        world.cluster.borrow_mut().move_all_clocks(minutes);
    }
}

/// Has garbage collected up to the present, as far as the scheduler allows that.
async fn move_safe_point(source: &Source) {
    let world = &source.world;
    let pause_ms_max = world.pick(&[500, 5000, 20_000]);
    while world.has_faults() {
        let present = world.cluster.borrow().latest_timestamp();
        if let Ok(gc) = source.client.gc(Some(Change::SafePoint(present))).await {
            world.cluster.borrow_mut().grant_safe_point(gc.safe_point);
        }
        world.within(world.millis(100, pause_ms_max), wait_until_settled(source)).await;
    }
}

async fn wait_until_settled(source: &Source) {
    while !source.is_settled() {
        source.world.sleep_ms(500, 500).await;
    }
}

async fn compare_results(source: &Source, restores: &Restores<'_>) -> Result<(), Failure> {
    let cluster = &source.world.cluster;
    cluster.borrow_mut().collect_all();
    while !cluster.borrow().has_collected_all() {
        source.world.sleep_ms(100, 100).await;
    }
    let versions = cluster.borrow().model.versions().for_checker();
    let ledger = source.world.ledger.borrow();
    for (reader, found) in source.results.borrow().iter() {
        let raw_moment = match reader {
            Reader::Save => Some(found.header.created),
            Reader::Follower => Some(found.header.timestamp),
            _ => None,
        };
        let of_backup = raw_moment.and_then(|moment| {
            // A loss takes acknowledged writes away.
            let is_intact = !source.has_begun(Operation::loses_data);
            let missing = find_missing(&source.raw_writes.borrow(), found, ledger.time_of(moment));
            let missing = missing.filter(|_| is_intact);
            missing.or(ledger.compare_raw(found, moment)).or(restores.find_part(found))
        });
        if let Some(difference) = ledger.compare_versions(found, &versions).or(of_backup) {
            let what = format!("{reader:?}: {difference} in {:?}", found.header);
            return Err(Failure::new(EXACT, what));
        }
    }
    Ok(())
}
