//! One region in memory, and the requests of stage 4 that run against it one at a time.
//!
//! A request is validated, its command is processed, its changes are applied and its response is
//! built, as a server does, but without latches. A changed key that the command did not name for
//! latching fails the test.
//!
//! TinyKV's tests pin record encodings and keep every value in the column family for long values.
//! Flotilla's encodings differ, so these tests compare decoded records.

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange};
use engine::{Op, mem::MemEngine};
use txn::command::{Next, Outcome};
use txn::concurrency::{Concurrency, ConcurrencyManager};
use txn::record::{Lock, LockKind, Write, WriteKind};
use txn::wire::{ParsedRequest, Rpc};
use txn::{Key, Modifies, RegionSnapshot, TimeStamp};

/// One region.
#[derive(Default)]
pub(crate) struct Store {
    pub(crate) engine: MemEngine,
    concurrency: ConcurrencyManager,
}

impl Store {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn view(&self) -> RegionSnapshot {
        RegionSnapshot::new(self.engine.snapshot(), KeyRange::all(), TimeStamp::ZERO)
    }

    /// Runs a request to its response.
    pub(crate) fn run<R: Rpc>(&self, request: R) -> R::Response {
        let mut command = match request.parse() {
            Err(refusal) => return R::invalid_request(refusal),
            Ok(ParsedRequest::Read(mut read)) => {
                let reply = match read.prepare(&self.concurrency) {
                    Err(reply) => reply,
                    Ok(()) => read.read(&self.view()).unwrap(),
                };
                return R::respond(reply);
            }
            Ok(ParsedRequest::Command(command)) => command,
        };
        loop {
            let done = match command.process(&self.view(), &self.concurrency).unwrap() {
                Outcome::Wait(wait) => return R::respond(wait.locked_reply),
                Outcome::Repeat(repeat) => panic!("{repeat:?}, although no mutation has a guard"),
                Outcome::Done(done) => done,
            };
            validate_latches(&command.latch_keys(), &done.modifies);
            self.apply(&done.modifies);
            done.memory_locks.iter().for_each(|key| self.concurrency.remove_memory_lock(key));
            match done.next {
                Next::Reply(reply) => return R::respond(reply),
                Next::Continue(next) => command = next.into(),
            }
        }
    }

    /// Applies changes, for tests that begin with data.
    pub(crate) fn apply(&self, modifies: &Modifies) {
        self.engine.write(&modifies.to_batch()).unwrap();
    }

    /// Stores a committed value.
    pub(crate) fn committed(&self, key: &[u8], value: &[u8], start_ts: u64, commit_ts: u64) {
        let value = Some(Bytes::copy_from_slice(value));
        self.record(key, commit_ts, &Write::new(WriteKind::Put, start_ts.into(), value));
    }

    /// Stores a committed delete.
    pub(crate) fn deleted(&self, key: &[u8], start_ts: u64, commit_ts: u64) {
        self.record(key, commit_ts, &Write::new(WriteKind::Delete, start_ts.into(), None));
    }

    /// Stores a rollback record.
    pub(crate) fn rolled_back(&self, key: &[u8], start_ts: u64) {
        self.record(key, start_ts, &Write::rollback(start_ts.into(), true));
    }

    fn record(&self, key: &[u8], ts: u64, write: &Write) {
        let mut modifies = Modifies::new();
        modifies.put_write(&Key::from_user(key), ts.into(), write);
        self.apply(&modifies);
    }

    /// Stores a lock with a value.
    pub(crate) fn locked(&self, key: &[u8], primary: &[u8], start_ts: u64, ttl_ms: u64) {
        let primary = Bytes::copy_from_slice(primary);
        let lock = Lock {
            short_value: Some(Bytes::from_static(&[42])),
            ..Lock::new(LockKind::Put, primary, start_ts.into(), ttl_ms)
        };
        let mut modifies = Modifies::new();
        modifies.put_lock(&Key::from_user(key), &lock);
        self.apply(&modifies);
    }

    pub(crate) fn lock(&self, key: &[u8]) -> Option<Lock> {
        let record = self.engine.get(Cf::Lock, Key::from_user(key).encoded()).unwrap();
        record.map(|record| Lock::decode(&record).unwrap())
    }

    pub(crate) fn write(&self, key: &[u8], ts: u64) -> Option<Write> {
        let record = self.engine.get(Cf::Write, &Key::from_user(key).at(ts.into())).unwrap();
        record.map(|record| Write::decode(&record).unwrap())
    }

    /// How many entries the families Default, Lock and Write have.
    pub(crate) fn lens(&self) -> [usize; 3] {
        [Cf::Default, Cf::Lock, Cf::Write].map(|cf| {
            let snapshot = self.engine.snapshot();
            let mut cursor = snapshot.iter(cf, KeyRange::all());
            let mut count = 0;
            let mut on = cursor.seek_to_first().unwrap();
            while on {
                count += 1;
                on = cursor.next().unwrap();
            }
            count
        })
    }
}

/// TinyKV's latch validator: a written key that was not latched fails the test.
fn validate_latches(latched: &[Key], modifies: &Modifies) {
    for modify in modifies.as_slice() {
        let (Op::Put { cf, key, .. } | Op::Delete { cf, key }) = modify else {
            panic!("a range among the changes of keys")
        };
        let key = match cf {
            Cf::Lock => Key::from_encoded(key.clone()).unwrap(),
            _ => Key::split(key).unwrap().0,
        };
        assert!(latched.contains(&key), "key {key} was written and not latched");
    }
}

/// Copies a slice into `Bytes`.
pub(crate) fn b(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
