//! `store ls|status|safe-to-stop|drain|remove|replace|label`: lists and changes stores.

use admin::{Admin, Deadline, SystemClock};
use proto::flotillapb::change_store_request::Change;
use proto::flotillapb::{StoreLife, StoreView, change_store_request as change};
use proto::metapb::StoreLabel;
use serde_json::{Value, json};

use super::{format, safe_to_stop, wait};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Record, note};
use crate::progress;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List the stores of the cluster
    Ls {
        /// Include removed stores
        #[arg(long)]
        all: bool,
    },
    /// Show one store in detail
    Status {
        /// Store id
        store: u64,
    },
    /// Tell whether all regions would go on serving without a store; exit code 7 if not
    SafeToStop(safe_to_stop::Args),
    /// Move all regions from a store to others; the store continues to serve requests meanwhile
    Drain {
        /// Store id
        store: u64,
        /// Stop draining the store
        #[arg(long, conflicts_with_all = ["wait", "no_wait"])]
        cancel: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        wait: wait::Args,
    },
    /// Remove a drained store from the cluster permanently, or a lost one with --lost
    Remove {
        /// Store id
        store: u64,
        /// The store is down and will not return: recreate its peers on other stores
        #[arg(long)]
        lost: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Replace a store that has lost its data by a new, empty one
    Replace {
        /// Id of the store that has lost its data
        store: u64,
        /// Id of the new store [default: the store waiting to register with the same address]
        #[arg(long, value_name = "STORE")]
        with: Option<u64>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Let a store start from an older copy of its data directory, after all stores were put back
    /// from one backup
    Restore {
        /// Store id
        store: u64,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Show or change the labels of a store, which say where it is located
    Label {
        /// Store id
        store: u64,
        /// Labels to set [default: show the labels]
        #[arg(value_name = "NAME=VALUE")]
        labels: Vec<String>,
        /// Labels to remove, separated by commas
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        remove: Vec<String>,
    },
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Ls { all } => list(context, all).await,
        Verb::Status { store } => {
            let admin = context.admin().await?;
            let view = store_by_id(&admin, store).await?;
            print(context, &view)
        }
        Verb::SafeToStop(args) => safe_to_stop::run(context, args).await,
        Verb::Drain { store, cancel: true, .. } => {
            change(context, store, Change::Drain(change::Drain { cancel: true })).await
        }
        Verb::Drain { store, cancel: false, yes, wait } => drain(context, store, yes, &wait).await,
        Verb::Remove { store, lost, yes } => remove(context, store, lost, yes).await,
        Verb::Replace { store, with, yes } => {
            let question = format!(
                "This removes store {store} permanently. Data of which it holds the only copy are \
                 lost."
            );
            context.confirm(yes, &question)?;
            let new_store_id = with.unwrap_or_default();
            change(context, store, Change::Replace(change::Replace { new_store_id })).await
        }
        Verb::Restore { store, yes } => {
            let question = format!(
                "Writes that store {store} has acknowledged since its data were copied may be lost. \
                 Do this only if all stores were put back from one backup."
            );
            context.confirm(yes, &question)?;
            change(context, store, Change::Restore(change::Restore {})).await
        }
        Verb::Label { store, labels, remove } => label(context, store, &labels, remove).await,
    }
}

/// Replicas of each region in a cluster with enough stores.
const DEFAULT_REPLICAS: usize = 3;

/// The columns of [`record`].
const COLUMNS: [&str; 10] =
    ["store", "address", "state", "leaders", "regions", "size", "free", "labels", "heard", "notes"];

async fn list(context: &mut Context, all: bool) -> Result<(), Failure> {
    let admin = context.admin().await?;
    let mut stores = admin.stores(0).await?;
    stores.retain(|view| all || view.life() != StoreLife::Tombstone);
    context.output.records(&COLUMNS, stores.iter().map(record).collect())
}

/// The store with this id; exit code 3 if there is none.
async fn store_by_id(admin: &Admin, id: u64) -> Result<StoreView, Failure> {
    let found = admin.stores(id).await?.into_iter();
    let mut found = found.filter(|view| view.store.as_ref().is_some_and(|store| store.id == id));
    found.next().ok_or_else(|| Failure::NotFound(format!("there is no store {id}")))
}

/// Progress of a drain, problems, and other remarks about a store.
pub(super) fn notes(view: &StoreView) -> Vec<String> {
    let mut notes = Vec::new();
    if !view.problem.is_empty() {
        notes.push(view.problem.clone());
    }
    if matches!(view.life(), StoreLife::Draining | StoreLife::Offline) {
        let left = view.drain_peers_left;
        let total = view.drain_peers_total;
        notes.push(match left {
            0 => "empty".to_owned(),
            _ => format!("{left} of {total} peers left"),
        });
    }
    if let Some(blocker) = view.blockers.first() {
        let more = match view.blockers.len() {
            1 => String::new(),
            count => format!(" (and {} more)", count - 1),
        };
        notes.push(format!("region {}: {}{more}", blocker.region_id, blocker.reason));
    }
    if view.lacking_copies_count > 0 {
        notes.push(format!("{} regions lack copies", view.lacking_copies_count));
    }
    if view.pending_peer_count > 0 {
        notes.push(format!("{} peers are catching up", view.pending_peer_count));
    }
    if view.stats.as_ref().is_some_and(|stats| stats.is_busy) {
        notes.push("busy".to_owned());
    }
    notes
}

/// A store as one row.
fn record(view: &StoreView) -> Record {
    let store = view.store.clone().unwrap_or_default();
    let stats = view.stats.clone().unwrap_or_default();
    let cells = vec![
        store.id.to_string(),
        store.address.clone(),
        format::store_state(view.life()).to_owned(),
        view.leader_count.to_string(),
        view.region_count.to_string(),
        format::size(view.region_bytes),
        format::size(stats.available),
        format::labels(&store.labels),
        format!("{} ago", format::duration(view.heard_ms_ago)),
        notes(view).join(", "),
    ];
    Record { cells, json: json_of(view) }
}

fn print(context: &Context, view: &StoreView) -> Result<(), Failure> {
    context.output.fields(&fields(view), &json_of(view))
}

/// A store in detail.
fn fields(view: &StoreView) -> Vec<(&'static str, String)> {
    let store = view.store.clone().unwrap_or_default();
    let stats = view.stats.clone().unwrap_or_default();
    let free = format!("{} of {}", format::size(stats.available), format::size(stats.capacity));
    let snapshots = format!(
        "{} being sent, {} received, {} installed",
        stats.sending_snap_count, stats.receiving_snap_count, stats.applying_snap_count
    );
    let mut fields = vec![
        ("store", store.id.to_string()),
        ("address", store.address.clone()),
        ("state", format::store_state(view.life()).to_owned()),
        ("version", store.version.clone()),
        ("labels", format::labels(&store.labels)),
        ("leaders", view.leader_count.to_string()),
        ("regions", view.region_count.to_string()),
        ("data, about", format::size(view.region_bytes)),
        ("data led, about", format::size(view.leader_bytes)),
        ("on disk", format::size(stats.used_size)),
        ("free", free),
        ("snapshots now", snapshots),
        ("last report", format!("{} ago", format::duration(view.heard_ms_ago))),
    ];
    fields.extend(notes(view).into_iter().map(|note| ("note", note)));
    for blocker in view.blockers.iter().skip(1) {
        fields.push(("note", format!("region {}: {}", blocker.region_id, blocker.reason)));
    }
    for problem in &view.lacking_copies {
        fields.push(("note", format!("region {}: {}", problem.region_id, problem.reason)));
    }
    fields
}

pub(super) fn json_of(view: &StoreView) -> Value {
    let store = view.store.clone().unwrap_or_default();
    let stats = view.stats.clone().unwrap_or_default();
    let labels: serde_json::Map<String, Value> =
        store.labels.iter().map(|l| (l.key.clone(), l.value.clone().into())).collect();
    let blockers = view.blockers.iter().map(
        |blocker| json!({ "region": blocker.region_id.to_string(), "reason": blocker.reason }),
    );
    let lacking_copies = view.lacking_copies.iter().map(
        |problem| json!({ "region": problem.region_id.to_string(), "reason": problem.reason }),
    );
    json!({
        "id": store.id.to_string(),
        "address": store.address,
        "state": format::store_state(view.life()),
        "version": store.version,
        "labels": labels,
        "leaders": view.leader_count.to_string(),
        "regions": view.region_count.to_string(),
        "bytes": view.region_bytes.to_string(),
        "leader_bytes": view.leader_bytes.to_string(),
        "pending_peers": view.pending_peer_count.to_string(),
        "capacity_bytes": stats.capacity.to_string(),
        "available_bytes": stats.available.to_string(),
        "used_bytes": stats.used_size.to_string(),
        "heard_ms_ago": view.heard_ms_ago.to_string(),
        "problem": view.problem,
        "drain_peers_total": view.drain_peers_total.to_string(),
        "drain_peers_left": view.drain_peers_left.to_string(),
        "lacking_copies_count": view.lacking_copies_count.to_string(),
        "lacking_copies": lacking_copies.collect::<Vec<_>>(),
        "blockers": blockers.collect::<Vec<_>>(),
    })
}

async fn drain(
    context: &mut Context,
    store: u64,
    yes: bool,
    wait: &wait::Args,
) -> Result<(), Failure> {
    context.confirm(yes, &format!("This moves all regions away from store {store}."))?;
    let admin = context.admin().await?;
    admin.change_store(store, Change::Drain(change::Drain { cancel: false })).await?;
    let others_up = admin.stores(0).await?.into_iter().filter(|view| view.life() == StoreLife::Up);
    let others_up = others_up.count();
    if others_up < DEFAULT_REPLICAS {
        note(&format!(
            "! only {others_up} other stores are up: regions will have {others_up} replicas"
        ));
    }
    let mut view = store_by_id(&admin, store).await?;
    let Some(timeout) = wait.timeout() else { return print(context, &view) };
    let deadline = Deadline::after(&SystemClock, timeout);
    let bar = progress::steps(view.drain_peers_total);
    let mut reported = Vec::new();
    while !is_empty(&view) {
        bar.set_length(view.drain_peers_total);
        bar.set_position(view.drain_peers_total.saturating_sub(view.drain_peers_left));
        let blockers: Vec<_> =
            view.blockers.iter().map(|b| format!("region {}: {}", b.region_id, b.reason)).collect();
        bar.set_message(blockers.first().cloned().unwrap_or_else(|| format!("store {store}")));
        if blockers != reported {
            blockers.iter().for_each(|blocker| note(&format!("! {blocker}")));
            reported = blockers;
        }
        let state = || format!("{}; draining continues in the background", notes(&view).join(", "));
        deadline.next_poll(state).await?;
        view = store_by_id(&admin, store).await?;
        if !matches!(view.life(), StoreLife::Draining | StoreLife::Offline | StoreLife::Tombstone) {
            bar.finish_and_clear();
            return Err(Failure::refused(format!("the drain of store {store} was cancelled")));
        }
    }
    bar.finish_and_clear();
    note(&format!("store {store} is empty: remove it with `flotilla store remove {store}`"));
    print(context, &view)
}

fn is_empty(view: &StoreView) -> bool {
    view.life() == StoreLife::Tombstone || (view.drain_peers_left == 0 && view.region_count == 0)
}

async fn remove(context: &mut Context, store: u64, lost: bool, yes: bool) -> Result<(), Failure> {
    let question = match lost {
        true => format!(
            "This removes store {store} permanently. Data of which it holds the only copy are lost."
        ),
        false => format!("This removes store {store} from the cluster permanently."),
    };
    context.confirm(yes, &question)?;
    change(context, store, Change::Remove(change::Remove { lost })).await
}

async fn label(
    context: &mut Context,
    store: u64,
    typed: &[String],
    remove: Vec<String>,
) -> Result<(), Failure> {
    let label = |typed: &str| match typed.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok(StoreLabel { key: key.trim().to_owned(), value: value.trim().to_owned() })
        }
        _ => Err(Failure::Usage(format!("'{typed}' is not NAME=VALUE"))),
    };
    let labels = typed.iter().flat_map(|typed| crate::parse::labels(typed));
    let labels = labels.map(label).collect::<Result<Vec<_>, Failure>>()?;
    if labels.is_empty() && remove.is_empty() {
        let admin = context.admin().await?;
        let shown = store_by_id(&admin, store).await?.store.unwrap_or_default().labels;
        let record = |label: &StoreLabel| Record {
            cells: vec![label.key.clone(), label.value.clone()],
            json: json!({ "name": label.key, "value": label.value }),
        };
        return context.output.records(&["label", "value"], shown.iter().map(record).collect());
    }
    change(context, store, Change::Label(change::Label { labels, remove })).await
}

/// Changes a store, and prints its new state.
async fn change(context: &mut Context, store: u64, change: Change) -> Result<(), Failure> {
    let view = context.admin().await?.change_store(store, change).await?;
    context.output.records(&COLUMNS, vec![record(&view)])
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::DrainBlocker;

    use super::*;

    #[test]
    fn a_row_shows_the_progress_of_a_drain_and_what_blocks_it() {
        let reason = "no other store can take it".to_owned();
        let view = StoreView {
            life: StoreLife::Draining as i32,
            drain_peers_total: 9,
            drain_peers_left: 2,
            blockers: vec![DrainBlocker { region_id: 7, reason, ..Default::default() }],
            ..StoreView::default()
        };
        let shown = record(&view);
        assert_eq!(shown.cells.len(), COLUMNS.len());
        assert_eq!(shown.cells[2], "draining");
        assert_eq!(shown.cells[9], "2 of 9 peers left, region 7: no other store can take it");
        assert_eq!(shown.json["blockers"][0]["region"], "7");
        assert!(!is_empty(&view));
    }

    #[test]
    fn notes_and_fields_of_a_store() {
        let view = StoreView { pending_peer_count: 3, ..StoreView::default() };
        assert_eq!(notes(&view), ["3 peers are catching up"]);
        let fields = fields(&view);
        let snapshots = fields.iter().find(|(name, _)| *name == "snapshots now");
        assert_eq!(
            snapshots.map(|(_, value)| &value[..]),
            Some("0 being sent, 0 received, 0 installed")
        );
    }
}
