//! A model of the cluster: versions with snapshot isolation, behind delays and failures.
//!
//! As in a real store, a commit of one phase gets the lowest timestamp that no read has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use client::timestamp::LOGICAL_BITS;
use client::{Pair, ScanOptions};
use etcd::core::{Append, Error, Page, Result, Row, Space, Store, Transaction};
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use proto::flotillapb::HistoryBreaks;

use super::blobs::{self, kind_of_part};
use super::history::History;
use super::machine_clock::MachineClock;
use crate::executor::{Clock, lock};
use crate::rng::Rng;

/// The row of a key whose region loses its majority.
pub(super) const UNREADABLE: &str = "k/unreadable";
pub(super) const PREFIX: &str = "etcd/";
const START_UNIX_MS: u64 = 1_800_000_000_000;
const BLOCK_TIMESTAMPS: u64 = 200;
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);

/// The versions of each key with their commit timestamps, the newest last.
pub(super) type Versions = BTreeMap<Bytes, Vec<(u64, Option<Bytes>)>>;

/// The value of each key at one moment.
pub(super) type Values = BTreeMap<Bytes, Bytes>;

struct Write {
    start_ts: u64,
    rows: Vec<Row>,
    space: Space,
    /// It appends a record, so its first key must not exist.
    is_record: bool,
    commit_ts_min: Option<u64>,
}

/// A commit on its way. It arrives also if its gateway is killed.
pub(super) struct Commit {
    write: Write,
    pub(super) delay: Duration,
    outcome: oneshot::Sender<Result<u64>>,
}

pub(super) struct State {
    pub(super) rng: Rng,
    /// The share of requests that fail, per mille.
    pub(super) failure_rate: u64,
    /// The share of commits that get no answer, if it differs from that.
    pub(super) lost_answer_rate: Option<u64>,
    pub(super) outage_until: Duration,
    /// A commit that may not use this space is refused.
    pub(super) needed_space: Space,
    /// Until this time, reads of the row [`UNREADABLE`] get no answer.
    pub(super) unreadable_until: Duration,
    /// Until this time, commits to the rows of keys wait, so the log is not applied.
    pub(super) unwritable_until: Duration,
    /// Every commit takes this long besides its way.
    pub(super) commit_time: Duration,
    /// Every read and every call of the scheduler waits this long for a ping to a follower.
    pub(super) confirmation_time: Duration,
    /// Each byte of a scan or a blob takes this long on its connection, where later reads wait.
    pub(super) byte_time: Duration,
    pub(super) versions: Versions,
    pub(super) breaks: Arc<HistoryBreaks>,
    pub(super) cluster_id: u64,
    /// The gateway whose node leads the end of the log.
    pub(super) log_leader: usize,
    /// How far the scheduler's clock has been set forward.
    pub(super) clock_step: Duration,
    /// Delays and pages do not vary, and each record has one phase.
    pub(super) is_steady: bool,
    pub(super) version_life: Duration,
    /// The number of commits, and of requests for timestamps.
    pub(super) durable_calls: u64,
    /// The number of keys and events that gateways have read, by their rows or parts.
    pub(super) data_reads: u64,
    /// The number of blobs that were read by their keys, and not by a scan.
    pub(super) blob_gets: u64,
    /// The size of the values that were read, for each kind of the parts of records.
    pub(super) read_bytes: BTreeMap<u8, usize>,
    /// The parts of records that have continued a lost log after its repair had begun. No gateway
    /// knows of them, so they may stay until the next repair.
    late_parts: BTreeSet<Bytes>,
    last_ts: u64,
    /// The highest timestamp at which a transaction has read.
    read_ts: u64,
    /// The commit timestamp of the last record.
    record_ts: u64,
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
            lost_answer_rate: None,
            needed_space: Space::Free,
            outage_until,
            unreadable_until,
            unwritable_until: Duration::ZERO,
            commit_time: Duration::ZERO,
            confirmation_time: Duration::ZERO,
            byte_time: Duration::ZERO,
            versions,
            breaks: Arc::default(),
            cluster_id: 1,
            log_leader: 0,
            clock_step: Duration::ZERO,
            is_steady: false,
            version_life: Duration::from_secs(40),
            durable_calls: 0,
            data_reads: 0,
            blob_gets: 0,
            read_bytes: BTreeMap::new(),
            late_parts: BTreeSet::new(),
            last_ts: 0,
            read_ts: 0,
            record_ts: 0,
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

    pub(super) fn apply(&self, commit: Commit) {
        // Its gateway may be gone.
        let _ = commit.outcome.send(self.write(commit.write));
    }

    fn write(&self, write: Write) -> Result<u64> {
        let Write { start_ts, rows, space, is_record, commit_ts_min } = write;
        let state = &mut *lock(&self.state);
        state.durable_calls += 1;
        let is_newer = |(key, _): &Row| {
            state.versions.get(key).and_then(|all| all.last()).is_some_and(|last| last.0 > start_ts)
        };
        if space < state.needed_space {
            return Err(Error::NoSpace);
        }
        if start_ts < state.safe_point {
            return Err(too_old());
        } else if rows.iter().any(is_newer) {
            return Err(client::Error::RolledBack("a conflict".into()).into());
        } else if is_record && state.value(&rows[0].0, u64::MAX).is_some() {
            return Err(client::Error::AlreadyExists { key: rows[0].0.clone() }.into());
        }
        let has_one_phase = state.is_steady || state.rng.chance(950);
        let commit_ts = match commit_ts_min.filter(|_| has_one_phase) {
            Some(least) => least.max(start_ts.max(state.read_ts) + 1),
            None => self.timestamp(state),
        };
        if is_record {
            // After a loss or damage, a record may continue a log that a repair has replaced.
            let is_in_order = commit_ts >= state.record_ts || state.breaks.revision > 0;
            assert!(is_in_order, "a snapshot has a record without an earlier one");
            state.record_ts = commit_ts;
            let summary = [PREFIX.as_bytes(), &rows[0].0].concat();
            let made = rows[0].1.as_ref().and_then(|head| etcd::core::record_time(&summary, head));
            let is_near = made.is_none_or(|made| made < commit_ts + etcd::core::EARLY_COMMIT_MAX);
            assert!(is_near || state.breaks.revision > 0, "a backup would miss a later record");
            if state.is_of_replaced_log(&rows[0].0) {
                state.late_parts.extend(rows.iter().map(|(key, _)| key.clone()));
            }
        }
        for (key, value) in rows.into_iter().collect::<BTreeMap<_, _>>() {
            if let (Some(b'e'), Some(value)) = (kind_of_part(&key), value.clone()) {
                let events = blobs::events_of(value, |blob| state.value(blob, u64::MAX));
                let only_deletes = events.iter().all(|event| event.is_delete);
                assert!(space == Space::Free || only_deletes, "a put uses the reserve");
                lock(&self.history).append(events, self.clock.now());
            }
            state.versions.entry(key).or_default().push((commit_ts, value));
        }
        Ok(commit_ts)
    }

    pub(super) fn newest_values(&self) -> Values {
        let state = lock(&self.state);
        let versions = state.versions.iter();
        versions.filter_map(|(key, all)| Some((key.clone(), visible(all, u64::MAX)?))).collect()
    }

    pub(super) fn leaked_blobs(&self) -> Vec<Bytes> {
        let state = lock(&self.state);
        let versions = state.versions.iter().filter(|(key, _)| !state.late_parts.contains(*key));
        blobs::leaked(versions.filter_map(|(key, all)| Some((key, visible(all, u64::MAX)?))))
    }

    /// The number of records that have a part other than blobs, and of the rows of leases.
    pub(super) fn leftovers(&self) -> (usize, usize) {
        let state = lock(&self.state);
        let live = || state.versions.iter().filter(|(_, all)| visible(all, u64::MAX).is_some());
        let parts = live().filter(|(key, _)| kind_of_part(key) != Some(b'b'));
        let records: BTreeSet<_> =
            parts.filter_map(|(key, _)| key.strip_prefix(b"l/")?.get(..33)).collect();
        let of_lease =
            |key: &Bytes| [b"d/", b"s/", b"t/"].iter().any(|kind| key.starts_with(*kind));
        (records.len(), live().filter(|(key, _)| of_lease(key)).count())
    }
}

/// Whether a stored key is the row of a client's key, or has events.
fn has_data(key: &Bytes) -> bool {
    key.starts_with(b"k/") || kind_of_part(key) == Some(b'e')
}

fn too_old() -> Error {
    client::Error::TooOld("below the safe point".to_owned()).into()
}

fn visible(versions: &[(u64, Option<Bytes>)], timestamp: u64) -> Option<Bytes> {
    versions.iter().rfind(|(commit_ts, _)| *commit_ts <= timestamp)?.1.clone()
}

impl State {
    /// Whether a repair is under way, or has begun a log after this summary.
    fn is_of_replaced_log(&self, summary: &Bytes) -> bool {
        let applied = self.value(&"applied".into(), u64::MAX).unwrap_or_default();
        let mut later = self.versions.range(summary.clone().."l/g".into());
        applied.starts_with(b"\0repair") || later.any(|(_, all)| visible(all, u64::MAX).is_some())
    }

    fn count_read(&mut self, pairs: &[Pair]) {
        for (key, value) in pairs {
            if let Some(kind) = kind_of_part(key).filter(|_| !value.is_empty()) {
                *self.read_bytes.entry(kind).or_default() += value.len();
            }
        }
    }

    fn value(&self, key: &Bytes, timestamp: u64) -> Option<Bytes> {
        visible(self.versions.get(key)?, timestamp)
    }
}

/// The usual time of one message from a gateway.
#[derive(Clone, Copy)]
pub(super) struct Distances {
    pub(super) store: Duration,
    pub(super) scheduler: Duration,
}

impl Distances {
    pub(super) fn equal(time: Duration) -> Distances {
        Distances { store: time, scheduler: time }
    }
}

/// The way from one gateway to the cluster.
#[derive(Clone)]
pub(super) struct Connection {
    cluster: Arc<Cluster>,
    distances: Distances,
    pub(super) clock: MachineClock,
    last_heartbeat: Arc<Mutex<Duration>>,
    /// Until this time, nothing passes.
    pub(super) cut_until: Arc<Mutex<Duration>>,
    /// The record of breaks that has come with the last timestamp or heartbeat.
    breaks: Arc<Mutex<Arc<HistoryBreaks>>>,
    /// The time at which all pages that are on their way have arrived.
    busy_until: Arc<Mutex<Duration>>,
    /// The leader of the log when the last read was answered.
    log_leader: Arc<Mutex<Option<usize>>>,
}

impl Connection {
    pub(super) fn new(cluster: &Arc<Cluster>, distances: Distances) -> Arc<Connection> {
        Arc::new(Connection {
            cluster: Arc::clone(cluster),
            distances,
            clock: MachineClock::new(&cluster.clock),
            last_heartbeat: Arc::default(),
            cut_until: Arc::default(),
            breaks: Arc::default(),
            busy_until: Arc::default(),
            log_leader: Arc::default(),
        })
    }

    fn delay(&self, distance: Duration) -> Duration {
        let mut state = lock(&self.cluster.state);
        let passes_from = state.outage_until.max(*lock(&self.cut_until));
        let percent = if state.is_steady { 100 } else { state.rng.between(50, 150) };
        let outage = passes_from.saturating_sub(self.cluster.clock.now());
        outage + distance * percent as u32 / 100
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

    fn loses_answer(&self) -> bool {
        let state = &mut *lock(&self.cluster.state);
        state.rng.chance(state.lost_answer_rate.unwrap_or(state.failure_rate))
    }

    async fn request<T>(
        &self,
        distance: Duration,
        answer: impl FnOnce(&mut State) -> Result<T>,
    ) -> Result<T> {
        self.cluster.clock.sleep(self.delay(distance)).await;
        if self.fails() {
            return Err(client::Error::Unreachable("a simulated failure".to_owned()).into());
        }
        let answer = answer(&mut lock(&self.cluster.state));
        let confirmation_time = lock(&self.cluster.state).confirmation_time;
        self.cluster.clock.sleep(confirmation_time + self.delay(distance)).await;
        answer
    }

    /// Each answer of the scheduler brings the record of breaks.
    async fn ask_scheduler<T>(&self, answer: impl FnOnce(&mut State) -> T) -> Result<T> {
        let with_breaks = |state: &mut State| Ok((answer(state), Arc::clone(&state.breaks)));
        let (answer, breaks) = self.request(self.distances.scheduler, with_breaks).await?;
        if breaks.revision > lock(&self.breaks).revision {
            *lock(&self.breaks) = breaks;
        }
        Ok(answer)
    }

    /// Never ends.
    pub(super) async fn send_heartbeats(self: Arc<Connection>) {
        loop {
            self.sleep(HEARTBEAT_INTERVAL).await;
            let sent_at = self.now();
            if self.ask_scheduler(|_| ()).await.is_ok() {
                *lock(&self.last_heartbeat) = sent_at;
            }
        }
    }

    async fn timestamps(&self, count: u64) -> Result<Range<u64>> {
        let allocate = |state: &mut State| {
            let first = self.cluster.timestamp(state);
            state.last_ts += count - 1;
            state.durable_calls += 1;
            first..first + count
        };
        self.ask_scheduler(allocate).await
    }

    fn snapshot(&self, timestamp: u64) -> Snapshot {
        Snapshot { connection: self.clone(), timestamp, is_over: false.into() }
    }

    async fn commit(&self, write: Write) -> Result<u64> {
        if write.commit_ts_min.is_none() {
            self.timestamps(1).await?;
        }
        // A commit without an answer may arrive long after its gateway has gone on.
        let is_lost = self.loses_answer();
        let lateness = lock(&self.cluster.state).rng.pick(&[0, 0, 5, 300, 3_000]).to_owned();
        let late = Duration::from_millis(if is_lost { lateness } else { 0 });
        let (outcome, committed) = oneshot::channel();
        let delay = self.delay(self.distances.store) + self.cluster.commit_time(&write.rows);
        let commit = Commit { write, delay: delay + late, outcome };
        self.cluster.commits.unbounded_send(commit).expect("the cluster runs");
        let outcome = match is_lost {
            true => Err(client::Error::Undetermined("a lost answer".to_owned()).into()),
            false => committed.await.expect("the cluster answers"),
        };
        self.cluster.clock.sleep(self.delay(self.distances.store)).await;
        outcome
    }
}

impl Store for Connection {
    fn begin(&self) -> BoxFuture<'_, Result<Arc<dyn Transaction>>> {
        Box::pin(async { Ok(Arc::new(self.snapshot(self.timestamps(1).await?.start)) as _) })
    }

    fn reserve_timestamps(&self) -> BoxFuture<'_, Result<Range<u64>>> {
        Box::pin(self.timestamps(BLOCK_TIMESTAMPS))
    }

    fn append(&self, append: Append) -> BoxFuture<'_, Result<u64>> {
        let Append { pairs, start_ts, commit_ts_min, space, .. } = append;
        let rows = pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
        Box::pin(self.commit(Write { start_ts, rows, space, is_record: true, commit_ts_min }))
    }

    fn get_newest(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>> {
        Box::pin(async { self.snapshot(u64::MAX).get(keys).await })
    }

    fn scan_newest(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        Box::pin(async { self.snapshot(u64::MAX).scan(options).await })
    }

    fn last_heartbeat(&self) -> Duration {
        *lock(&self.last_heartbeat)
    }

    fn version_life(&self) -> BoxFuture<'_, Duration> {
        Box::pin(async { lock(&self.cluster.state).version_life })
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

    fn log_leader(&self) -> Option<String> {
        lock(&self.log_leader).map(|number| number.to_string())
    }

    fn has_space(&self, _: u64) -> BoxFuture<'_, Result<bool>> {
        Box::pin(self.request(self.distances.store, |state| Ok(state.needed_space == Space::Free)))
    }

    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep(time)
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
        let checked = |state: &mut State| {
            if self.timestamp < state.safe_point {
                return Err(too_old());
            }
            if self.timestamp < u64::MAX {
                state.read_ts = state.read_ts.max(self.timestamp);
            }
            *lock(&self.connection.log_leader) = Some(state.log_leader);
            Ok((read(state), *lock(&self.connection.busy_until)))
        };
        let distance = self.connection.distances.store;
        let (found, arrival) = self.connection.request(distance, checked).await?;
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
                let value = |key: &Bytes| state.value(key, self.timestamp);
                let pairs: Vec<Pair> =
                    keys.iter().filter_map(|key| Some((key.clone(), value(key)?))).collect();
                state.data_reads += keys.iter().filter(|key| has_data(key)).count() as u64;
                for (_, blob) in pairs.iter().filter(|(key, _)| kind_of_part(key) == Some(b'b')) {
                    state.blob_gets += 1;
                    self.connection.occupy(state.byte_time * blob.len() as u32);
                }
                state.count_read(&pairs);
                pairs
            };
            self.read(read).await
        })
    }

    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        let ScanOptions { start, end, limit, reverse, keys_only } = options;
        Box::pin(self.read(move |state| {
            let size = if state.is_steady { u64::MAX } else { *state.rng.pick(&[3, 20, u64::MAX]) };
            let limit = size.min(limit.unwrap_or(u64::MAX)) as usize;
            let found = state.versions.range(start..end).filter_map(|(key, versions)| {
                let value = visible(versions, self.timestamp)?;
                Some((key.clone(), if keys_only { Bytes::new() } else { value }))
            });
            let pairs: Vec<Pair> = match reverse {
                true => found.rev().take(limit).collect(),
                false => found.take(limit).collect(),
            };
            state.data_reads += pairs.iter().filter(|(key, _)| has_data(key)).count() as u64;
            state.count_read(&pairs);
            let page = Page { is_last: pairs.len() < limit, pairs };
            self.connection.occupy(state.byte_time * page.bytes() as u32);
            page
        }))
    }

    fn at(&self, timestamp: u64) -> Option<Arc<dyn Transaction>> {
        Some(Arc::new(self.connection.snapshot(timestamp)))
    }

    fn commit(&self, rows: Vec<Row>, space: Space) -> BoxFuture<'_, Result> {
        Box::pin(async move {
            assert!(!self.is_over.swap(true, Ordering::Relaxed), "a transaction commits twice");
            let start_ts = self.timestamp;
            let write = Write { start_ts, rows, space, is_record: false, commit_ts_min: None };
            self.connection.commit(write).await.map(drop)
        })
    }
}
