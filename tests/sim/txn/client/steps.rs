//! One operation of a client, as a program of the client library: its reads, locks, probes, pauses
//! and commit.

use crate::checkers::Moment;
use crate::checkers::replay::{self, Read};
use crate::config::TxnConfig;
use crate::rng::Rng;
use crate::time::Nanos;
use crate::txn::keys::{Keys, Seen};
use crate::txn::operation::{self, Change, TxnOp};
use crate::txn::probe::{Probe, ProbedChange, faulty_locks};
use bytes::Bytes;
use client::core::Instant;
use client::database::Scan;
use client::{Client, Error, Mode, ScanOptions, Transaction, TxnOptions};
use proto::keys::successor;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// What an operation has done so far. Its client keeps this if the operation is cut off.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) record: replay::Transaction,
    /// The moment of the event that is being handled.
    pub(super) now: Moment,
    pub(super) probes: u64,
}

/// How an operation has succeeded.
#[derive(Debug)]
pub(super) enum Done {
    /// It has committed at this timestamp, perhaps with a change that later probes can repeat.
    Committed(u64, Option<ProbedChange>),
    /// It has read all keys, and found so many pairs with write skew.
    Surveyed(u64),
    Destroyed,
    LeftLocks,
}

/// Why an operation has ended early.
#[derive(Debug)]
pub(super) enum Stop {
    Failed(Error),
    /// A probe of this key has had an effect.
    WrongProbe(Bytes, String),
    WrongRead(String),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

pub(super) struct Steps {
    pub(super) client: Client,
    pub(super) op: TxnOp,
    pub(super) mode: Mode,
    pub(super) rng: Rng,
    pub(super) config: TxnConfig,
    pub(super) keys: Rc<Keys>,
    pub(super) progress: Rc<RefCell<Progress>>,
    /// A change of the client's last transaction that committed.
    pub(super) committed: Option<ProbedChange>,
    /// The values that were read.
    pub(super) seen: Seen,
}

impl Steps {
    pub(super) async fn run(mut self) -> Result<Done, Stop> {
        let options = TxnOptions {
            mode: self.mode,
            async_commit: self.rng.chance(self.config.async_per_mille),
            one_pc: self.rng.chance(self.config.one_phase_per_mille),
        };
        let began = self.client.transport().now();
        let mut txn = self.client.begin(options).await?;
        let start_ts = txn.start_ts();
        self.progress.borrow_mut().record.start_ts = start_ts;
        match self.op.clone() {
            TxnOp::Survey => self.survey(start_ts).await,
            TxnOp::Destroy([first, last]) => {
                self.client.destroy_range(first, successor(&last)).await?;
                Ok(Done::Destroyed)
            }
            TxnOp::LeaveLocks(keys, is_endless) => {
                for lock in faulty_locks(&keys, start_ts, is_endless) {
                    self.client.execute(lock).await?;
                }
                Ok(Done::LeftLocks)
            }
            _ => match Box::pin(self.read_and_write(&mut txn, began)).await {
                Ok(change) => self.commit(txn, change).await,
                // A transaction that is only dropped is rolled back in the background.
                Err(stop) if self.rng.chance(500) => Err(stop),
                Err(stop) => {
                    // After a failure, the locks expire.
                    _ = txn.rollback().await;
                    Err(stop)
                }
            },
        }
    }

    /// Reads all keys at one timestamp, and checks what must hold between them.
    async fn survey(&mut self, at: u64) -> Result<Done, Stop> {
        let snapshot = self.client.snapshot(at);
        let found = self.read_pages(snapshot.scan(ScanOptions::range("a", "z"))).await?;
        let judged = operation::check_snapshot(&found, &self.keys);
        let skews = judged.map_err(|what| Stop::WrongRead(format!("at {at} {what}: {found:?}")))?;
        self.note_reads(self.known_keys(), &found, at, false);
        Ok(Done::Surveyed(skews))
    }

    /// Does all that precedes the commit. Returns the change that probes are about.
    async fn read_and_write(
        &mut self,
        txn: &mut Transaction,
        began: Instant,
    ) -> Result<Option<ProbedChange>, Stop> {
        // The other pessimistic transactions read without locks, and lock only what they write.
        if self.mode == Mode::Pessimistic && self.rng.chance(600) {
            self.lock(txn, self.op.needs(), true).await?;
        } else {
            self.read(txn).await?;
        }
        let mut changes = self.op.changes(&self.seen, &self.keys, txn.start_ts());
        // The first key that an optimistic transaction writes is its primary, as probes assume.
        changes.sort_by_key(|(_, change)| !matches!(change, Change::Put(_)));
        if self.mode == Mode::Pessimistic {
            let locked = self.progress.borrow().record.locked.clone();
            let keys = changes.iter().map(|(key, _)| key.clone());
            self.lock(txn, keys.filter(|key| !locked.contains_key(key)).collect(), false).await?;
        }
        for (key, change) in changes.clone() {
            let value = match change {
                Change::Put(value) => Some(value),
                Change::Delete => None,
                Change::Lock => {
                    txn.lock_keys(vec![key]).await?;
                    continue;
                }
            };
            self.progress.borrow_mut().record.writes.insert(key.clone(), value.clone());
            txn.write(key, value).await?;
        }
        let change = self.probed_change(txn, changes.first(), began);
        if let Some(change) = &change {
            self.send_probes(change).await?;
        }
        self.maybe_pause().await;
        Ok(change)
    }

    async fn commit(&self, txn: Transaction, change: Option<ProbedChange>) -> Result<Done, Stop> {
        let now = self.progress.borrow().now;
        self.progress.borrow_mut().record.committing = now;
        let commit_ts = txn.commit().await?;
        Ok(Done::Committed(commit_ts, change.map(|change| ProbedChange { commit_ts, ..change })))
    }

    /// Reads the keys that the operation needs, at the start timestamp.
    async fn read(&mut self, txn: &Transaction) -> Result<(), Stop> {
        let needs = self.op.needs();
        if self.progress.borrow().record.is_serializable && self.rng.chance(400) {
            // Keys of one kind come and go under such a prefix, as the entries of the index do.
            let prefix = self.rng.pick(&Vec::from_iter(self.keys.all())).slice(..2);
            let found = self.read_pages(txn.scan(ScanOptions::prefix(prefix.clone()))).await?;
            // The absent keys count as read too, so the checker takes a phantom for write skew.
            let mut read = self.known_keys();
            read.retain(|key| key.starts_with(&prefix) && !needs.contains(key));
            self.note_reads(read, &found, txn.start_ts(), false);
        }
        let mut found = Seen::new();
        if self.rng.chance(500) {
            found.extend(txn.batch_get(needs.clone()).await?);
        } else {
            let values =
                futures::future::try_join_all(needs.iter().map(|key| txn.get(key))).await?;
            let pairs = needs.iter().cloned().zip(values);
            found.extend(pairs.filter_map(|(key, value)| Some((key, value?))));
        }
        self.note_reads(needs, &found, txn.start_ts(), false);
        Ok(())
    }

    /// Reads a whole scan in small pages, in either direction.
    async fn read_pages(&mut self, scan: Scan<'_>) -> Result<Seen, Stop> {
        let mut scan = if self.rng.chance(500) { scan.reverse() } else { scan };
        let mut found = Seen::new();
        loop {
            scan.expect_pairs(self.rng.between(1, 40) as u32);
            let Some(page) = scan.next_page().await? else { return Ok(found) };
            for (key, value) in page {
                if found.insert(key.clone(), value).is_some() {
                    return Err(Stop::WrongRead(format!("a scan met {key:?} twice")));
                }
            }
        }
    }

    /// Takes pessimistic locks: all at once or one by one, in random order.
    async fn lock(
        &mut self,
        txn: &mut Transaction,
        mut keys: Vec<Bytes>,
        reads_values: bool,
    ) -> Result<(), Stop> {
        self.rng.shuffle(&mut keys);
        let batch_keys = if self.rng.chance(500) { keys.len().max(1) } else { 1 };
        for batch in keys.chunks(batch_keys) {
            let found = match reads_values {
                true => Some(txn.batch_get_for_update(batch.to_vec()).await?),
                false => txn.lock_keys(batch.to_vec()).await.map(|()| None)?,
            };
            let (_, at) = txn.pessimistic_primary().expect("it has a lock");
            self.progress
                .borrow_mut()
                .record
                .locked
                .extend(batch.iter().map(|it| (it.clone(), at)));
            if let Some(found) = found {
                self.note_reads(batch.to_vec(), &Seen::from_iter(found), at, true);
            }
        }
        Ok(())
    }

    /// The first change of the transaction, if that is an ordinary one and writes a value.
    fn probed_change(
        &self,
        txn: &Transaction,
        first: Option<&(Bytes, Change)>,
        began: Instant,
    ) -> Option<ProbedChange> {
        let Some((key, Change::Put(value))) = first.filter(|_| self.op.is_ordinary()) else {
            return None;
        };
        let locks = txn.pessimistic_primary();
        let lock_ttl = self.client.transport().now().since(began) + self.client.settings().lock_ttl;
        Some(ProbedChange {
            start_ts: txn.start_ts(),
            primary: locks.map_or(key, |(primary, _)| primary).clone(),
            key: key.clone(),
            value: value.clone(),
            for_update_ts: locks.map_or(0, |(_, at)| at),
            locked: locks.is_some(),
            lock_ttl_ms: lock_ttl.as_millis() as u64,
            commit_ts: 0,
        })
    }

    /// Perhaps sends requests that another client library could have sent.
    async fn send_probes(&mut self, current: &ProbedChange) -> Result<(), Stop> {
        if !self.rng.chance(self.config.probe_per_mille) {
            return Ok(());
        }
        for probe in Probe::draw(&mut self.rng, current, &self.seen, self.committed.is_some()) {
            let change = self.committed.as_ref().filter(|_| probe.is_of_committed());
            let change = change.unwrap_or(current);
            self.progress.borrow_mut().probes += 1;
            let result = self.client.execute(probe.command(change)).await;
            let judged = probe.judge(change, &result);
            if !judged.map_err(|what| Stop::WrongProbe(change.key.clone(), what))? {
                break;
            }
        }
        Ok(())
    }

    /// Some pauses are longer than the lock TTL, so that only heartbeats keep the locks.
    async fn maybe_pause(&mut self) {
        if self.rng.chance(self.config.pause_per_mille) {
            let TxnConfig { lock_ttl, think_time, .. } = self.config;
            let longest = if self.rng.chance(200) { lock_ttl.times(2) } else { think_time };
            let pause = self.rng.span(Nanos::ZERO, longest);
            self.client.transport().sleep(Duration::from_nanos(pause.0)).await;
        }
    }

    fn known_keys(&self) -> Vec<Bytes> {
        self.keys.all().into_iter().chain(self.keys.table()).collect()
    }

    /// Records that `keys` were read at `at`; those in `found` have a value.
    fn note_reads(&mut self, keys: Vec<Bytes>, found: &Seen, at: u64, locked: bool) {
        for key in keys {
            let value = found.get(&key).cloned();
            if let Some(value) = &value {
                self.seen.insert(key.clone(), value.clone());
            }
            self.progress.borrow_mut().record.reads.push(Read { key, at, value, locked });
        }
    }
}
