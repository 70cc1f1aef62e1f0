//! A client for tests whose stores answer from a closure, at once and in the order of the requests.

use std::time::Duration;

use bytes::Bytes;
use proto::codec::encode;
use proto::kvrpcpb::{KeyError, LockInfo, Op};
use proto::metapb::{Peer, Region, RegionEpoch};

use crate::client::Client;
use crate::core::cache::RegionCache;
use crate::core::txn_command::{Answer, Command};
use crate::core::{
    Attempt, Instant, LookupRange, Payload, Reply, Request, RouteKey, Settings, StoreRequest,
};
use crate::test_network::{Network, Servers};
use crate::transport::RegionAndLeader;

/// A client that has all regions in its cache, and a record of what it has sent.
pub(crate) struct Script {
    pub(crate) client: Client,
    /// All attempts of commands, in their order.
    pub(crate) commands: Vec<Command>,
    /// The last timestamp that was given out.
    pub(crate) timestamp: u64,
    network: Network,
}

impl Script {
    /// The regions are split at these keys of transactions.
    pub(crate) fn new(boundaries: &[&str]) -> Script {
        Script::with_regions(boundaries.iter().map(|key| encode(key.as_bytes())))
    }

    pub(crate) fn with_regions(boundaries: impl IntoIterator<Item = Bytes>) -> Script {
        let network = Network::default();
        let (client, _) = network.client(Settings::default(), 1);
        client.with_core(|core| core.regions = regions(boundaries));
        Script { client, commands: Vec::new(), timestamp: 1_000 << 18, network }
    }

    /// The time that has passed.
    pub(crate) fn elapsed(&self) -> Duration {
        self.client.now().since(Instant(0))
    }

    /// Runs `work`. `answer` gets each command, and may move the scheduler's timestamp.
    pub(crate) fn run<T>(
        &mut self,
        work: impl Future<Output = T>,
        mut answer: impl FnMut(&Command, &mut u64) -> Attempt,
    ) -> T {
        let mut commands = Vec::new();
        let output = self.run_requests(work, |request, timestamp| {
            let Request::Txn(command) = request else { panic!("{request:?} is no command") };
            commands.push(Command::clone(command));
            answer(command, timestamp)
        });
        self.commands.append(&mut commands);
        output
    }

    pub(crate) fn run_requests<T>(
        &mut self,
        work: impl Future<Output = T>,
        answer: impl FnMut(&Request, &mut u64) -> Attempt,
    ) -> T {
        let Script { client, timestamp, network, .. } = self;
        network.run(&mut Scripted { client, timestamp, answer }, work)
    }
}

struct Scripted<'a, F> {
    client: &'a Client,
    timestamp: &'a mut u64,
    answer: F,
}

impl<F: FnMut(&Request, &mut u64) -> Attempt> Servers for Scripted<'_, F> {
    fn set_time(&mut self, _: Instant) {}

    fn latency(&mut self) -> Duration {
        Duration::ZERO
    }

    fn serve(&mut self, sent: &StoreRequest) -> Attempt {
        let Payload::Request { request, .. } = &sent.body else { panic!("unexpected {sent:?}") };
        (self.answer)(request, self.timestamp)
    }

    /// The scheduler confirms what the client knows.
    fn region(&mut self, key: &RouteKey) -> Option<RegionAndLeader> {
        self.client.with_core(|core| Some((key.locate(&mut core.regions)?.region.clone(), None)))
    }

    fn regions(&mut self, wanted: &LookupRange) -> Vec<RegionAndLeader> {
        panic!("{wanted:?} is cached")
    }

    fn timestamp(&mut self) -> u64 {
        *self.timestamp += 1;
        *self.timestamp
    }

    fn is_upgraded(&self) -> bool {
        false
    }
}

/// The regions 1, 2, … that cover all keys and are split at `boundaries`, which must ascend.
pub(crate) fn regions(boundaries: impl IntoIterator<Item = Bytes>) -> RegionCache {
    let mut cache = RegionCache::default();
    let mut start_key = Bytes::new();
    for (id, end_key) in (1..).zip(boundaries.into_iter().chain([Bytes::new()])) {
        assert!(cache.insert(region(id, start_key, end_key.clone(), 1), None));
        start_key = end_key;
    }
    cache
}

pub(crate) fn region(id: u64, start_key: Bytes, end_key: Bytes, version: u64) -> Region {
    let region_epoch = Some(RegionEpoch { conf_ver: 1, version });
    let peers = vec![Peer { id: 1, store_id: 1, ..Peer::default() }];
    Region { id, start_key, end_key, region_epoch, peers }
}

pub(crate) fn answered(answer: Answer) -> Attempt {
    Attempt::Ok(Reply::Txn(Box::new(answer)))
}

/// The request may have been applied, and there is no response.
pub(crate) fn lost() -> Attempt {
    Attempt::Lost { sent: true, reason: "no response".to_owned() }
}

/// The request has not left the client.
pub(crate) fn unsent() -> Attempt {
    Attempt::Lost { sent: false, reason: "no connection".to_owned() }
}

/// A lock of a prewrite. The transaction began long before the current time, so the lock has
/// expired unless `ttl_ms` is large.
pub(crate) fn lock(key: &str, primary: &str, start_ts: u64, ttl_ms: u64) -> LockInfo {
    LockInfo {
        primary_lock: Bytes::copy_from_slice(primary.as_bytes()),
        lock_version: start_ts,
        key: Bytes::copy_from_slice(key.as_bytes()),
        lock_ttl: ttl_ms,
        txn_size: 1,
        lock_type: Op::Put as i32,
        ..LockInfo::default()
    }
}

pub(crate) fn locked(lock: LockInfo) -> Option<KeyError> {
    Some(KeyError { locked: Some(lock), ..KeyError::default() })
}
