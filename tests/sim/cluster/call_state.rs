//! State of the raw clients and their calls.

use crate::call::{Call, Outcome};
use crate::checkers::Moment;
use crate::config::{ReadMode, SimConfig};
use crate::library::{ClientProcess, JobId, RequestId};
use crate::rng::Rng;
use crate::time::Nanos;
use bytes::Bytes;
use client::core::{Instant, Settings};
use std::collections::BTreeMap;
use std::time::Duration;

/// What the cluster reports to the driver of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A call has finished.
    Done { client: u64, call: Call, outcome: Outcome },
    /// A timer requested by [`super::Cluster::wake_after`] has expired.
    Wake(u64),
}

/// How a call differs from one with the library's default [`client::Settings`].
#[derive(Clone, Copy, Debug, Default)]
pub struct CallOptions {
    /// The caller's own deadline, in place of the default budget.
    pub deadline: Option<Nanos>,
    /// Whether a write uses [`client::core::WriteMode::Plain`], which has no session.
    pub plain: bool,
}

impl CallOptions {
    /// The deadline is later than the end of any run. The caller has to bound its wait.
    pub const UNTIL_ANSWERED: CallOptions =
        CallOptions { deadline: Some(Nanos::secs(1_000_000)), plain: false };
}

/// The clock of the raw clients. A run draws its election timeout, and scales faults and bounds
/// with it. This clock shows the stores' default election timeout for that span, so each time limit
/// of the library lasts as many election timeouts as in a cluster with default settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientClock {
    default_election_ns: u128,
    election_ns: u128,
}

impl ClientClock {
    fn new(election: Nanos) -> ClientClock {
        let defaults = raftstore::Config::new(1, 1.into());
        let default = Nanos::millis(defaults.tick_ms).times(defaults.election_timeout_ticks.into());
        ClientClock { default_election_ns: default.0.into(), election_ns: election.0.into() }
    }

    /// What this clock shows at a virtual time.
    pub(super) fn read(self, time: Nanos) -> Instant {
        Instant((u128::from(time.0) * self.default_election_ns / self.election_ns) as u64)
    }

    /// The virtual time in which at least `span` passes on this clock.
    pub(super) fn virtual_span(self, span: Duration) -> Nanos {
        Nanos((span.as_nanos() * self.election_ns).div_ceil(self.default_election_ns) as u64)
    }
}

pub(super) struct OpenCall {
    pub(super) call: Call,
    pub(super) invoked: Moment,
}

pub(super) struct RawClient {
    pub(super) process: ClientProcess<Outcome>,
    pub(super) open: BTreeMap<JobId, OpenCall>,
    /// Whether the client gives its only call up if the first attempt does not end it.
    pub(super) single_attempt: bool,
}

/// The connection of one attempt.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) store: usize,
    /// Which process of the store has it.
    pub(super) incarnation: u64,
    pub(super) opened_at: Nanos,
}

/// What a client waits for.
#[derive(Debug)]
pub(super) enum Awaited {
    Attempt(Connection),
    /// The region of this key.
    Region(Bytes),
    /// This many ids for sessions.
    ClientIds(u64),
    Time,
}

#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) client: u64,
    pub(super) request: Option<RequestId>,
    pub(super) awaited: Awaited,
}

/// State of all clients.
pub(crate) struct Calls {
    pub(super) rng: Rng,
    /// The number of unfinished calls of all clients.
    pub(super) open_count: usize,
    /// The waiting requests by attempt. Late replies and timeouts find none.
    pub(super) waiting: BTreeMap<u64, Waiter>,
    pub(super) counter: u64,
    clients: BTreeMap<u64, RawClient>,
    pub(super) clock: ClientClock,
    /// Timestamp requests by attempt, with the largest timestamp known when each was sent.
    pub(super) timestamps: BTreeMap<u64, u64>,
    /// The support that was forwarded with requests for timestamps, by attempt.
    pub(super) support_ids: BTreeMap<u64, Vec<u64>>,
    /// Scheduler node believed to lead, counted from the first one.
    pub(super) scheduler_leader: usize,
    pub(super) record: bool,
    pub(super) read_mode: ReadMode,
    /// Calls that begin with a random member as the presumed leader, per mille.
    pub(super) misrouted_per_mille: u64,
}

impl Calls {
    pub(super) fn new(rng: Rng, config: &SimConfig, record: bool) -> Calls {
        Calls {
            rng,
            open_count: 0,
            waiting: BTreeMap::new(),
            counter: 0,
            clients: BTreeMap::new(),
            timestamps: BTreeMap::new(),
            support_ids: BTreeMap::new(),
            scheduler_leader: 0,
            record,
            read_mode: config.read_mode,
            clock: ClientClock::new(config.election_timeout()),
            misrouted_per_mille: if record { config.misrouted_per_mille } else { 0 },
        }
    }

    /// The state of a client, which is created at its first use.
    pub(super) fn client(&mut self, client: u64) -> &mut RawClient {
        self.clients.entry(client).or_insert_with(|| RawClient {
            process: ClientProcess::new(self.rng.below(u64::MAX), Settings::default()),
            open: BTreeMap::new(),
            single_attempt: false,
        })
    }

    /// Returns false if the client has given the request up.
    pub(super) fn is_awaited(&self, waiter: &Waiter) -> bool {
        let port = &self.clients[&waiter.client].process.port;
        waiter.request.is_none_or(|request| port.is_awaited(request))
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }
}
