//! Rounds of a watch against the commands of the real stores. The simulator adds the faults.

use std::time::Duration;

use bytes::Bytes;
use client::Change;
use client::core::{Core, Instant};
use client::txn::Machine;
use client::watch::feed::{Feed, Round};
use proto::codec::encode;
use proto::kvrpcpb::{CommitRequest, Context, Mutation, PrewriteRequest};
use proto::tikvpb::batch_commands_request::request::Cmd;

use crate::cluster::Cluster;
use crate::cluster::driver::{MachineDriver, settings};

/// A watch of all keys in two regions.
struct Watched {
    cluster: Cluster,
    core: Core,
    feed: Feed,
}

impl Watched {
    fn new() -> Watched {
        let mut cluster = Cluster::with_two_regions(encode(b"m"));
        let feed = Feed::new(
            Default::default(),
            cluster.timestamp(),
            Instant(cluster.clock_ms * 1_000_000),
        );
        Watched { cluster, core: Core::new(settings(), 1), feed }
    }

    fn now(&self) -> Instant {
        Instant(self.cluster.clock_ms * 1_000_000)
    }

    fn context(&mut self, key: &Bytes) -> Option<Context> {
        let (region, _) = self.cluster.locate(&client::core::RouteKey::At(encode(key)))?;
        Some(Context { region_id: region.id, ..Context::default() })
    }

    /// Returns the start timestamp.
    fn prewrite(&mut self, key: &Bytes, lock_ttl: u64) -> u64 {
        let start_version = self.cluster.timestamp();
        let request = PrewriteRequest {
            context: self.context(key),
            mutations: vec![Mutation {
                key: key.clone(),
                value: "value".into(),
                ..Mutation::default()
            }],
            primary_lock: key.clone(),
            start_version,
            min_commit_ts: start_version + 1,
            lock_ttl,
            ..PrewriteRequest::default()
        };
        self.cluster.serve_command(Cmd::Prewrite(request));
        start_version
    }

    /// Commits two transactions, one in each region, at the same timestamp.
    fn commit_pair(&mut self, number: u64) -> [Change; 2] {
        let keys = ["z", "a"].map(|letter| Bytes::from(format!("{letter}{}", number * 37 % 101)));
        let started = keys.map(|key| (self.prewrite(&key, 3000), key));
        let commit_ts = self.cluster.timestamp();
        started.map(|(start_ts, key)| {
            let context = self.context(&key);
            let keys = vec![key.clone()];
            let request = CommitRequest {
                context,
                keys,
                start_version: start_ts,
                commit_version: commit_ts,
                ..Default::default()
            };
            self.cluster.serve_command(Cmd::Commit(request));
            Change { commit_ts, start_ts, key, value: Some("value".into()) }
        })
    }

    fn round(&mut self) -> Vec<Change> {
        let round = |_: &_, _| Round::new(self.feed.clone(), settings().budget);
        let driver = MachineDriver::start(&self.cluster, round);
        let (feed, changes) = driver.finish(&mut self.cluster, &mut self.core);
        self.feed = feed;
        changes.expect("there are no faults")
    }
}

#[test]
fn a_backlog_is_delivered_in_order_within_the_memory_and_in_whole_timestamps() {
    let mut watched = Watched::new();
    let committed: Vec<Change> = (0..300).flat_map(|number| watched.commit_pair(number)).collect();
    watched.feed.bytes_max = 50 * committed[0].size_bytes();
    let mut delivered = Vec::new();
    let mut rounds = 0;
    while rounds == 0 || watched.feed.is_behind() {
        let changes = watched.round();
        assert!(changes.len() <= 64 && changes.len().is_multiple_of(2), "{}", changes.len());
        delivered.extend(changes);
        rounds += 1;
    }
    assert_eq!(delivered, committed);
    assert!((5..40).contains(&rounds), "{rounds} rounds");
}

#[test]
fn locks_are_left_alone_for_a_second_and_then_pushed_or_removed() {
    let mut watched = Watched::new();
    let live = watched.prewrite(&"live".into(), 60_000);
    for number in 0..40 {
        watched.prewrite(&format!("dead{number}").into(), 500);
    }
    let committed = watched.commit_pair(1);
    for _ in 0..3 {
        assert_eq!((watched.round(), watched.feed.cursor()), (vec![], live));
    }
    let (_, reason) = watched.feed.held(watched.now()).expect("a lock holds the cursor");
    assert!(reason.contains("region ") && reason.contains("\"live\""), "{reason}");
    assert_eq!(watched.cluster.locked_keys().len(), 41);
    assert!(watched.feed.next_round().1 <= watched.now() + Duration::from_secs(1));
    watched.cluster.clock_ms += 1000;
    assert_eq!(watched.round(), committed);
    assert_eq!(watched.cluster.locked_keys(), [encode(b"live")]);
}

#[test]
fn the_cursor_of_an_idle_range_advances_and_its_rounds_become_rare() {
    let mut watched = Watched::new();
    let mut rounds = 0;
    let end = watched.now() + Duration::from_secs(600);
    while watched.now() < end {
        let before = watched.feed.cursor();
        assert!(watched.round().is_empty() && watched.feed.cursor() > before);
        watched.cluster.clock_ms = watched.feed.next_round().1.0 / 1_000_000;
        rounds += 1;
    }
    assert!((14..=18).contains(&rounds), "{rounds} rounds");
}

#[test]
fn slow_pages_are_read_one_at_a_time() {
    let mut watched = Watched::new();
    let mut most_in_flight = |step_ms| {
        let round = |_: &_, _| Round::new(watched.feed.clone(), settings().budget);
        let mut driver = MachineDriver::start(&watched.cluster, round);
        let mut most = 0;
        while !driver.step(&mut watched.cluster, &mut watched.core) {
            watched.cluster.clock_ms += step_ms;
            most = most.max(driver.task_count());
        }
        watched.feed = driver.machine.finish().0;
        most
    };
    assert_eq!((0..20).map(|_| most_in_flight(1)).max(), Some(2));
    assert_eq!(Vec::from_iter((0..24).map(|_| most_in_flight(500)))[4..], [1; 20]);
}
