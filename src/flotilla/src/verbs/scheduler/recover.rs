//! `scheduler recover`: the command line of [`recovery::schedulers`].

use clap::builder::NonEmptyStringValueParser;
use proto::limits::LOGICAL_BITS;
use proto::metapb::{Store, StoreState};
use recovery::schedulers::{Options, Outcome, Report, recover};
use scheduler::core::RecoveryPlan;
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg::show;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Addresses of one or more running stores, with commas; they know the others
    #[arg(long, required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    stores: Vec<String>,
    /// Go on although some stores do not answer
    #[arg(long)]
    allow_missing: bool,
    /// Write the records
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    if args.yes {
        context.confirm(true, "The schedulers become those of the stores' cluster.")?;
    }
    let admin = context.admin().await?;
    let options =
        Options { stores: args.stores, allow_missing: args.allow_missing, dry_run: !args.yes };
    let Report { outcome, plan, missing } = recover(&admin, &options).await?;
    let conclusion = match outcome {
        Outcome::NotNeeded => return print_not_needed(context, plan.request.cluster_id),
        Outcome::StoresMissing => Err(Failure::refused(
            "not all stores answer, and they may know later ids and timestamps. Start them, add \
             their new addresses to --stores, or go on with --allow-missing",
        )),
        Outcome::DryRun => {
            Ok("dry run, nothing was changed. To write this, repeat the command with --yes")
        }
        Outcome::Written => {
            Ok("recovered; the stores connect by themselves. Check with: flotilla status")
        }
    };
    print(context, &plan, outcome == Outcome::Written)?;
    missing.iter().for_each(|line| note(&format!("! {line}")));
    conclusion.map(note)
}

fn print_not_needed(context: &Context, cluster_id: u64) -> Result<(), Failure> {
    let json = json!({ "cluster_id": cluster_id.to_string(), "written": false });
    let text = format!("the scheduler serves cluster {cluster_id} already: nothing to recover");
    context.output.value(&json, &text)
}

fn state_of(store: &Store, plan: &RecoveryPlan) -> &'static str {
    match store.state() {
        _ if plan.missing_stores.contains(&store.id) => "missing",
        StoreState::Up => "up",
        StoreState::Offline if store.physically_destroyed => "lost",
        StoreState::Offline => "draining",
        StoreState::Tombstone => "removed",
    }
}

fn print(context: &Context, plan: &RecoveryPlan, written: bool) -> Result<(), Failure> {
    let checkpoint = plan.request.checkpoint.clone().unwrap_or_default();
    let timestamp = plan.has_checkpoint.then_some(checkpoint.timestamp_end_ms << LOGICAL_BITS);
    let safe_point = Some(checkpoint.safe_point).filter(|at| *at > 0);
    let settings = checkpoint.settings.iter().flat_map(|settings| &settings.items);
    let is_internal = |name: &str| name.starts_with("version.") || name.starts_with("checkpoint.");
    let settings = settings.filter(|item| !is_internal(&item.name));
    let settings: Vec<_> = settings.map(|item| format!("{}={}", item.name, item.value)).collect();
    let mut lost = vec!["running operators"];
    if !plan.has_checkpoint {
        lost.extend(["GC barriers", "pauses of balancers"]);
        lost.extend(["settings", "states and labels of stores", "the safe point"]);
    }
    let mut fields = vec![
        ("cluster", plan.request.cluster_id.to_string()),
        ("ids above", checkpoint.id_end.to_string()),
        ("timestamps from", timestamp.map_or("the scheduler's clock: check it".into(), show)),
        ("safe point", safe_point.map_or("none".into(), show)),
        ("regions", plan.regions.to_string()),
        ("ranges without a region", plan.unknown_ranges.to_string()),
    ];
    let mut stores = Vec::new();
    for store in &checkpoint.stores {
        let id = store.id.to_string();
        let address = &store.address;
        let state = state_of(store, plan);
        fields.push(("store", format!("{id} {address} {state}")));
        stores.push(json!({ "id": id, "address": address, "state": state }));
    }
    fields.extend(settings.iter().map(|setting| ("setting", setting.clone())));
    fields.push(("not recovered", lost.join(", ")));
    let json = json!({
        "cluster_id": plan.request.cluster_id.to_string(),
        "ids_above": checkpoint.id_end.to_string(),
        "timestamps_from": timestamp.map(|timestamp| timestamp.to_string()),
        "safe_point": checkpoint.safe_point.to_string(),
        "regions": plan.regions,
        "ranges_without_region": plan.unknown_ranges,
        "stores": stores,
        "settings": settings,
        "not_recovered": lost,
        "written": written,
    });
    context.output.fields(&fields, &json)
}
