//! `top`: the load of the stores, their slow, waiting and conflicting requests, the busiest regions
//! and the last events, from the scheduler.
//!
//! A terminal is redrawn in place. Its modes are not changed, so Ctrl-C leaves nothing to restore.

use std::cmp::Reverse;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use admin::Admin;
use doctor::network;
use futures::TryFutureExt;
use proto::flotillapb::RegionView;
use scheduler::overview::{Overview, Rate, Store};
use serde_json::{Value, json};

use super::region::bounds::Bounds;
use super::region::list;
use super::{format, problem_requests};
use crate::context::Context;
use crate::failure::Failure;
use crate::options::OutputFormat;
use crate::output::Output;
use crate::parse::duration;
use crate::progress;

const EVENTS_SHOWN: usize = 4;
const STORE_COLUMNS: [&str; 9] =
    ["store", "state", "leaders", "reads/s", "p99", "writes/s", "p99", "sync p99", "memory"];
const REGION_COLUMNS: [&str; 6] = ["region", "leader", "keys read/s", "written/s", "size", "from"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Time between updates
    #[arg(long, short, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    interval: Duration,
    /// Number of updates [default: until Ctrl-C for a table on a terminal, else 1]
    #[arg(long, short = 'n', value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Maximum number of regions, and of rows of slow, waiting and conflicting requests
    #[arg(long, short, default_value_t = 10)]
    limit: usize,
}

pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let admin = context.admin().await?;
    progress::end();
    let is_live = context.output.format == OutputFormat::Table && std::io::stdout().is_terminal();
    for update in 0..args.count.unwrap_or(if is_live { u64::MAX } else { 1 }) {
        if update > 0 {
            tokio::time::sleep(args.interval).await;
        }
        match Frame::request(&admin, args.limit).await {
            Ok(frame) if is_live => redraw(&frame.text())?,
            Ok(frame) => frame.print(&context.output)?,
            Err(failure) if is_live && update > 0 => {
                redraw(&format!("no update, trying again\n{failure}"))?;
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// Overwrites the screen with as much of `text` as fits.
fn redraw(text: &str) -> Result<(), Failure> {
    const HOME: &str = "\x1b[H";
    const ERASE_LINE: &str = "\x1b[2K";
    const ERASE_BELOW: &str = "\x1b[J";
    let (rows, columns) = console::Term::stdout().size();
    let mut screen = HOME.to_owned();
    for line in text.lines().take(usize::from(rows).saturating_sub(1)) {
        screen.extend([ERASE_LINE, &console::truncate_str(line, columns.into(), "…"), "\n"]);
    }
    let mut out = std::io::stdout().lock();
    write!(out, "{screen}{ERASE_BELOW}").and_then(|()| out.flush()).map_err(Failure::io("stdout"))
}

/// One update.
struct Frame {
    overview: Overview,
    /// The regions to show, the busiest first.
    regions: Vec<RegionView>,
    /// The rows of slow, waiting and conflicting requests that exceed the limit.
    hidden_requests: usize,
}

impl Frame {
    async fn request(admin: &Admin, limit: usize) -> Result<Frame, Failure> {
        let (mut overview, mut regions) = tokio::try_join!(
            network::overview(admin, None),
            admin.regions(Default::default()).err_into()
        )?;
        overview.events.truncate(EVENTS_SHOWN);
        let hidden_requests = overview.problem_requests.len().saturating_sub(limit);
        problem_requests::truncate(&mut overview.problem_requests, limit);
        regions.sort_by_key(|view| {
            Reverse((
                view.read_ops_rate.saturating_add(view.write_ops_rate),
                view.approximate_bytes,
            ))
        });
        regions.truncate(limit);
        Ok(Frame { overview, regions, hidden_requests })
    }

    fn print(&self, output: &Output) -> Result<(), Failure> {
        if let OutputFormat::Json | OutputFormat::Jsonl | OutputFormat::Table = output.format {
            return output.value(&self.json(), &self.text());
        }
        let stores = self.overview.stores.iter().map(store_cells);
        output.section("store", &STORE_COLUMNS, stores.collect())?;
        if let Some(rows) = problem_requests::cells(&self.overview) {
            output.section("request", &problem_requests::COLUMNS, rows)?;
        }
        let regions = self.regions.iter().map(|view| region_cells(view, Bounds::Exact));
        output.section("region", &REGION_COLUMNS, regions.collect())
    }

    fn text(&self) -> String {
        let Overview { time_ms, regions, operator_count, stores, events, .. } = &self.overview;
        let totals = format!(
            "{}  regions {}, without leader {}, operators {operator_count}, {}",
            format::time(*time_ms),
            regions.count,
            regions.without_leader,
            format::size(regions.bytes)
        );
        let events = events
            .iter()
            .map(|event| format!("{}  {}", format::time(event.time_ms), format::line(&event.text)));
        let mut stores = aligned(&STORE_COLUMNS, stores.iter().map(store_cells));
        if let Some(rows) = problem_requests::cells(&self.overview) {
            stores = [stores, aligned(&problem_requests::COLUMNS, rows.into_iter())].join("\n\n");
            if self.hidden_requests > 0 {
                stores += &format!("\nand {} more: see --limit", self.hidden_requests);
            }
        }
        let regions = self.regions.iter().map(|view| region_cells(view, Bounds::Table));
        let regions = aligned(&REGION_COLUMNS, regions);
        [totals, stores, regions, events.collect::<Vec<_>>().join("\n")].join("\n\n")
    }

    fn json(&self) -> Value {
        let rate = |rate: Rate| {
            json!({
                "per_second": rate.per_second.to_string(),
                "p50_us": rate.p50_us.to_string(),
                "p99_us": rate.p99_us.to_string(),
            })
        };
        let store = |store: &Store| {
            json!({
                "id": store.id.to_string(),
                "address": store.address,
                "state": store.state,
                "leaders": store.leaders,
                "regions": store.peers,
                "reads": rate(store.reads),
                "writes": rate(store.writes),
                "syncs": rate(store.syncs),
                "memory_bytes": store.memory_bytes.to_string(),
            })
        };
        json!({
            "time": format::time(self.overview.time_ms),
            "stores": self.overview.stores.iter().map(store).collect::<Value>(),
            "problem_requests": problem_requests::json(&self.overview),
            "regions": self.regions.iter().map(list::json_of).collect::<Value>(),
            "events": self.overview.events.iter().map(format::event_json).collect::<Value>(),
        })
    }
}

/// A table without borders.
fn aligned(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING).set_header(header).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

fn store_cells(store: &Store) -> Vec<String> {
    let latency = |rate: Rate| match rate.p99_us {
        0 => "-".to_owned(),
        us @ ..1000 => format!("{us} µs"),
        us => format::duration(us / 1000),
    };
    vec![
        store.id.to_string(),
        format::line(if store.is_busy && !store.is_silent { "busy" } else { &store.state }),
        store.leaders.to_string(),
        store.reads.per_second.to_string(),
        latency(store.reads),
        store.writes.per_second.to_string(),
        latency(store.writes),
        latency(store.syncs),
        format!("{} MiB", store.memory_bytes >> 20),
    ]
}

fn region_cells(view: &RegionView, bounds: Bounds) -> Vec<String> {
    let region = view.region.clone().unwrap_or_default();
    vec![
        region.id.to_string(),
        view.leader.map_or("-".to_owned(), |leader| leader.store_id.to_string()),
        view.read_ops_rate.to_string(),
        view.write_ops_rate.to_string(),
        format::size(view.approximate_bytes),
        bounds.short(&region.start_key),
    ]
}
