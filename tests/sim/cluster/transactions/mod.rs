//! Connects transactional clients and stores with the event queue: requests of clients become
//! messages and timers, and effects of a store's executor are executed as in a real store.
//!
//! Everything that a requester waits for has a number (an *attempt*, as for raw clients). An event
//! for an unknown number is dropped. Messages may be lost or duplicated.
//!
//! # Files
//! `clients`: requests and events. `commands`, `reads`: the store's side. `waits`: lock waits,
//! deadlocks, timestamps. `garbage`: the garbage collector. `watches`: the watchers. `verdict`: the
//! checks at the end. `programs`: callers outside the event queue. `losses`: readers after a loss.
//! `summaries`: the scans that lower the summaries of regions, and their check.

mod clients;
mod commands;
mod garbage;
mod losses;
mod programs;
mod reads;
mod summaries;
mod verdict;
mod waits;
mod watches;

use crate::config::SimConfig;
use crate::config::TxnConfig;
use crate::invariants::Failure;
use crate::layout::Layout;
use crate::library::{IoEvent, RequestId};
use crate::rng::{Rng, Stream};
use crate::txn::TxnHistory;
use crate::txn::client::{Address, Client};
use crate::txn::collector::Collector;
use crate::txn::keys::Keys;
use crate::txn::watcher::Watcher;
use crate::txn::wire::TxnRequest;
use std::collections::BTreeMap;
use std::rc::Rc;
use txn::TimeStamp;
use txn::concurrency::Leadership;

pub use programs::ProgramEvent;

/// Who waits for an event.
#[derive(Clone, Debug)]
pub(super) enum Requester {
    Client(usize, Address),
    /// The collector's resolver, in this round.
    Resolver(u64, Option<RequestId>),
    Collector(u64),
    /// A watcher, after so many stops.
    Watcher(usize, u64, Option<RequestId>),
    /// A store's executor that needs a timestamp.
    Store(TimestampFetch),
    /// The client of a program.
    Program(RequestId),
}

/// Why a store fetches a timestamp.
#[derive(Clone, Debug)]
pub(super) enum FetchReason {
    /// The store syncs `max_ts` before the first async commit under a leadership.
    SyncMaxTs(Leadership),
    /// The store checks the timestamps of this request.
    Check(Box<TxnRequest>),
}

/// A store that fetches a timestamp.
#[derive(Clone, Debug)]
pub(super) struct TimestampFetch {
    store: usize,
    /// Number of restarts of the store.
    incarnation: u64,
    reason: FetchReason,
    /// The store's clock when the timestamp was requested.
    sent_ms: u64,
    /// Remaining retries.
    tries: u32,
}

/// What a requester waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// The response to a command of a transaction.
    Attempt,
    /// The response to a read of raw keys.
    RawAttempt,
    Region,
    /// A timestamp, and the latest one known when it was requested.
    Timestamp(u64),
    History,
    Time,
}

/// All transactional state outside of the stores.
pub(crate) struct Transactions {
    pub(super) clients: Vec<Client>,
    watchers: Vec<Watcher>,
    losses: losses::Losses,
    /// Whether the watchers begin further rounds.
    watching: bool,
    collector: Collector,
    /// The highest safe point up to which regions were collected.
    safe_point: u64,
    /// The safe point of the scheduler, if the collector follows it and does not choose its own.
    granted_safe_point: Option<u64>,
    /// Number of the collector's round; responses for earlier rounds are dropped.
    round: u64,
    /// Whether the collector makes its last rounds, until there is nothing left to collect.
    collects_all: bool,
    collected_all: bool,
    /// The oldest transaction with unresolvable locks when the round began.
    stuck: Option<TimeStamp>,
    waiting: BTreeMap<u64, (Requester, Awaited)>,
    /// The address of the program that waits for each of these calls to the scheduler.
    program_calls: BTreeMap<u64, u64>,
    /// The answers of stores that are on their way, by the number of the timer that delivers them.
    answers: BTreeMap<u64, IoEvent>,
    program_results: Vec<(RequestId, IoEvent)>,
    program_events: Vec<(u64, ProgramEvent)>,
    /// The scheduler node that handed out the last timestamp, and its term.
    clock: Option<(usize, Option<raft::Term>)>,
    keys: Rc<Keys>,
    config: TxnConfig,
    rng: Rng,
    pub(crate) history: TxnHistory,
    /// Whether clients start new transactions.
    working: bool,
    /// The first violation that was found in a store.
    violation: Option<Failure>,
}

impl Transactions {
    pub(super) fn new(seed: u64, config: &SimConfig, layout: &Layout) -> Transactions {
        let txn = config.txn.clone();
        // Unlike those of raw clients, these limits are not scaled: locks expire by timestamps, and
        // stores wait for them for fixed times.
        let settings = txn.client_settings();
        let keys = if txn.clients == 0 { Keys::default() } else { Keys::new(layout, txn.keys) };
        Transactions {
            clients: (0..txn.clients as u64).map(|id| Client::new(id, settings)).collect(),
            watchers: (0..txn.watchers).map(|_| Watcher::default()).collect(),
            watching: false,
            losses: losses::Losses::default(),
            collector: Collector::new(settings),
            safe_point: 0,
            granted_safe_point: None,
            round: 0,
            collects_all: false,
            collected_all: false,
            stuck: None,
            waiting: BTreeMap::new(),
            program_calls: BTreeMap::new(),
            answers: BTreeMap::new(),
            program_results: Vec::new(),
            program_events: Vec::new(),
            clock: None,
            keys: Rc::new(keys),
            config: txn,
            // This stream is separate from the one that draws the parameters.
            rng: Rng::new(seed.rotate_left(32), Stream::Transactions),
            history: TxnHistory::default(),
            working: false,
            violation: None,
        }
    }
}
