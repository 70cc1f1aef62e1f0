//! A model of the cluster: versions with snapshot isolation, behind delays and failures.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use client::core::txn::LOGICAL_BITS;
use client::{Pair, ScanOptions};
use etcd::api::Event;
use etcd::core::{Error, Page, Result, Row, Space, Store, Transaction};
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use prost::Message;
use proto::flotillapb::HistoryBreaks;

use super::history::History;
use crate::executor::{Clock, lock};
use crate::rng::Rng;

/// The row of a key whose region loses its majority.
pub(super) const UNREADABLE: &str = "k/unreadable";
pub(super) const PREFIX: &str = "etcd/";
const START_UNIX_MS: u64 = 1_800_000_000_000;

/// The versions of each key with their commit timestamps, the newest last.
pub(super) type Versions = BTreeMap<Bytes, Vec<(u64, Option<Bytes>)>>;

/// A part of a record that has events.
#[derive(Message)]
struct Events {
    #[prost(message, repeated, tag = 1)]
    events: Vec<Event>,
}

/// A commit on its way. It arrives also if its gateway is killed.
pub(super) struct Commit {
    start_ts: u64,
    rows: Vec<Row>,
    space: Space,
    pub(super) delay: Duration,
    outcome: oneshot::Sender<Result>,
}

pub(super) struct State {
    pub(super) rng: Rng,
    /// The share of requests that fail, per mille.
    pub(super) failure_rate: u64,
    pub(super) outage_until: Duration,
    /// A commit that may not use this space is refused.
    pub(super) needed_space: Space,
    /// Until this time, reads of the row [`UNREADABLE`] get no answer.
    pub(super) unreadable_until: Duration,
    /// Until this time, commits to the rows of keys wait, so the log is not applied.
    pub(super) unwritable_until: Duration,
    /// Every commit takes this long besides its way.
    pub(super) commit_time: Duration,
    /// Each byte of a scan takes this long on its connection, where later reads wait behind it.
    pub(super) byte_time: Duration,
    pub(super) versions: Versions,
    pub(super) breaks: Arc<HistoryBreaks>,
    pub(super) cluster_id: u64,
    /// How far the scheduler's clock has been set forward.
    pub(super) clock_step: Duration,
    last_ts: u64,
    /// Timestamps are ahead of the clock, and advance at half of its speed until this time.
    ahead_until: Duration,
    safe_point: u64,
}

pub(super) struct Cluster {
    pub(super) state: Mutex<State>,
    pub(super) history: Mutex<History>,
    clock: Clock,
    commits: mpsc::UnboundedSender<Commit>,
}

impl Cluster {
    pub(super) fn new(rng: Rng, clock: Clock, commits: mpsc::UnboundedSender<Commit>) -> Cluster {
        let (versions, outage_until, unreadable_until) = Default::default();
        let state = State {
            rng,
            failure_rate: 0,
            needed_space: Space::Free,
            outage_until,
            unreadable_until,
            unwritable_until: Duration::ZERO,
            commit_time: Duration::ZERO,
            byte_time: Duration::ZERO,
            versions,
            breaks: Arc::default(),
            cluster_id: 1,
            clock_step: Duration::ZERO,
            last_ts: 0,
            ahead_until: Duration::ZERO,
            safe_point: 0,
        };
        Cluster { state: state.into(), history: Mutex::default(), clock, commits }
    }

    pub(super) fn timestamp(&self, state: &mut State) -> u64 {
        let time = self.clock.now() + state.ahead_until.saturating_sub(self.clock.now()) / 2;
        let unix_ms = START_UNIX_MS + (time + state.clock_step).as_millis() as u64;
        state.last_ts = (state.last_ts + 1).max(unix_ms << LOGICAL_BITS);
        state.last_ts
    }

    /// Makes the timestamps jump as a new leader of the schedulers does.
    pub(super) fn change_scheduler(&self) {
        let state = &mut *lock(&self.state);
        let jump = Duration::from_millis(state.rng.between(1_500, 3_000));
        state.ahead_until = state.ahead_until.max(self.clock.now()) + 2 * jump;
    }

    /// Moves the safe point to the present, as an administrator can.
    pub(super) fn collect_garbage(&self) {
        let state = &mut *lock(&self.state);
        state.safe_point = state.last_ts;
        state.versions.retain(|_, versions| versions.last().is_some_and(|last| last.1.is_some()));
    }

    /// The time that the stores need to commit these rows.
    fn commit_time(&self, rows: &[Row]) -> Duration {
        let state = lock(&self.state);
        let stall = state.unwritable_until.saturating_sub(self.clock.now());
        let writes_keys = rows.iter().any(|(key, _)| key.starts_with(b"k/"));
        if writes_keys { state.commit_time + stall } else { state.commit_time }
    }

    pub(super) fn apply(&self, Commit { start_ts, rows, space, outcome, .. }: Commit) {
        let state = &mut *lock(&self.state);
        let is_newer = |(key, _): &Row| {
            state.versions.get(key).and_then(|all| all.last()).is_some_and(|last| last.0 > start_ts)
        };
        if space < state.needed_space {
            return drop(outcome.send(Err(Error::NoSpace)));
        }
        if start_ts < state.safe_point {
            return drop(outcome.send(Err(too_old())));
        } else if rows.iter().any(is_newer) {
            return drop(outcome.send(Err(client::Error::RolledBack("a conflict".into()).into())));
        }
        let commit_ts = self.timestamp(state);
        for (key, value) in rows.into_iter().collect::<BTreeMap<_, _>>() {
            let kind = key.strip_prefix(b"l/").and_then(|rest| rest.get(34));
            if let (Some(b'e'), Some(value)) = (kind, value.clone()) {
                let Events { events } = Events::decode(value).expect("they are events");
                let only_deletes = events.iter().all(|event| event.is_delete);
                assert!(space == Space::Free || only_deletes, "a put uses the reserve");
                lock(&self.history).append(events, self.clock.now());
            }
            state.versions.entry(key).or_default().push((commit_ts, value));
        }
        drop(outcome.send(Ok(())));
    }

    /// The number of records that have a part, and of the rows of leases.
    pub(super) fn leftovers(&self) -> (usize, usize) {
        let state = lock(&self.state);
        let live = || state.versions.iter().filter(|(_, all)| visible(all, u64::MAX).is_some());
        let records: BTreeSet<_> =
            live().filter_map(|(key, _)| key.strip_prefix(b"l/")?.get(..33)).collect();
        let of_lease =
            |key: &Bytes| [b"d/", b"s/", b"t/"].iter().any(|kind| key.starts_with(*kind));
        (records.len(), live().filter(|(key, _)| of_lease(key)).count())
    }
}

fn too_old() -> Error {
    client::Error::TooOld("below the safe point".to_owned()).into()
}

fn visible(versions: &[(u64, Option<Bytes>)], timestamp: u64) -> Option<Bytes> {
    versions.iter().rfind(|(commit_ts, _)| *commit_ts <= timestamp)?.1.clone()
}

/// The way from one gateway to the cluster.
#[derive(Clone)]
pub(super) struct Connection {
    cluster: Arc<Cluster>,
    latency: Duration,
    /// The record of breaks that has come with the last timestamp.
    breaks: Arc<Mutex<Arc<HistoryBreaks>>>,
    /// The time at which all pages that are on their way have arrived.
    busy_until: Arc<Mutex<Duration>>,
}

impl Connection {
    pub(super) fn new(cluster: &Arc<Cluster>, latency: Duration) -> Arc<Connection> {
        Arc::new(Connection {
            cluster: Arc::clone(cluster),
            latency,
            breaks: Arc::default(),
            busy_until: Arc::default(),
        })
    }

    fn delay(&self) -> Duration {
        let mut state = lock(&self.cluster.state);
        let outage = state.outage_until.saturating_sub(self.cluster.clock.now());
        outage + self.latency * state.rng.between(50, 150) as u32 / 100
    }

    /// Makes the answers to reads wait until a page has arrived.
    fn occupy(&self, time: Duration) {
        let mut busy_until = lock(&self.busy_until);
        *busy_until = self.cluster.clock.now().max(*busy_until) + time;
    }

    fn fails(&self) -> bool {
        let state = &mut *lock(&self.cluster.state);
        state.rng.chance(state.failure_rate)
    }

    async fn request<T>(&self, answer: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        self.cluster.clock.sleep(self.delay()).await;
        if self.fails() {
            return Err(client::Error::Unreachable("a simulated failure".to_owned()).into());
        }
        let answer = answer(&mut lock(&self.cluster.state));
        self.cluster.clock.sleep(self.delay()).await;
        answer
    }
}

impl Store for Connection {
    fn begin(&self) -> BoxFuture<'_, Result<Arc<dyn Transaction>>> {
        Box::pin(async {
            let allocate =
                |state: &mut State| Ok((self.cluster.timestamp(state), Arc::clone(&state.breaks)));
            let (timestamp, breaks) = self.request(allocate).await?;
            if breaks.revision > lock(&self.breaks).revision {
                *lock(&self.breaks) = breaks;
            }
            Ok(Arc::new(Snapshot { connection: self.clone(), timestamp, is_over: false.into() })
                as _)
        })
    }

    fn breaks(&self) -> BoxFuture<'_, Result<Arc<HistoryBreaks>>> {
        Box::pin(async { Ok(Arc::clone(&lock(&self.breaks))) })
    }

    fn prefix(&self) -> Bytes {
        PREFIX.into()
    }

    fn cluster_id(&self) -> u64 {
        lock(&self.cluster.state).cluster_id
    }

    fn has_space(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(self.request(|state| Ok(state.needed_space == Space::Free)))
    }

    fn now(&self) -> Duration {
        self.cluster.clock.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.cluster.clock.sleep(time)
    }
}

struct Snapshot {
    connection: Connection,
    timestamp: u64,
    is_over: AtomicBool,
}

impl Snapshot {
    async fn read<T>(&self, read: impl FnOnce(&mut State) -> T) -> Result<T> {
        assert!(!self.is_over.load(Ordering::Relaxed), "a transaction reads after its commit");
        let checked = |state: &mut State| match self.timestamp < state.safe_point {
            true => Err(too_old()),
            false => Ok((read(state), *lock(&self.connection.busy_until))),
        };
        let (found, arrival) = self.connection.request(checked).await?;
        let clock = &self.connection.cluster.clock;
        if arrival > clock.now() {
            clock.sleep(arrival - clock.now()).await;
        }
        Ok(found)
    }
}

impl Transaction for Snapshot {
    fn timestamp(&self) -> u64 {
        self.timestamp
    }

    fn get(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>> {
        Box::pin(async move {
            let Cluster { state, clock, .. } = &*self.connection.cluster;
            if keys.iter().any(|key| key == UNREADABLE) {
                let time = lock(state).unreadable_until.saturating_sub(clock.now());
                clock.sleep(time).await;
            }
            let read = |state: &mut State| {
                let value = |key: &Bytes| visible(state.versions.get(key)?, self.timestamp);
                keys.iter().filter_map(|key| Some((key.clone(), value(key)?))).collect()
            };
            self.read(read).await
        })
    }

    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        let ScanOptions { start, end, limit, reverse, keys_only } = options;
        Box::pin(self.read(move |state| {
            let size = *state.rng.pick(&[3, 20, u64::MAX]);
            let limit = size.min(limit.unwrap_or(u64::MAX)) as usize;
            let found = state.versions.range(start..end).filter_map(|(key, versions)| {
                let value = visible(versions, self.timestamp)?;
                Some((key.clone(), if keys_only { Bytes::new() } else { value }))
            });
            let pairs: Vec<Pair> = match reverse {
                true => found.rev().take(limit).collect(),
                false => found.take(limit).collect(),
            };
            let page = Page { is_last: pairs.len() < limit, pairs };
            self.connection.occupy(state.byte_time * page.bytes() as u32);
            page
        }))
    }

    fn commit(&self, rows: Vec<Row>, space: Space) -> BoxFuture<'_, Result> {
        Box::pin(async move {
            assert!(!self.is_over.swap(true, Ordering::Relaxed), "a transaction commits twice");
            let connection = &self.connection;
            connection.request(|_| Ok(())).await?;
            // A commit without an answer may arrive long after its gateway has gone on.
            let is_lost = connection.fails();
            let lateness = lock(&connection.cluster.state).rng.pick(&[0, 0, 5, 300]).to_owned();
            let late = Duration::from_millis(if is_lost { lateness } else { 0 });
            let (outcome, committed) = oneshot::channel();
            let delay = connection.delay() + late + connection.cluster.commit_time(&rows);
            let commit = Commit { start_ts: self.timestamp, rows, space, delay, outcome };
            connection.cluster.commits.unbounded_send(commit).expect("the cluster runs");
            connection.cluster.clock.sleep(2 * connection.delay()).await;
            if is_lost {
                return Err(client::Error::Undetermined("a lost answer".to_owned()).into());
            }
            committed.await.expect("the cluster answers")
        })
    }
}
