//! `region ls`: the regions as the scheduler knows them, one row each.

use proto::flotillapb::{ListRegionsRequest, RegionView};
use serde_json::{Value, json};

use super::bounds::Bounds;
use crate::context::Context;
use crate::failure::Failure;
use crate::options::OutputFormat;
use crate::output::{Record, note};
use crate::verbs::format;
use crate::verbs::scan::Range;

/// Regions printed as a table if `--limit` is not given.
const TABLE_LIMIT: usize = 200;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    range: Range,
    /// The range is of transactional keys
    #[arg(long)]
    txn: bool,
    /// Only regions with a peer on this store
    #[arg(long)]
    store: Option<u64>,
    /// Only regions with a problem, or with a running operator
    #[arg(long)]
    unsettled: bool,
    /// Maximum number of regions [default: all; 200 in a table]
    #[arg(long, short)]
    limit: Option<usize>,
}

/// The columns of [`record`].
pub(super) const COLUMNS: [&str; 9] =
    ["region", "from", "to", "epoch", "leader", "peers on", "size", "keys", "notes"];

pub(super) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let range = args.range.options(context)?;
    let admin = context.admin().await?;
    let is_txn = args.txn || context.options.txn;
    let encode = |key: bytes::Bytes| match is_txn && !key.is_empty() {
        true => proto::codec::encode(&key),
        false => key,
    };
    let request = ListRegionsRequest {
        store_id: args.store.unwrap_or_default(),
        start_key: encode(range.start),
        end_key: encode(range.end),
        ..ListRegionsRequest::default()
    };
    let mut found = admin.regions(request).await?;
    if args.unsettled {
        found.retain(|view| !notes(view).is_empty());
    }
    let uses_table_limit = args.limit.is_none() && context.output.format == OutputFormat::Table;
    let limit = if uses_table_limit { TABLE_LIMIT } else { args.limit.unwrap_or(usize::MAX) };
    let total = found.len();
    found.truncate(limit);
    let output = &context.output;
    let bounds = if is_txn { Bounds::for_keys(output) } else { Bounds::of(output) };
    output.records(&COLUMNS, found.iter().map(|view| record(view, bounds)).collect())?;
    bounds.explain_end(found.iter().filter_map(|view| view.region.as_ref()));
    if total > limit && uses_table_limit {
        note(&format!("{} more regions: see --limit", total - limit));
    }
    Ok(())
}

/// A region as one row.
pub(super) fn record(view: &RegionView, bounds: Bounds) -> Record {
    let region = view.region.clone().unwrap_or_default();
    let leader = view.leader.filter(|leader| leader.id != 0);
    let cells = vec![
        region.id.to_string(),
        bounds.short(&region.start_key),
        bounds.short(&region.end_key),
        format::epoch(&region),
        leader.map_or("-".to_owned(), |leader| leader.store_id.to_string()),
        format::peers(&region),
        format::size(view.approximate_bytes),
        format::count(view.approximate_keys),
        notes(view).join(", "),
    ];
    Record { cells, json: json_of(view) }
}

/// Problems of a region, and its running operator.
pub(super) fn notes(view: &RegionView) -> Vec<String> {
    let mut notes = Vec::new();
    if view.leader.is_none_or(|leader| leader.id == 0) {
        notes.push("no leader".to_owned());
    }
    if !view.placement.is_empty() {
        notes.push(view.placement.clone());
    }
    for down in &view.down_peers {
        let store = down.peer.map_or(0, |peer| peer.store_id);
        // The report of an idle region may be a minute old.
        let seconds = down.down_seconds.saturating_add(view.heard_ms_ago / 1000);
        notes.push(format!("store {store} down for {seconds} s"));
    }
    for pending in &view.pending_peers {
        notes.push(format!("store {} is catching up", pending.store_id));
    }
    for damaged in &view.damaged_peers {
        let store = damaged.peer.map_or(0, |peer| peer.store_id);
        let since = damaged.since_ms;
        notes.push(match damaged.has_lost_entries {
            true if damaged.has_diverged => format!("store {store} has diverged"),
            true => format!("store {store} has lost entries up to {}", damaged.index),
            false => format!("store {store} has wrong data since {}", format::time(since)),
        });
    }
    if let Some(operator) = &view.operator {
        notes.push(operator.description.clone());
    }
    notes
}

pub(crate) fn json_of(view: &RegionView) -> Value {
    let region = view.region.clone().unwrap_or_default();
    let epoch = region.region_epoch.unwrap_or_default();
    let peers = region.peers.iter().map(|peer| {
        json!({
            "id": peer.id.to_string(),
            "store": peer.store_id.to_string(),
            "role": peer.role().as_str_name(),
        })
    });
    let leader = view.leader.filter(|leader| leader.id != 0);
    let down = view.down_peers.iter().map(|down| {
        json!({
            "store": down.peer.map_or(0, |peer| peer.store_id).to_string(),
            "seconds": down.down_seconds.to_string(),
        })
    });
    let damaged = view.damaged_peers.iter().map(|damaged| {
        json!({
            "peer": damaged.peer.map_or(0, |peer| peer.id).to_string(),
            "store": damaged.peer.map_or(0, |peer| peer.store_id).to_string(),
            "lost_entries": damaged.has_lost_entries,
            "diverged": damaged.has_diverged,
            "since": (!damaged.has_lost_entries).then(|| format::time(damaged.since_ms)),
            "index": damaged.index.to_string(),
            "hash": format!("{:016x}", damaged.hash),
            "majority_hash": format!("{:016x}", damaged.majority_hash),
        })
    });
    json!({
        "id": region.id.to_string(),
        "start": crate::escape::show(&region.start_key),
        "end": crate::escape::show(&region.end_key),
        "conf_ver": epoch.conf_ver.to_string(),
        "version": epoch.version.to_string(),
        "peers": peers.collect::<Vec<_>>(),
        "leader_store": leader.map(|leader| leader.store_id.to_string()),
        "term": view.term.to_string(),
        "down": down.collect::<Vec<_>>(),
        "pending": view.pending_peers.iter().map(|p| p.store_id.to_string()).collect::<Vec<_>>(),
        "damaged": damaged.collect::<Vec<_>>(),
        "placement": view.placement,
        "lacks_copies": view.lacks_copies,
        "bytes": view.approximate_bytes.to_string(),
        "keys": view.approximate_keys.to_string(),
        "write_bytes_per_second": view.write_bytes_rate.to_string(),
        "read_bytes_per_second": view.read_bytes_rate.to_string(),
        "write_ops_per_second": view.write_ops_rate.to_string(),
        "read_ops_per_second": view.read_ops_rate.to_string(),
        "heard_ms_ago": view.heard_ms_ago.to_string(),
        "operator": view.operator.as_ref().map(format::operator_json),
    })
}

#[cfg(test)]
mod tests {
    use proto::metapb::{Peer, Region};
    use proto::pdpb::PeerStats;

    use super::*;

    #[test]
    fn a_row_has_notes_about_problems() {
        let peer = |id, store_id| Peer { id, store_id, ..Peer::default() };
        let region = Region { id: 7, peers: vec![peer(1, 1), peer(2, 4)], ..Region::default() };
        let mut view = RegionView { region: Some(region), ..RegionView::default() };
        assert_eq!(notes(&view), ["no leader"]);
        view.leader = Some(peer(1, 1));
        assert!(notes(&view).is_empty());
        view.pending_peers = vec![peer(2, 4)];
        let shown = record(&view, Bounds::Exact);
        assert_eq!(shown.cells.len(), COLUMNS.len());
        assert_eq!(shown.cells[4..6], ["1", "1 4"]);
        assert_eq!(shown.cells[8], "store 4 is catching up");
        assert_eq!(shown.json["leader_store"], "1");
        assert_eq!(shown.json["pending"][0], "4");
        view.pending_peers.clear();
        view.down_peers = vec![PeerStats { peer: Some(peer(2, 4)), down_seconds: 9 }];
        view.heard_ms_ago = 14_000;
        assert_eq!(notes(&view), ["store 4 down for 23 s"]);
        view.down_peers.clear();
        view.placement = "2 of 3 copies: no other store is up".to_owned();
        assert_eq!(notes(&view), ["2 of 3 copies: no other store is up"]);
    }
}
