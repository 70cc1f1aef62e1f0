//! A driver for tests, which runs the tasks of a state machine one after the other, with answers
//! from a closure. The clock only advances while the machine waits.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use proto::codec::encode;
use proto::kvrpcpb::{KeyError, LockInfo, Op};
use proto::metapb::{Peer, Region, RegionEpoch};

use crate::core::cache::RegionCache;
use crate::core::request::Request;
use crate::core::state::{Core, Settings};
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::Result;
use crate::txn::{Machine, Next, Task, TaskOutput};

/// A core with cached regions, and a record of the commands that were run.
pub(crate) struct TestDriver {
    pub(crate) core: Core,
    pub(crate) now: Instant,
    /// All commands in the order in which they were run.
    pub(crate) commands: Vec<Command>,
    /// The last timestamp that was returned.
    pub(crate) timestamp: u64,
    /// The regions that are cached from the first `Regroup` on.
    pub(crate) after_split: Option<RegionCache>,
}

impl TestDriver {
    /// A driver whose regions are split at these user keys.
    pub(crate) fn new(boundaries: &[&str]) -> TestDriver {
        let mut core = Core::new(Settings::default(), 1);
        core.regions = regions(boundaries.iter().map(|key| encode(key.as_bytes())));
        let now = Instant(0);
        let timestamp = 1_000 << 18;
        TestDriver { core, now, commands: Vec::new(), timestamp, after_split: None }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.now + Settings::default().budget
    }

    /// Runs the machine to its result; `answer` returns the result of each command.
    pub(crate) fn drive<M: Machine>(
        &mut self,
        mut machine: M,
        mut answer: impl FnMut(&Command, &mut u64) -> Result<TaskOutput>,
    ) -> M::Output {
        let mut queue = VecDeque::new();
        for _ in 0..100_000 {
            match machine.next(&mut self.core, self.now) {
                Next::Start(id, task) => queue.push_back((id, task)),
                Next::Done => return machine.finish(),
                Next::Idle(wake) => match queue.pop_front() {
                    Some((id, Task::Timestamp)) => {
                        self.timestamp += 1;
                        let result = Ok(TaskOutput::Timestamp(self.timestamp));
                        machine.on_task(&mut self.core, self.now, id, result);
                    }
                    Some((id, Task::Run(request))) => {
                        let Request::Txn(command) = Arc::unwrap_or_clone(request) else {
                            panic!("only transaction commands are run")
                        };
                        let result = answer(&command, &mut self.timestamp);
                        self.commands.push(*command);
                        if matches!(result, Ok(TaskOutput::Regroup { .. })) {
                            self.core.regions = self.after_split.take().expect("one split");
                        }
                        machine.on_task(&mut self.core, self.now, id, result);
                    }
                    Some((_, other)) => {
                        panic!("unexpected task, all regions are cached: {other:?}")
                    }
                    None => self.now = wake.expect("the machine waits for a time"),
                },
            }
        }
        panic!("the machine does not end");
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

pub(crate) fn answered(answer: Answer) -> Result<TaskOutput> {
    Ok(TaskOutput::Answer { answer: Box::new(answer), lost: false })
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
