//! `recover plan|apply|show`: leads the stores through the steps of [`raftstore::recovery`].
//!
//! The command keeps no state. A repeated `apply` finds the plan in the record of a store that has
//! executed it; if none has, the same reports give the same plan.

mod print;
mod stores;

use std::collections::{BTreeMap, BTreeSet};

use admin::Admin;
use proto::flotillapb::change_store_request::{Change, Exclude};
use proto::flotillapb::gc_request::Change::HistoryBreak;
use proto::flotillapb::{RecoveryFence, RecoveryPlan, RegionPeer, SurvivorReport};
use proto::metapb::Region;
use raftstore::recovery::{self, fence_of};

use self::stores::{STEP_TIMEOUT, Stores};
use super::store;
use super::wait::Deadline;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg::clock_ms;

/// New regions whose ids are allocated with one call.
const REGIONS_PER_CALL: usize = 1024;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Show which peer would be kept for each range without a majority, and what would be lost
    Plan(Lost),
    /// Carry a plan out; if it is interrupted, repeat the command
    Apply {
        #[command(flatten)]
        lost: Lost,
        /// The id that `recover plan` has printed
        #[arg(long, value_name = "ID", value_parser = plan_id)]
        plan: u32,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Show the records of earlier recoveries
    Show,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Lost {
    /// Ids of the stores that will never return, separated by commas
    #[arg(long, value_name = "STORE", value_delimiter = ',', required = true)]
    lost: Vec<u64>,
}

fn plan_id(typed: &str) -> Result<u32, &'static str> {
    u32::from_str_radix(typed, 16).map_err(|_| "a plan id has eight hex digits")
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let admin = context.admin().await?;
    match verb {
        Verb::Plan(Lost { lost }) => plan(context, &admin, &lost).await,
        Verb::Apply { lost, plan, yes } => {
            Box::pin(apply(context, &admin, &lost.lost, plan, yes)).await
        }
        Verb::Show => show(context, &admin).await,
    }
}

async fn make_plan(
    admin: &Admin,
    lost: &[u64],
    reports: &[SurvivorReport],
) -> Result<RecoveryPlan, Failure> {
    let views = admin.regions(Default::default()).await?;
    let known: Vec<Region> = views.into_iter().filter_map(|view| view.region).collect();
    recovery::plan(lost, reports, &known).map_err(|error| Failure::refused(error.to_string()))
}

fn is_empty(plan: &RecoveryPlan) -> bool {
    plan.ranges.is_empty() && plan.discarded.is_empty()
}

fn apply_command(lost: &[u64], id: u32) -> String {
    format!("flotilla recover apply --lost {} --plan {id:08x}", print::ids(lost))
}

/// The plan for which a store is fenced, if any.
fn awaited_plan(report: &SurvivorReport) -> Option<u32> {
    report.fence.as_ref().map(|fence| fence.plan_id).filter(|id| *id != 0)
}

fn note_unfinished(reports: &[SurvivorReport]) {
    for report in reports {
        if let (Some(id), Some(fence)) = (awaited_plan(report), &report.fence) {
            let (store, command) = (report.store_id, apply_command(&fence.lost_store_ids, id));
            note(&format!("! a recovery is unfinished on store {store}: repeat `{command}`"));
        }
    }
}

async fn plan(context: &Context, admin: &Admin, lost: &[u64]) -> Result<(), Failure> {
    let reports = Stores::without(admin, lost).await?.reports().await?;
    note_unfinished(&reports);
    let plan = make_plan(admin, lost, &reports).await?;
    print::plan(context, &plan)?;
    if is_empty(&plan) {
        note(
            "Every region has a majority: nothing to recover. `flotilla store remove N --lost` \
              replaces the peers of a lost store.",
        );
    } else {
        let (summary, command) = (print::summary(&plan), apply_command(lost, plan.id));
        note(&format!("{summary}\nNothing was changed. To carry it out: {command}"));
    }
    Ok(())
}

async fn apply(
    context: &mut Context,
    admin: &Admin,
    lost: &[u64],
    id: u32,
    yes: bool,
) -> Result<(), Failure> {
    let stores = Stores::without(admin, lost).await?;
    let reports = stores.reports().await?;
    let begun = reports.iter().flat_map(|report| &report.executed).find(|plan| plan.id == id);
    let plan = if let Some(plan) = begun {
        context.confirm(yes, &format!("This completes the recovery {id:08x}."))?;
        plan.clone()
    } else {
        let plan = make_plan(admin, lost, &reports).await?;
        if plan.id != id || is_empty(&plan) {
            return abandon(&stores, &reports, lost, id).await;
        }
        context.confirm(yes, &print::summary(&plan))?;
        // The user may have taken long to answer.
        for id in Stores::without(admin, lost).await?.to_exclude {
            store::request_change(context, id, Change::Exclude(Exclude {})).await?;
        }
        for store in &stores.surviving {
            store.fence(fence_of(&plan)).await?;
        }
        let reports = stores.reports().await?;
        let fenced = make_plan(admin, lost, &reports).await?;
        if fenced.id != id || !fenced.discarded.iter().all(|peer| plan.discarded.contains(peer)) {
            return abandon(&stores, &reports, lost, id).await;
        }
        with_new_ids(admin, fenced, &reports).await?
    };
    // Writes may be lost, so continuous backups begin anew, and again if they do so meanwhile.
    let report_break = async || admin.gc(Some(HistoryBreak(Default::default()))).await;
    report_break().await?;
    for store in &stores.surviving {
        if plan.surviving_store_ids.contains(&store.id()) {
            store.execute(&plan).await?;
            note(&format!("store {} has executed the plan", store.id()));
        }
    }
    report_break().await?;
    print::plan(context, &plan)?;
    wait_until_served(admin, lost, &plan).await
}

/// Releases the peers that were suspended for a plan that is out of date, and fails.
async fn abandon(
    stores: &Stores,
    reports: &[SurvivorReport],
    lost: &[u64],
    id: u32,
) -> Result<(), Failure> {
    for (store, report) in stores.surviving.iter().zip(reports) {
        if awaited_plan(report) == Some(id) {
            store.fence(RecoveryFence::default()).await?;
        }
    }
    Err(Failure::refused(format!(
        "plan {id:08x} is out of date, or was made for other stores; no data were changed. See \
         `flotilla recover plan --lost {}`",
        print::ids(lost)
    )))
}

async fn with_new_ids(
    admin: &Admin,
    mut plan: RecoveryPlan,
    reports: &[SurvivorReport],
) -> Result<RecoveryPlan, Failure> {
    // A scheduler that was restored from a backup does not know the ids of leaderless regions.
    let peers = reports.iter().flat_map(|report| &report.peers);
    let members = peers.flat_map(|peer| &peer.region).flat_map(|region| &region.peers);
    let used = members.map(|member| member.id).max().unwrap_or(0);
    for ranges in plan.ranges.chunks_mut(REGIONS_PER_CALL) {
        let ids = admin.allocate_regions(ranges.len() as u32, used).await?;
        for (range, ids) in ranges.iter_mut().zip(ids) {
            let created = |&peer_id| RegionPeer { region_id: ids.new_region_id, peer_id };
            range.created = ids.new_peer_ids.first().map(created);
        }
    }
    plan.applied_at_ms = clock_ms();
    Ok(plan)
}

/// Waits until every region has reported a leader to the scheduler.
async fn wait_until_served(
    admin: &Admin,
    lost: &[u64],
    plan: &RecoveryPlan,
) -> Result<(), Failure> {
    let ended = plan.discarded.iter().filter(|peer| peer.peer_id == 0);
    let ended: BTreeSet<u64> = ended.map(|peer| peer.region_id).collect();
    let deadline = Deadline::after(STEP_TIMEOUT);
    loop {
        let views = admin.regions(Default::default()).await?;
        let waiting = views.iter().find_map(|view| {
            let id = view.region.as_ref()?.id;
            (view.leader.is_none() || ended.contains(&id)).then_some(id)
        });
        let Some(id) = waiting else {
            note("All regions serve. The scheduler adds copies as far as there are stores.");
            return Ok(());
        };
        if deadline.next_poll(String::new).await.is_err() {
            return Err(Failure::Unhealthy(format!(
                "the plan was executed, but region {id} has no leader: see `flotilla recover plan \
                 --lost {}`",
                print::ids(lost)
            )));
        }
    }
}

async fn show(context: &Context, admin: &Admin) -> Result<(), Failure> {
    let mut reports = Vec::new();
    for store in Stores::without(admin, &[]).await?.surviving {
        match store.report().await {
            Ok(report) => reports.push(report),
            Err(failure) => note(&format!("! its records are not shown: {failure}")),
        }
    }
    if reports.is_empty() {
        return Err(client::Error::Unreachable("no store shows its records".to_owned()).into());
    }
    note_unfinished(&reports);
    let executed = reports.iter().flat_map(|report| &report.executed);
    let by_time: BTreeMap<_, _> =
        executed.map(|plan| ((plan.applied_at_ms, plan.id), plan)).collect();
    print::records(context, &by_time.into_values().collect::<Vec<_>>())
}
