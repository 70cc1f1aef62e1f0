//! Rounds of a watch against the commands of the real stores. The simulator adds the faults.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use client::{Change, Client, KeyRange, Settings, Watch};
use proto::codec::encode;
use proto::kvrpcpb::{CommitRequest, Context, Mutation, PrewriteRequest};
use proto::tikvpb::batch_commands_request::request::Cmd;

use crate::cluster::Cluster;
use crate::cluster::network::Reachable;
use crate::test_network::Network;

/// A watch of all keys in two regions. The stores do not tell it of writes.
struct Watched {
    network: Network,
    cluster: RefCell<Cluster>,
    client: Client,
    watch: Watch,
    latency_us: u64,
}

impl Watched {
    fn new(settings: Settings) -> Watched {
        let mut cluster = Cluster::with_two_regions(encode(b"m"));
        let network = Network::default();
        let (client, _) = network.client(settings, 1);
        let watch = client.watch(KeyRange::default(), cluster.timestamp());
        Watched { network, cluster: RefCell::new(cluster), client, watch, latency_us: 100 }
    }

    /// Returns the next changes, and how long they have taken.
    fn next(&mut self) -> (client::Result<Vec<Change>>, Duration) {
        let latency_us = self.latency_us..self.latency_us + 1;
        let mut servers = Reachable { cluster: &self.cluster, latency_us };
        let began = self.client.transport().now();
        let changes = self.network.run(&mut servers, self.watch.next());
        (changes, self.client.transport().now().since(began))
    }

    fn sleep(&self, time: Duration) {
        let mut servers = Reachable { cluster: &self.cluster, latency_us: 0..1 };
        self.network.run(&mut servers, self.client.transport().sleep(time));
    }

    fn context(&mut self, key: &Bytes) -> Option<Context> {
        let (region, _) =
            self.cluster.get_mut().locate(&client::core::RouteKey::At(encode(key)))?;
        Some(Context { region_id: region.id, ..Context::default() })
    }

    /// Returns the start timestamp.
    fn prewrite(&mut self, key: &Bytes, lock_ttl: u64) -> u64 {
        let start_version = self.cluster.get_mut().timestamp();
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
        self.cluster.get_mut().serve_command(Cmd::Prewrite(request));
        start_version
    }

    /// Commits two transactions, one in each region, at the same timestamp.
    fn commit_pair(&mut self, number: u64) -> [Change; 2] {
        let keys = ["z", "a"].map(|letter| Bytes::from(format!("{letter}{}", number * 37 % 101)));
        let started = keys.map(|key| (self.prewrite(&key, 3000), key));
        let commit_ts = self.cluster.get_mut().timestamp();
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
            self.cluster.get_mut().serve_command(Cmd::Commit(request));
            Change { commit_ts, start_ts, key, value: Some("value".into()) }
        })
    }
}

#[test]
fn a_backlog_is_delivered_in_order_within_the_memory_and_in_whole_timestamps() {
    let mut watched = Watched::new(Settings::default());
    let committed: Vec<Change> = (0..300).flat_map(|number| watched.commit_pair(number)).collect();
    watched.watch.set_memory_limit(50 * committed[0].size_bytes());
    let mut delivered = Vec::new();
    let mut rounds = 0;
    while rounds == 0 || watched.watch.is_behind() {
        let changes = watched.next().0.unwrap();
        assert!(changes.len() <= 64 && changes.len().is_multiple_of(2), "{}", changes.len());
        delivered.extend(changes);
        rounds += 1;
    }
    assert_eq!(delivered, committed);
    assert!((5..40).contains(&rounds), "{rounds} rounds");
}

#[test]
fn locks_are_left_alone_for_a_second_and_then_pushed_or_removed() {
    let budget = Duration::from_millis(900);
    let mut watched = Watched::new(Settings { budget, ..Settings::default() });
    let live = watched.prewrite(&"live".into(), 60_000);
    for number in 0..40 {
        watched.prewrite(&format!("dead{number}").into(), 500);
    }
    let committed = watched.commit_pair(1);
    assert_eq!((watched.next().0, watched.watch.cursor()), (Ok(vec![]), live));

    watched.sleep(budget);
    let reason = watched.next().0.unwrap_err().to_string();
    assert!(reason.contains("region ") && reason.contains("\"live\""), "{reason}");
    assert_eq!(watched.cluster.borrow().locked_keys().len(), 41);

    // This round comes too early to check the locks, so the call waits for the next one.
    watched.watch.read_now();
    let (changes, time) = watched.next();
    assert_eq!(changes.unwrap(), committed);
    assert!((1000..1300).contains(&(budget + time).as_millis()), "{time:?}");
    assert_eq!(watched.cluster.borrow().locked_keys(), [encode(b"live")]);
}

#[test]
fn the_cursor_of_an_idle_range_advances_and_its_rounds_become_rare() {
    let mut watched = Watched::new(Settings::default());
    let mut rounds = 0;
    let mut elapsed = Duration::ZERO;
    while elapsed < Duration::from_secs(600) {
        let before = watched.watch.cursor();
        let (changes, time) = watched.next();
        assert!(changes.unwrap().is_empty() && watched.watch.cursor() > before);
        elapsed += time;
        rounds += 1;
    }
    assert!((14..=18).contains(&rounds), "{rounds} rounds");
}

#[test]
fn slow_pages_are_read_one_at_a_time() {
    let mut watched = Watched::new(Settings::default());
    let mut round_trips = |latency_us| {
        watched.latency_us = latency_us;
        watched.watch.read_now();
        watched.next().1.as_micros() / u128::from(latency_us)
    };
    let side_by_side = Vec::from_iter((0..20).map(|_| round_trips(400_000)))[19];
    assert_eq!(Vec::from_iter((0..24).map(|_| round_trips(500_000)))[4..], [side_by_side + 1; 20]);
}
