//! `status`: a summary of the cluster whose length does not depend on the number of regions.
//!
//! It combines the answers of the stores with the scheduler's view of them. Its problems are
//! those of `doctor`'s findings that are faults. `region ls` and `store status` show details.

use admin::nodes::machines::absences;
use client::StoreRow;
use doctor::{BackupLag, Gateway, Health, Summary};
use proto::flotillapb::{RaftRole, RegionView, StoreLife, StoreView};
use serde_json::{Value, json};

use super::doctor::health;
use super::{format, node, scheduler, store};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{counted, note};

/// Prints the servers, and totals over the regions; exit code 7 if there is a problem.
pub(crate) async fn run(context: &mut Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let admin = context.admin().await?;
    let Health { summary, problems, warnings, backups, gateways } =
        health(client, admin.clone()).await?;
    // A cluster without a leader does not tell this.
    let machines = admin.machines(absences(&summary.status)).await.ok();
    if context.output.is_json() {
        let mut json = json(&summary, &problems);
        json["warnings"] = json!(warnings);
        json["backups"] = backups.iter().map(backup_json).collect();
        json["gateways"] = gateways.iter().map(gateway_json).collect();
        json["may_fail"] = json!(machines.as_ref().map(node::json_of));
        context.output.value(&json, "")?;
    } else {
        print(&summary, &gateways, context)?;
        machines.iter().flat_map(node::tolerance).for_each(|line| note(&line));
        backups.iter().for_each(|backup| note(&format!("note: {backup}")));
    }
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    match problems.len() {
        0 => Ok(()),
        count => {
            problems.iter().for_each(|problem| note(&format!("! {problem}")));
            Err(Failure::Unhealthy(counted(count, "problem")))
        }
    }
}

/// One line of the totals.
struct Total {
    /// Scripts compare it. Its words, joined by `_`, are the key in JSON.
    label: &'static str,
    shown: String,
    number: u64,
}

/// Totals over the regions.
fn totals(summary: &Summary) -> Vec<Total> {
    let regions = &summary.scheduler.regions;
    let sum = |of: fn(&RegionView) -> u64| regions.iter().map(of).sum::<u64>();
    let answers = summary.status.stores.iter().filter_map(|row| row.answer.as_ref().ok());
    let led = answers.flat_map(|a| &a.regions).filter(|r| r.role() == RaftRole::Leader);
    let hibernated = led.filter(|region| region.hibernating).count() as u64;
    let with = |test: fn(&&RegionView) -> bool| regions.iter().filter(test).count() as u64;
    let count = |label, number| Total { label, shown: format::count(number), number };
    let size = |label, number, unit| Total { label, shown: format::size(number) + unit, number };
    let bytes = sum(|view| view.approximate_bytes);
    vec![
        count("regions", summary.status.regions.len() as u64),
        count("without a leader", summary.leaderless().len() as u64),
        count("with a silent peer", with(|view| !view.down_peers.is_empty())),
        count("with a peer that catches up", with(|view| !view.pending_peers.is_empty())),
        count("asleep", hibernated),
        size("data, one copy, about", bytes, ""),
        count("keys, about", sum(|view| view.approximate_keys)),
        size("written", sum(|view| view.write_bytes_rate), "/s"),
        size("read", sum(|view| view.read_bytes_rate), "/s"),
        count("operators", summary.scheduler.operators.len() as u64),
    ]
}

fn print(summary: &Summary, gateways: &[Gateway], context: &Context) -> Result<(), Failure> {
    let cells = |member| scheduler::member_cells(member, &summary.scheduler.members);
    let schedulers = summary.status.members.iter().map(cells).collect();
    context.output.section("scheduler", &scheduler::MEMBER_COLUMNS, schedulers)?;
    let stores = summary.stores_in_use().map(|row| store_cells(summary, row)).collect();
    let header = ["store", "address", "state", "leaders", "regions", "size", "free", "up", "notes"];
    context.output.section("store", &header, stores)?;
    if !gateways.is_empty() {
        let rows = gateways.iter().map(gateway_cells).collect();
        context.output.section("gateway", &["gateway", "state", "prefix"], rows)?;
    }
    let totals = totals(summary).into_iter();
    let totals = totals.map(|total| vec![total.label.to_owned(), total.shown]).collect();
    context.output.section("total", &["total", ""], totals)
}

fn store_cells(summary: &Summary, row: &StoreRow) -> Vec<String> {
    let view = summary.view(row);
    let (regions, leaders) = match row.counts() {
        Some((regions, leaders)) => (regions.to_string(), leaders.to_string()),
        None => ("-".to_owned(), "-".to_owned()),
    };
    let uptime = row.answer.as_ref();
    let uptime = uptime.map_or("-".to_owned(), |s| format::duration(s.uptime_seconds * 1000));
    vec![
        row.id().to_string(),
        row.store.address.clone(),
        state_of(row, &view),
        leaders,
        regions,
        format::size(view.region_bytes),
        format::size(view.stats.as_ref().map_or(0, |stats| stats.available)),
        uptime,
        store::notes(&view).join(", "),
    ]
}

/// Ids and counters as strings: JSON numbers lose the low bits of a u64.
fn json(summary: &Summary, problems: &[String]) -> Value {
    let json_of = |member| scheduler::member_json(member, &summary.scheduler.members);
    let schedulers = summary.status.members.iter().map(json_of);
    let stores = summary.status.stores.iter().map(|row| {
        let counts = row.counts();
        let view = summary.view(row);
        let uptime = row.answer.as_ref().ok().map(|s| s.uptime_seconds.to_string());
        json!({
            "id": row.id().to_string(),
            "address": row.store.address,
            "state": state_of(row, &view),
            "regions": counts.map(|(regions, _)| regions),
            "leaders": counts.map(|(_, leaders)| leaders),
            "uptime_seconds": uptime,
            "placement": store::json_of(&view),
        })
    });
    let leaderless: Vec<String> = summary.leaderless().iter().map(u64::to_string).collect();
    let totals = totals(summary).into_iter();
    let key = |total: &Total| total.label.replace(',', "").replace(' ', "_");
    let totals = totals.map(|total| (key(&total), Value::from(total.number.to_string())));
    json!({
        "cluster_id": summary.status.cluster_id.to_string(),
        "healthy": problems.is_empty(),
        "problems": problems,
        "schedulers": schedulers.collect::<Vec<_>>(),
        "stores": stores.collect::<Vec<_>>(),
        "regions_without_leader": leaderless,
        "totals": totals.collect::<serde_json::Map<String, Value>>(),
    })
}

fn gateway_cells(gateway: &Gateway) -> Vec<String> {
    vec![gateway.address.clone(), gateway.state().to_owned(), gateway.prefix.clone()]
}

fn gateway_json(gateway: &Gateway) -> Value {
    json!({ "address": gateway.address, "state": gateway.state(), "prefix": gateway.prefix })
}

fn backup_json(backup: &BackupLag) -> Value {
    json!({
        "id": backup.id.to_string(),
        "location": backup.location,
        "restorable": (backup.restorable != 0).then(|| backup.restorable.to_string()),
        "age_ms": backup.age_ms,
        "stopped": backup.is_stopped,
    })
}

/// The state of a store: its own answer, or the scheduler's view if it does not answer.
fn state_of(row: &StoreRow, view: &StoreView) -> String {
    match &row.answer {
        Err(_) if view.life() == StoreLife::Up => "unreachable".to_owned(),
        Err(_) => format!("unreachable, {}", format::store_state(view.life())),
        Ok(status) if !status.poisoned.is_empty() => "stopped".to_owned(),
        Ok(_) => format::store_state(view.life()).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use client::{ClusterStatus, RegionRow};
    use doctor::SchedulerView;
    use proto::flotillapb::StoreStatusResponse;
    use proto::metapb::{Region, Store};

    use super::*;

    fn row(id: u64, answer: Result<StoreStatusResponse, String>) -> StoreRow {
        StoreRow { store: Store { id, ..Store::default() }, answer }
    }

    fn summary(stores: Vec<StoreRow>, leaderless: u64) -> Summary {
        let region = |id| RegionRow {
            region: Region { id, ..Region::default() },
            leader: None,
            confirmed: id >= leaderless,
        };
        let regions = (0..100).map(region).collect();
        let status = ClusterStatus { cluster_id: 1, members: Vec::new(), stores, regions };
        Summary { status, scheduler: SchedulerView::default() }
    }

    #[test]
    fn labels_of_totals_are_stable() {
        let totals = totals(&summary(Vec::new(), 0));
        assert_eq!(
            totals.iter().map(|total| total.label).collect::<Vec<_>>(),
            [
                "regions",
                "without a leader",
                "with a silent peer",
                "with a peer that catches up",
                "asleep",
                "data, one copy, about",
                "keys, about",
                "written",
                "read",
                "operators",
            ]
        );
    }

    #[test]
    fn the_state_of_a_store_is_its_own_answer_first() {
        let view = |life: StoreLife| StoreView { life: life as i32, ..StoreView::default() };
        let poisoned = StoreStatusResponse { poisoned: "x".to_owned(), ..Default::default() };
        let healthy = row(1, Ok(StoreStatusResponse::default()));
        assert_eq!(state_of(&healthy, &view(StoreLife::Up)), "up");
        assert_eq!(state_of(&row(1, Ok(poisoned)), &view(StoreLife::Up)), "stopped");
        let unreachable = row(1, Err(String::new()));
        assert_eq!(state_of(&unreachable, &view(StoreLife::Up)), "unreachable");
        assert_eq!(state_of(&unreachable, &view(StoreLife::Down)), "unreachable, down");
    }

    #[test]
    fn json_keys_are_stable() {
        let shown = summary(vec![row(1, Ok(StoreStatusResponse::default()))], 1);
        let json = json(&shown, &[]);
        assert_eq!(json["regions_without_leader"][0], "0");
        assert_eq!(json["stores"][0]["leaders"], 0);
        let names: Vec<&String> = json["totals"].as_object().expect("an object").keys().collect();
        assert_eq!(
            names,
            [
                "asleep",
                "data_one_copy_about",
                "keys_about",
                "operators",
                "read",
                "regions",
                "with_a_peer_that_catches_up",
                "with_a_silent_peer",
                "without_a_leader",
                "written",
            ]
        );
    }
}
