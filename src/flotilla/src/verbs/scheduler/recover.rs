//! `scheduler recover`: collects the inventories of the stores, and writes the records that follow
//! from them to empty schedulers. `scheduler::core::plan_recovery` decides what they are.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin::{Admin, Operations, RESPONSE_BYTES_MAX, connect_lazily, describe};
use clap::builder::NonEmptyStringValueParser;
use client::Error;
use futures::future::join_all;
use proto::flotillapb::store_inventory_client::StoreInventoryClient;
use proto::flotillapb::{InventoryRequest, InventoryResponse, RecoverSchedulerRequest};
use proto::limits::LOGICAL_BITS;
use proto::metapb::{Store, StoreState};
use scheduler::core::{RecoveryPlan, plan_recovery};
use serde_json::json;
use tonic::Code;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg::show;

const STORE_TIMEOUT: Duration = Duration::from_secs(10);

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
    let answers = Answers::collect(&admin, &args.stores).await?;
    let plan = plan_recovery(&answers.inventories).map_err(|e| Error::Refused(e.to_string()))?;
    if send(&admin, &plan, true).await? {
        let cluster_id = plan.request.cluster_id;
        let json = json!({ "cluster_id": cluster_id.to_string(), "written": false });
        let text = format!("the scheduler serves cluster {cluster_id} already: nothing to recover");
        return context.output.value(&json, &text);
    }
    let missing = answers.missing(&plan, &args.stores);
    let is_allowed = missing.is_empty() || args.allow_missing;
    let writes = is_allowed && args.yes;
    if writes {
        send(&admin, &plan, false).await?;
    }
    print(context, &plan, writes)?;
    missing.iter().for_each(|line| note(&format!("! {line}")));
    if !is_allowed {
        let reason = "not all stores answer, and they may know later ids and timestamps. Start them, \
                      add their new addresses to --stores, or go on with --allow-missing";
        return Err(Failure::refused(reason));
    }
    note(match writes {
        true => "recovered; the stores connect by themselves. Check with: flotilla status",
        false => "dry run, nothing was changed. To write this, repeat the command with --yes",
    });
    Ok(())
}

/// Returns whether the scheduler served the cluster before.
async fn send(admin: &Admin, plan: &RecoveryPlan, dry_run: bool) -> Result<bool, Failure> {
    let request = RecoverSchedulerRequest { dry_run, ..plan.request.clone() };
    Ok(admin.call(Operations::recover_scheduler, request).await?.was_recovered)
}

#[derive(Default)]
struct Answers {
    inventories: Vec<InventoryResponse>,
    /// Why there is no inventory, by address.
    failures: BTreeMap<String, String>,
}

impl Answers {
    /// Asks the given stores, and all that their checkpoints name.
    async fn collect(admin: &Admin, given: &[String]) -> Result<Answers, Failure> {
        let mut answers = Answers::default();
        let mut next: BTreeSet<String> = given.iter().cloned().collect();
        let mut asked = BTreeSet::new();
        while !next.is_empty() {
            let results = join_all(next.iter().map(|address| inventory(admin, address))).await;
            for (address, result) in next.iter().zip(results) {
                answers.add(address, result, given.contains(address));
            }
            asked.append(&mut next);
            let reports = answers.inventories.iter().filter_map(|store| store.report.as_ref());
            let checkpoints = reports.filter_map(|report| report.checkpoint.as_ref());
            let stores = checkpoints.flat_map(|checkpoint| &checkpoint.stores);
            let stores = stores.filter(|store| store.state() != StoreState::Tombstone);
            next = stores.map(|store| store.address.clone()).collect();
            next.retain(|address| !address.is_empty() && !asked.contains(address));
        }
        if answers.inventories.is_empty() {
            let failures = answers.failures.iter().map(|(at, reason)| format!("{at}: {reason}"));
            let failures = failures.collect::<Vec<_>>().join("; ");
            let reason = match failures.contains("permission denied") {
                true => failures,
                false => format!("no store answers ({failures}); start the stores first"),
            };
            return Err(Failure::refused(reason));
        }
        Ok(answers)
    }

    fn add(&mut self, address: &str, result: Result<InventoryResponse, String>, is_given: bool) {
        let cluster = |store: &InventoryResponse| store.report.as_ref().map(|at| at.cluster_id);
        let reason = match result {
            Ok(store)
                if is_given || cluster(&store) == self.inventories.first().and_then(cluster) =>
            {
                return self.inventories.push(store);
            }
            Ok(_) => "a store of another cluster has this address".to_owned(),
            Err(reason) => reason,
        };
        self.failures.insert(address.to_owned(), reason);
    }

    /// One line for each member of the cluster, and each given address, that does not answer.
    fn missing(&self, plan: &RecoveryPlan, given: &[String]) -> Vec<String> {
        let mut failures = self.failures.clone();
        let stores = plan.request.checkpoint.iter().flat_map(|checkpoint| &checkpoint.stores);
        let line = |store: &Store| match failures.remove(&store.address) {
            Some(reason) => format!("store {} at {}: {reason}", store.id, store.address),
            None => format!("store {}: its address is not known", store.id),
        };
        let mut lines: Vec<_> =
            stores.filter(|store| plan.missing_stores.contains(&store.id)).map(line).collect();
        failures.retain(|address, _| given.contains(address));
        lines.extend(failures.iter().map(|(address, reason)| format!("{address}: {reason}")));
        lines
    }
}

async fn inventory(admin: &Admin, address: &str) -> Result<InventoryResponse, String> {
    let client = StoreInventoryClient::new(connect_lazily(address, &admin.security)?);
    let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
    match tokio::time::timeout(STORE_TIMEOUT, client.inventory(InventoryRequest {})).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) if status.code() == Code::Unimplemented => {
            Err("not a store of a cluster, or one that must be upgraded first".to_owned())
        }
        Ok(Err(status)) => Err(describe(&status)),
        Err(_) => Err(format!("no answer within {STORE_TIMEOUT:?}")),
    }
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
    let settings: Vec<_> = settings.map(|item| format!("{}={}", item.name, item.value)).collect();
    let mut lost = vec!["GC barriers", "pauses of balancers", "running operators"];
    if !plan.has_checkpoint {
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
        let (id, address, state) = (store.id.to_string(), &store.address, state_of(store, plan));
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
