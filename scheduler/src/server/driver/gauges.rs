//! The gauges of the whole cluster, which only the leading scheduler reports.

use metrics::Metric;
use proto::internalpb::Machines;

use super::Driver;
use crate::core::Scheduler;
use crate::overview::{Overview, RegionTotals, Selection, Store};

impl Driver {
    /// The gauges of the cluster, if this member serves. Does not wait for a quorum.
    pub(in crate::server) async fn gauges(&self) -> Option<Vec<Metric>> {
        let no_band = Selection { count: Some(0), ..Selection::default() };
        let begin = |core: &Scheduler, now_ms| Ok(core.begin_overview(no_band, now_ms));
        let Overview { regions, stores, gateways, operator_count, .. } =
            self.unconfirmed_walk(begin).await.ok()?.1.ok()?;
        let read = |core: &mut Scheduler, now_ms| {
            let breaks = core.breaks().breaks.clone();
            (core.stores().count(), core.backup_ages_ms(now_ms), breaks, core.gc_lag_ms(now_ms))
        };
        let (_, (registered, backup_ages_ms, breaks, gc_lag_ms)) = self.unconfirmed(read).ok()?;
        let group = self.group().await.ok()?;
        let survey = |core: &Scheduler, now_ms| Ok(core.begin_survey(&group, &[], now_ms));
        let Machines { machines, domains, .. } =
            self.unconfirmed_walk(survey).await.ok()?.1.ok()?;
        let needed_machines = machines.iter().filter(|one| !one.needed_for.is_empty()).count();
        let needed_domains = domains.iter().filter(|one| !one.needed_for.is_empty()).count();
        let silent = stores.iter().filter(|store| store.is_silent).count();
        let silent_gateways = gateways.iter().filter(|gateway| gateway.is_silent).count();
        let mut gauges = region_gauges(&regions);
        gauges.extend([
            gauge("stores", "Stores ever registered.", registered),
            gauge("stores_silent", "Stores whose heartbeat is overdue.", silent),
            Metric::gauge(
                "disk_used_percent_max",
                "The used part of the fullest disk of a store that reports.",
                stores.iter().filter_map(disk_used_percent).max().unwrap_or(0),
            ),
            Metric::gauge(
                "gc_lag_seconds",
                "How long garbage collection is held back beyond the life time of versions.",
                gc_lag_ms / 1000,
            ),
            gauge("machines", "Nodes, separate stores and separate schedulers.", machines.len()),
            gauge("machines_needed", "Machines that may not fail now.", needed_machines),
            gauge("domains", "Zones, and other values of the location labels.", domains.len()),
            gauge("domains_needed", "Domains that may not fail now.", needed_domains),
            gauge("gateways_running", "Gateways that report.", gateways.len() - silent_gateways),
            gauge(
                "gateways_silent",
                "Gateways that have stopped reporting within the last hour, and have not left.",
                silent_gateways,
            ),
            gauge("operators", "Operators under way.", operator_count),
            gauge("backups", "Continuous backups that nobody has ended.", backup_ages_ms.len()),
            Metric::gauge(
                "backup_age_seconds",
                "Age of the last restorable moment of the continuous backup that lags most.",
                backup_ages_ms.iter().max().map_or(0, |ms| ms / 1000),
            ),
            gauge(
                "history_breaks_open",
                "Unfinished restores, imports, recoveries and deletions of ranges.",
                breaks.iter().filter(|one| one.is_open()).count(),
            ),
            gauge(
                "heartbeat_streams",
                "Stores with an open stream of region heartbeats.",
                self.instructions.len(),
            ),
        ]);
        Some(gauges)
    }
}

fn gauge(name: &'static str, help: &'static str, value: usize) -> Metric {
    Metric::gauge(name, help, value as u64)
}

fn region_gauges(regions: &RegionTotals) -> Vec<Metric> {
    vec![
        gauge(
            "regions",
            "Regions with a peer on this store; at a scheduler, all regions.",
            regions.count,
        ),
        gauge(
            "regions_without_leader",
            "Regions without a known leader or a live majority.",
            regions.without_leader,
        ),
        gauge(
            "regions_lacking_copies",
            "Regions with fewer working voters than they should have.",
            regions.lacking_copies,
        ),
    ]
}

fn disk_used_percent(store: &Store) -> Option<u64> {
    let used_bytes = store.disk_capacity_bytes.saturating_sub(store.disk_available_bytes);
    used_bytes.checked_div(store.disk_capacity_bytes / 100).filter(|_| !store.is_silent)
}
