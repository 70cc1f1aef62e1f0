//! One store without threads, with two regions whose other peers do not exist.

use std::sync::Arc;

use engine::Engine;
use engine::mem::MemEngine;
use proto::eraftpb::{Entry, Message, MessageType};
use raftstore::snapshot::install;
use raftstore::store::{OpenError, format};
use raftstore::{Applier, Config, Instant, MemFiles, RegionStatus, Reply, Store, StoreMsg};

use crate::generator::{ReceiverState, RegionState};

pub(super) fn state() -> ReceiverState {
    let regions = vec![RegionState::new(2, 1, "", "m"), RegionState::new(3, 1, "m", "t")];
    ReceiverState { cluster_id: 1, store_id: 1, regions, ..ReceiverState::default() }
}

fn config() -> Config {
    Config {
        hibernate_ticks: 4,
        log_gc_ticks: 2,
        log_gc_count_limit: 4,
        ..Config::new(1, 1.into())
    }
}

pub(super) struct Fixture {
    pub(super) engine: Arc<MemEngine>,
    pub(super) files: MemFiles,
    pub(super) store: Store,
    applier: Applier,
    now: Instant,
    /// Whether the store has ended with an error, as for a committed entry that it cannot apply.
    pub(super) has_stopped: bool,
    pub(super) snapshots_installed: usize,
}

impl Fixture {
    pub(super) fn new() -> Fixture {
        let engine = Arc::new(MemEngine::new());
        let files = MemFiles::new();
        format(&*engine, 1, 1.into()).expect("an empty engine");
        let mut fixture = Fixture {
            store: Store::open(config(), engine.clone(), &files).expect("an empty store"),
            applier: Applier::new(engine.clone()),
            engine,
            files,
            now: Instant::from_ms(1000),
            has_stopped: false,
            snapshots_installed: 0,
        };
        for RegionState { region, .. } in state().regions {
            fixture.send(StoreMsg::Bootstrap { region, reply: Reply::ignored() });
        }
        fixture
    }

    pub(super) fn status(&self, of: &RegionState) -> Option<RegionStatus> {
        self.store.status().regions.into_iter().find(|status| status.region.id == of.region.id)
    }

    /// Appends and commits an entry, as the leader of the region.
    pub(super) fn commit(&mut self, to: &RegionState, entry: Entry) {
        let Some(status) = self.status(to) else { return };
        let index = status.raft.last_index.0;
        let log_term = status.raft.last_term.0;
        let entries = vec![Entry { index: index + 1, term: to.term, ..entry }];
        let append = to.message(MessageType::MsgAppend);
        let append = Message { index, log_term, commit: index + 1, entries, ..append };
        self.send(StoreMsg::Raft(to.envelope(append)));
    }

    pub(super) fn tick(&mut self, count: usize) {
        for _ in 0..count {
            self.now = self.now + config().tick();
            self.send(StoreMsg::Tick);
        }
    }

    /// Opens the data as after a restart.
    pub(super) fn reopen(self) -> Result<Store, OpenError> {
        Store::open(config(), self.engine, &self.files)
    }

    /// Handles a message and all work that follows from it.
    pub(super) fn send(&mut self, message: StoreMsg) {
        let mut inputs = vec![message];
        for _ in 0..1000 {
            if inputs.is_empty() || self.has_stopped {
                return;
            }
            inputs.into_iter().for_each(|input| self.store.handle(input, self.now));
            inputs = self.process_ready();
        }
        panic!("the store never becomes idle");
    }

    fn process_ready(&mut self) -> Vec<StoreMsg> {
        let ready = self.store.ready(self.now);
        self.has_stopped |= ready.poisoned.is_some();
        let reads = ready.log_reads.into_iter();
        let mut results: Vec<_> = reads.map(|r| StoreMsg::LogRead(r.run(&*self.engine))).collect();
        if let Some(write) = ready.log_write {
            self.engine.write(&write.batch).expect("a log write");
            results.push(StoreMsg::Persisted { number: write.number });
        }
        for task in ready.installs {
            install(&*self.engine, &self.files, &task).expect("an accepted snapshot is valid");
            self.snapshots_installed += 1;
            results.push(StoreMsg::SnapshotInstalled { region: task.region });
        }
        if !ready.apply.is_empty() {
            match self.applier.handle(ready.apply) {
                Ok(output) => {
                    results.push(StoreMsg::Applied(output.results));
                    results.extend(output.snapshots.into_iter().map(StoreMsg::SnapshotReady));
                }
                Err(_) => self.has_stopped = true,
            }
        }
        results
    }
}
