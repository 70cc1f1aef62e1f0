//! Leaders report the size of their regions, and request a split if a region is too large or too
//! busy.

use raftstore::command::{RegionWrite, Request};
use raftstore::keys::RawCf;
use raftstore::msg::SplitRequest;
use raftstore::raw_value::UnixMs;
use raftstore::scan::is_valid_split_key;

use super::cluster::{Cluster, header, put, region};

fn small_regions() -> Cluster {
    Cluster::led_by_with(1, |config| {
        config.region_max_bytes = 8000;
        config.region_part_bytes = 4000;
        config.region_heartbeat_ticks = 40;
        // Only periodic reports.
        config.hibernate_ticks = 100_000;
    })
}

/// Puts `count` values of 94 bytes under keys of 6 bytes.
fn fill(cluster: &mut Cluster, from: u64, count: u64) {
    for i in from..from + count {
        cluster.write_applied(1, put(&format!("{i:06}"), &"v".repeat(94)));
    }
}

fn requests(cluster: &mut Cluster) -> Vec<SplitRequest> {
    std::mem::take(&mut cluster.node(1).seen.split_requests)
}

#[test]
fn the_leader_reports_size_and_flow() {
    let mut cluster = small_regions();
    cluster.tick(41);
    cluster.node(1).seen.heartbeats.clear();
    fill(&mut cluster, 0, 20);
    cluster.tick(41);
    let heartbeat = cluster.node(1).seen.heartbeats.pop().unwrap();
    assert_eq!((heartbeat.approximate_bytes, heartbeat.approximate_keys), (2000, 20));
    let flow = heartbeat.flow;
    assert_eq!((flow.bytes_written, flow.keys_written, flow.interval_ms), (2000, 20, 2000));
    let status = cluster.status(1);
    assert_eq!((status.approximate_bytes, status.approximate_keys), (2000, 20));
}

#[test]
fn reads_are_reported_too() {
    let mut cluster = small_regions();
    cluster.tick(41);
    cluster.node(1).seen.heartbeats.clear();
    fill(&mut cluster, 0, 1);
    for _ in 0..5 {
        let count = |grant: raftstore::Grant<'_>| grant.meter.count(b"000000", 94);
        let read = cluster.reader(1).read_granted(&header(), || cluster.now, count);
        assert_eq!(read, Ok(()));
    }
    let permit = cluster.ask_read(1);
    cluster.settle();
    let permit = permit.take().unwrap().unwrap();
    assert_eq!(permit.read_granted(|grant| grant.meter.count(b"000001", 0)), Ok(()));
    cluster.tick(41);
    let flow = cluster.node(1).seen.heartbeats.pop().unwrap().flow;
    assert_eq!((flow.bytes_read, flow.keys_read), (506, 6));
}

#[test]
fn overwritten_data_are_noticed_by_a_size_check() {
    let mut cluster = small_regions();
    for _ in 0..12 {
        fill(&mut cluster, 0, 10);
    }
    assert_eq!(cluster.status(1).approximate_bytes, 12_000, "growth counts upwards");
    cluster.tick(41);
    assert_eq!(cluster.status(1).approximate_bytes, 1000);
    assert_eq!(requests(&mut cluster), []);
}

#[test]
fn the_expiry_of_one_large_value_is_noticed_by_a_size_check() {
    let mut cluster = small_regions();
    let mutate = |cluster: &mut Cluster, mutation| {
        cluster.write_applied(1, Request::Mutate { mutations: vec![mutation], session: None });
        cluster.tick(41);
    };
    fill(&mut cluster, 0, 20);
    let next_expiry =
        |cluster: &mut Cluster| cluster.status(1).summary.unwrap().expiries.earliest();
    assert_eq!(next_expiry(&mut cluster), None);
    let cf = RawCf::Default;
    let value = vec![0; 5000].into();
    let now = UnixMs(1);
    mutate(
        &mut cluster,
        RegionWrite::PutExpiring { cf, key: "large".into(), value, expires_at: now },
    );
    assert_eq!(next_expiry(&mut cluster), Some(now.0));
    assert!(cluster.status(1).approximate_bytes > 7000);
    mutate(&mut cluster, RegionWrite::DeleteExpired { cf, key: "large".into(), now });
    assert_eq!(cluster.status(1).approximate_bytes, 2000);
}

#[test]
fn a_region_that_is_too_large_requests_a_split_until_it_happens() {
    let mut cluster = small_regions();
    fill(&mut cluster, 0, 120);
    cluster.tick(25);
    let asked = requests(&mut cluster);
    let [SplitRequest { region: asked_region, keys }] = &asked[..] else { panic!("{asked:?}") };
    assert_eq!(**asked_region, region());
    assert_eq!(keys.len(), 2, "12 000 bytes in regions of 4 000");
    assert!(keys.iter().all(|key| is_valid_split_key(asked_region, key)));
    let before = |cut: &[u8]| (0..120).filter(|i| format!("{i:06}").as_bytes() < cut).count();
    assert_eq!(keys.iter().map(|cut| before(cut)).collect::<Vec<_>>(), [40, 80]);
    // The request is not answered, and there are no more writes.
    cluster.tick(20 * 11);
    assert_eq!(requests(&mut cluster), asked, "asked again");
}

#[test]
fn the_parts_of_a_split_by_size_know_their_sizes_without_another_check() {
    let mut cluster = small_regions();
    fill(&mut cluster, 0, 120);
    cluster.tick(25);
    cluster.node(1).seen.heartbeats.clear();
    cluster.answer_split_requests(1);
    cluster.until_led();
    let reports = &cluster.node(1).seen.heartbeats;
    assert!(reports.len() >= 3);
    for report in reports {
        assert_eq!((report.approximate_bytes, report.size_unknown), (4000, false), "{report:?}");
    }
}

#[test]
fn a_busy_region_is_split_where_its_load_is_halved() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.split_check_ticks = 4;
        config.split_requests_per_second = 200;
    });
    for second in 0..20 {
        for i in 0..50 {
            let key = if i % 2 == 0 { "cold" } else { "warm" };
            let _slot =
                cluster.write(1, put(&format!("{key}{:04}", (second * 50 + i) % 1000), "v"));
        }
        cluster.settle();
        cluster.tick(4);
    }
    let asked = requests(&mut cluster);
    assert!(!asked.is_empty(), "250 requests per second");
    let cut = &asked[0].keys[0];
    assert!(cut[..] > b"cold02"[..] && cut[..] < b"warm08"[..], "{cut:?}");
}

#[test]
fn a_region_reports_when_it_becomes_idle_and_says_what_is_measured() {
    let mut cluster = Cluster::led_by_with(1, |config| config.region_heartbeat_ticks = 100_000);
    assert!(cluster.node(1).seen.heartbeats[0].size_unknown, "a new leader");
    cluster.tick(25);
    fill(&mut cluster, 0, 20);
    cluster.node(1).seen.heartbeats.clear();
    cluster.tick(100);
    let [report] = &cluster.node(1).seen.heartbeats[..] else { panic!("one report is expected") };
    assert!(report.idle && !report.size_unknown);
    assert_eq!((report.approximate_bytes, report.unmeasured_bytes), (2000, 2000));
}
