//! What a node does with the client library: it commits copies of requests, and scans.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use client::core::Instant;
use client::region::Transport;
use client::txn::buffer::Buffer;
use client::txn::commit::{Commit, CommitOutcome, Plan};
use client::txn::cursor::Cursor;
use client::txn::request::{Attempt, Prepared, Request, Write};
use client::txn::{Answer, Command, Execution, Machine};
use client::{Error, KeyRange, Result};
use proto::kvrpcpb::{KvPair, ScanRequest};

use super::history::{CopyId, Scan};
use super::world::World;
use crate::library::Driver;

/// The pause between two attempts is at most one of these.
const BACKOFFS_MS: &[u64] = &[4, 100];
const PAGE_PAIRS_MAX: u64 = 6;

/// One call to a node.
#[derive(Clone)]
pub(super) struct Call {
    world: Rc<World>,
    node: usize,
    driver: Arc<Driver>,
    deadline: Instant,
}

impl Call {
    pub(super) fn new(world: &Rc<World>, node: usize) -> Call {
        let driver = Arc::clone(&world.drivers.borrow()[node]);
        let deadline = driver.deadline(&world.settings);
        Call { world: Rc::clone(world), node, driver, deadline }
    }

    pub(super) async fn timestamp(&self) -> Result<u64> {
        let acknowledged = self.world.history.borrow().acknowledged;
        let timestamp = self.driver.transport.timestamp(self.world.settings.budget).await?;
        self.world.history.borrow_mut().check_timestamp(timestamp, acknowledged);
        Ok(timestamp)
    }

    /// Runs attempts until one succeeds, or fails in a way that allows no other.
    pub(super) async fn commit(&self, copy: CopyId, request: Request) -> Result<u64> {
        let prepared = Arc::new(Prepared::new(request)?);
        loop {
            let error = match self.attempt(copy, &prepared).await {
                Err(error) if prepared.may_retry(&error) => error,
                result => return result,
            };
            self.world.sleep(self.world.time_up_to(BACKOFFS_MS)).await;
            if self.driver.transport.now() >= self.deadline {
                let budget = self.world.settings.budget;
                return Err(Error::Timeout { budget, last: error.to_string() });
            }
        }
    }

    async fn attempt(&self, copy: CopyId, prepared: &Arc<Prepared>) -> Result<u64> {
        let start_ts = self.begin(copy).await?;
        let mut listed = Vec::new();
        for range in Vec::from_iter(prepared.cleared()) {
            listed.extend(self.scan(range, start_ts).await?.into_iter().map(|pair| pair.key));
        }
        let lock = (start_ts, self.lock_ttl_ms());
        let settings = &self.world.settings;
        self.finish(Attempt::new(prepared.clone(), lock, listed, settings, self.deadline)?).await
    }

    /// Commits the puts of a request as an optimistic transaction without guards.
    pub(super) async fn commit_ordinary(&self, copy: CopyId, request: Request) -> Result<u64> {
        let mut buffer = Buffer::default();
        for write in request.writes {
            let Write::Put(key, value) = write else { panic!("{write:?} is no put") };
            buffer.put(key, value)?;
        }
        let plan = Plan {
            start_ts: self.begin(copy).await?,
            primary: buffer.primary().expect("a request has a mutation"),
            mutations: buffer.mutations(),
            locked: BTreeSet::new(),
            for_update_ts: 0,
            lock_ttl_ms: self.lock_ttl_ms(),
            async_commit: self.world.chance(500),
            one_pc: self.world.chance(500),
        };
        self.finish(Commit::new(plan, &self.world.settings, self.deadline)).await
    }

    async fn begin(&self, copy: CopyId) -> Result<u64> {
        let start_ts = self.timestamp().await?;
        self.world.history.borrow_mut().add_attempt(copy, start_ts);
        Ok(start_ts)
    }

    fn lock_ttl_ms(&self) -> u64 {
        self.world.config.txn.lock_ttl.0 / 1_000_000
    }

    /// Runs a commit, and leaves the rest of its work to the background.
    async fn finish(&self, commit: impl Machine<Output = CommitOutcome>) -> Result<u64> {
        let outcome = self.driver.drive(commit, &self.world.settings, self.deadline).await;
        for command in outcome.background {
            let call = Call::new(&self.world, self.node);
            // After a failure, the next transaction that meets the locks resolves them.
            self.world.spawn_on(self.node, async move { _ = call.execute(command, 0).await });
        }
        outcome.result
    }

    async fn execute(&self, command: Command, read_ts: u64) -> Result<Vec<(Command, Answer)>> {
        let settings = &self.world.settings;
        let execution = Execution::new([command], read_ts, settings, self.deadline);
        self.driver.drive(execution, settings, self.deadline).await.result
    }

    /// Reads a range with its versions, in either direction, and returns it in ascending order.
    pub(super) async fn scan(&self, range: KeyRange, at: u64) -> Result<Vec<KvPair>> {
        let reverse = self.world.chance(300);
        let mut cursor = Cursor::new(range.start.clone(), range.end.clone(), at).reverse(reverse);
        let mut rows = Vec::new();
        while let Some(Command::Scan(page)) = cursor.page(self.world.between(1, PAGE_PAIRS_MAX)) {
            let page = Command::Scan(ScanRequest { need_commit_ts: true, ..page });
            let Some((Command::Scan(sent), Answer::Scan(answer))) =
                self.execute(page, at).await?.pop()
            else {
                panic!("a scan has got another answer");
            };
            let pair = |row: &KvPair| (row.key.clone(), row.value.clone());
            cursor.on_page(&sent, &Vec::from_iter(answer.pairs.iter().map(pair)));
            rows.extend(answer.pairs);
        }
        if reverse {
            rows.reverse();
        }
        self.world.history.borrow_mut().scans.push(Scan { range, at, rows: rows.clone() });
        Ok(rows)
    }
}
