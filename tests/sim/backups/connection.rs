//! The calls of a backup command, made with the client library.
//!
//! The data are tiny. So pages are short, and reads and writes are slowed down, until a command
//! takes long enough to meet faults. Only the raw column family `default` has data, and no value
//! expires.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use backup::cluster::{ChangedRanges, Cluster, Pages, RawChangesRequest, Snapshot, Watch};
use backup::format::{KeyRange, Section};
use bytes::Bytes;
use client::{
    Client, Entry, Error, Pair, RawCf, RawChanges, Result, ScanOptions, Settings, TxnOptions,
};
use proto::coverage::{Coverage, Question};
use proto::flotillapb::gc_request::{self, SetBarrier};
use proto::flotillapb::{
    ChangesRequest, ChangesResponse, GcRequest, GcResponse, HistoryRequest, HistoryResponse,
};

use super::contents::{Data, part};
use super::world::{Process, World};
use crate::call::{Call, Outcome};
use crate::cluster::{CallOptions, ProgramEvent};
use crate::request::ClientReply;
use crate::scheduler::SchedulerCall;
use crate::time::Nanos;

const PAGE_PAIRS_MAX: u64 = 4;
const FAST_PAGE_PAIRS_MAX: u64 = 100;
const CHANGED_KEYS_MAX: u64 = 6;
const PAGE_MS_MAX: u64 = 300;
const BLOCK_MS_MAX: u64 = 1500;
/// The data have about this size, and a watch has this much memory or far more.
const DATA_BYTES_MAX: u64 = 2000;
const SMALL_WATCH_BYTES: usize = 600;

/// The client of one process.
#[derive(Clone)]
pub(super) struct Connection {
    world: Rc<World>,
    pub(super) client: Client,
    /// The client's background tasks end with the last clone, as when a command is killed.
    _process: Rc<Process>,
    is_slow: bool,
    /// While this is set, a command that plans a copy waits for the list of regions.
    pub(super) stalls_planning: Cell<bool>,
    page_pairs_max: u64,
    /// When the last write of entries was sent.
    last_write: Cell<Nanos>,
    /// The moments that a backup process has reported as restorable.
    reported_moments: RefCell<BTreeSet<u64>>,
}

fn entry((key, value): Pair) -> Entry {
    Entry { key, value, expires_at_ms: 0 }
}

fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

impl Connection {
    pub(super) fn new(world: &Rc<World>) -> Connection {
        let (client, process) = world.start_client();
        Connection {
            world: Rc::clone(world),
            client,
            _process: Rc::new(process),
            is_slow: true,
            stalls_planning: Cell::new(false),
            page_pairs_max: PAGE_PAIRS_MAX,
            last_write: Cell::default(),
            reported_moments: RefCell::default(),
        }
    }

    /// A connection that is not slowed down.
    pub(super) fn fast(world: &Rc<World>) -> Connection {
        Connection { is_slow: false, page_pairs_max: FAST_PAGE_PAIRS_MAX, ..Connection::new(world) }
    }

    /// A save over this connection has many blocks.
    pub(super) fn with_short_pages(&self) -> Connection {
        Connection { page_pairs_max: PAGE_PAIRS_MAX, ..self.clone() }
    }

    pub(super) fn last_write(&self) -> Nanos {
        self.last_write.get()
    }

    pub(super) fn take_reported_moments(&self) -> BTreeSet<u64> {
        self.reported_moments.take()
    }

    /// The transactional data with this prefix.
    pub(super) async fn read_snapshot(&self, prefix: &Bytes, timestamp: u64) -> Result<Data> {
        let snapshot = self.snapshot(timestamp);
        let mut pages = snapshot.scan(ScanOptions::prefix(prefix.clone()));
        let mut data = Data::new();
        while let Some(page) = pages.next().await? {
            data.extend(page.into_iter().map(|it| ((Section::Transactional, it.key), it.value)));
        }
        Ok(data)
    }

    /// The current data of both kinds with this prefix.
    pub(super) async fn read_all(&self, prefix: &Bytes) -> Result<Data> {
        let mut data = self.read_snapshot(prefix, self.timestamp().await?).await?;
        let ScanOptions { start, end, .. } = ScanOptions::prefix(prefix.clone());
        let raw = self.call_raw(Call::Scan { start, end }).await?;
        data.extend(raw.into_iter().map(|(key, value)| ((Section::Raw, key), value)));
        Ok(data)
    }

    /// Repeats the writes of these data until they succeed.
    pub(super) async fn write_all(&self, data: &Data) {
        let entries = |section| -> Vec<Entry> {
            part(data, section, b"")
                .into_iter()
                .map(|((_, key), value)| entry((key, value)))
                .collect()
        };
        let transactional = entries(Section::Transactional);
        if !transactional.is_empty() {
            self.world
                .insist(async || {
                    let outcome = self.commit(&transactional).await;
                    self.finish_commits().await;
                    outcome
                })
                .await;
        }
        let raw = entries(Section::Raw);
        if !raw.is_empty() {
            self.world.insist(async || self.put_raw(RawCf::Default, &raw).await).await;
        }
    }

    /// Commits values, and with `None` deletions, as a restore does.
    async fn commit_writes(
        &self,
        writes: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    ) -> Result<()> {
        self.begin_write().await;
        let mut txn = self.client.begin(TxnOptions::snapshot_isolation()).await?;
        for (key, value) in writes {
            txn.write(key, value).await?;
        }
        txn.commit().await.map(drop)
    }

    fn draw_page_size(&self) -> u64 {
        self.world.between(1, self.page_pairs_max)
    }

    async fn slow_down(&self, ms_max: u64) {
        if self.is_slow {
            self.world.sleep_ms(0, ms_max).await;
        }
    }

    async fn begin_write(&self) {
        self.slow_down(BLOCK_MS_MAX).await;
        self.last_write.set(self.now());
    }

    fn now(&self) -> Nanos {
        self.world.cluster.borrow().now()
    }

    /// Repeats a call until the leading scheduler answers it.
    async fn call_scheduler(&self, call: SchedulerCall) -> Result<ClientReply> {
        let world = &self.world;
        let deadline = self.now() + self.time_limit().into();
        while self.now() < deadline {
            let mut mailbox = world.mailbox();
            world.cluster.borrow_mut().call_scheduler_for_program(mailbox.address, call.clone());
            match world.within(admin::CALL_TIMEOUT, mailbox.receive()).await {
                Some(ProgramEvent::Scheduler(
                    reply @ (ClientReply::Gc(_) | ClientReply::History(_)),
                )) => return Ok(reply),
                _ => world.cluster.borrow_mut().try_next_scheduler(None),
            }
            world.sleep_ms(50, 150).await;
        }
        Err(Error::Unreachable("no scheduler answers".into()))
    }

    /// Makes a raw call, and returns the pairs that it has read.
    pub(super) async fn call_raw(&self, call: Call) -> Result<Vec<Pair>> {
        let mut mailbox = self.world.mailbox();
        self.world.cluster.borrow_mut().submit(mailbox.address, call, CallOptions::default());
        match mailbox.receive().await {
            ProgramEvent::RawCall(Outcome::Written) => Ok(Vec::new()),
            ProgramEvent::RawCall(Outcome::Pairs(pairs)) => Ok(pairs),
            ProgramEvent::RawCall(Outcome::Unknown) => Err(Error::Undetermined("no answer".into())),
            ProgramEvent::RawCall(Outcome::Failed) => Err(Error::Unreachable("no store".into())),
            other => panic!("{other:?} is not the end of a scan or a write"),
        }
    }
}

#[async_trait(?Send)]
impl Cluster for Connection {
    fn id(&self) -> u64 {
        self.world.cluster.borrow().store_config.cluster_id
    }

    fn time_limit(&self) -> Duration {
        Settings::default().budget
    }

    async fn timestamp(&self) -> Result<u64> {
        self.client.timestamp().await
    }

    async fn gc(
        &self,
        change: Option<gc_request::Change>,
    ) -> std::result::Result<GcResponse, admin::Error> {
        let call = SchedulerCall::Gc(Box::new(GcRequest { change, ..GcRequest::default() }));
        match self.call_scheduler(call).await? {
            ClientReply::Gc(answer) => *answer,
            other => panic!("{other:?} is not the state of garbage collection"),
        }
    }

    async fn history(
        &self,
        request: HistoryRequest,
    ) -> std::result::Result<HistoryResponse, admin::Error> {
        if let Some(backup) = request.backup.as_ref().and_then(|report| report.backup.as_ref())
            && backup.restorable > 0
            && self.reported_moments.borrow_mut().insert(backup.restorable)
        {
            self.world.log.add(format_args!("{} is reported as restorable", backup.restorable));
        }
        match self.call_scheduler(SchedulerCall::History(Box::new(request))).await? {
            ClientReply::History(answer) => *answer,
            other => panic!("{other:?} is not the record of breaks"),
        }
    }

    async fn revoke(&self, names: Vec<String>) -> std::result::Result<(), admin::Error> {
        panic!("a backup lists {names:?}, but simulated clusters revoke no names")
    }

    async fn await_revocations(&self, count: u64) -> std::result::Result<(), admin::Error> {
        panic!("a restore awaits {count} names, but simulated clusters revoke none")
    }

    /// The size decides only into how many tasks a copy is divided.
    async fn approximate_bytes(&self, _: &Bytes) -> std::result::Result<u64, admin::Error> {
        // A slow answer lets a whole recovery pass while a base is being planned.
        if self.world.ledger.borrow().is_losing {
            self.world.sleep_ms(5000, 30_000).await;
        }
        Ok(self.world.between(0, DATA_BYTES_MAX))
    }

    /// The groups of keys stand for regions that may have been split or merged since.
    async fn region_starts(&self) -> Result<Vec<Bytes>> {
        while self.stalls_planning.get() {
            self.world.sleep_ms(100, 100).await;
        }
        let letters = self.world.cluster.borrow().layout().letters();
        Ok(letters.iter().map(|letter| letter.to_string().into()).collect())
    }

    fn snapshot(&self, timestamp: u64) -> Box<dyn Snapshot> {
        let mut snapshot = self.client.snapshot(timestamp);
        snapshot.ignore_breaks();
        Box::new(SimSnapshot { connection: self.clone(), snapshot, barrier: None })
    }

    fn scan_raw(&self, cf: RawCf, options: ScanOptions) -> Box<dyn Pages> {
        let rest = (cf == RawCf::Default).then_some(options);
        Box::new(RawPages { connection: self.clone(), rest })
    }

    async fn raw_changes(&self, request: RawChangesRequest) -> Result<RawChanges> {
        let RawChangesRequest { cf, start, end, limit, query } = request;
        let limit = limit.min(self.world.between(1, CHANGED_KEYS_MAX) as u32);
        self.client.raw_changes(cf, start, end, limit, query).await
    }

    async fn changes_page(&self, request: ChangesRequest) -> Result<ChangesResponse> {
        self.slow_down(PAGE_MS_MAX).await;
        self.client.changes_page(request).await
    }

    fn changed_ranges(&self, prefix: &Bytes) -> Box<dyn ChangedRanges> {
        let range = ScanOptions::prefix(prefix.clone());
        Box::new(AskedStores {
            world: Rc::clone(&self.world),
            coverage: Coverage::new(range.start, range.end),
        })
    }

    fn watch(&self, prefix: &Bytes, after: u64) -> Box<dyn Watch> {
        let mut watch = self.client.watch(KeyRange::prefix(prefix), after);
        watch.ignore_breaks();
        if self.world.chance(500) {
            watch.set_memory_limit(SMALL_WATCH_BYTES);
        }
        Box::new(watch)
    }

    async fn put_raw(&self, cf: RawCf, entries: &[Entry]) -> Result<usize> {
        assert_eq!(cf, RawCf::Default, "no other column family was saved");
        self.begin_write().await;
        let pairs = entries.iter().map(|entry| (entry.key.clone(), entry.value.clone())).collect();
        self.call_raw(Call::PutMany { pairs }).await.map(|_| entries.len())
    }

    async fn commit(&self, entries: &[Entry]) -> Result<()> {
        self.commit_writes(entries.iter().map(|it| (it.key.clone(), Some(it.value.clone())))).await
    }

    async fn delete_raw(&self, cf: RawCf, keys: &[Bytes]) -> Result<()> {
        assert_eq!(cf, RawCf::Default, "no other column family has keys");
        self.begin_write().await;
        self.call_raw(Call::DeleteMany { keys: keys.to_vec() }).await.map(drop)
    }

    async fn commit_deletion(&self, keys: &[Bytes]) -> Result<()> {
        self.commit_writes(keys.iter().map(|key| (key.clone(), None))).await
    }

    async fn finish_commits(&self) {
        // After a failure, the next reader resolves the locks.
        self.client.wait_for_background_tasks(self.time_limit()).await;
    }
}

struct SimSnapshot {
    connection: Connection,
    snapshot: client::Snapshot,
    barrier: Option<String>,
}

#[async_trait(?Send)]
impl Snapshot for SimSnapshot {
    /// The barrier is not renewed. It outlives a save unless the scheduler's clock jumps.
    async fn hold(&mut self, name: String) -> Result<()> {
        self.barrier = Some(name);
        Ok(())
    }

    async fn release(&mut self) {
        if let Some(name) = self.barrier.take() {
            let removal = SetBarrier { name, timestamp: 0, ttl_seconds: 0 };
            // After a failure, the barrier expires.
            let _ = self.connection.gc(Some(gc_request::Change::Barrier(removal))).await;
        }
    }

    fn scan(&self, options: ScanOptions) -> Box<dyn Pages + '_> {
        Box::new(SlowPages { connection: &self.connection, scan: self.snapshot.scan(options) })
    }
}

struct SlowPages<'a> {
    connection: &'a Connection,
    scan: client::database::Scan<'a>,
}

#[async_trait(?Send)]
impl Pages for SlowPages<'_> {
    async fn next(&mut self) -> Result<Option<Vec<Entry>>> {
        self.connection.slow_down(PAGE_MS_MAX).await;
        self.scan.expect_pairs(self.connection.draw_page_size() as u32);
        self.scan.next().await
    }
}

struct RawPages {
    connection: Connection,
    /// The range that is still to be read.
    rest: Option<ScanOptions>,
}

#[async_trait(?Send)]
impl Pages for RawPages {
    async fn next(&mut self) -> Result<Option<Vec<Entry>>> {
        let Some(rest) = &mut self.rest else { return Ok(None) };
        self.connection.slow_down(PAGE_MS_MAX).await;
        let scan = Call::Scan { start: rest.start.clone(), end: rest.end.clone() };
        let mut pairs = self.connection.call_raw(scan).await?;
        pairs.truncate(self.connection.draw_page_size() as usize);
        let Some((last_key, _)) = pairs.last() else { return Ok(None) };
        rest.start = successor(last_key);
        Ok(Some(pairs.into_iter().map(entry).collect()))
    }
}

struct AskedStores {
    world: Rc<World>,
    coverage: Coverage,
}

impl AskedStores {
    fn ask(&mut self, question: Question) -> Vec<KeyRange> {
        let ranges = self.world.cluster.borrow_mut().ask_stores(&mut self.coverage, question);
        let ranges = ranges.unwrap_or_else(|failure| panic!("{failure}"));
        ranges.into_iter().map(|(start, end)| KeyRange { start, end }).collect()
    }
}

#[async_trait(?Send)]
impl ChangedRanges for AskedStores {
    async fn with_commits(&mut self, after: u64, up_to: u64) -> Result<Vec<KeyRange>> {
        Ok(self.ask(Question::Commits { after, up_to }))
    }

    async fn with_raw_writes(&mut self) -> Result<Vec<KeyRange>> {
        Ok(self.ask(Question::RawWrites))
    }

    async fn hold_raw_writes(&mut self, reader: u64) -> Result<(Vec<KeyRange>, Vec<u64>)> {
        let written = self.ask(Question::Hold { reader });
        Ok((written, self.coverage.snapshots()))
    }

    fn release_raw_writes(&mut self, _reader: u64) {}
}
