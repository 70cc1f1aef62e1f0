//! What a commit is to write and to check, which shortcuts that allows, and its commands.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::prewrite_request::PessimisticAction;
use proto::kvrpcpb::{
    Assertion, AssertionLevel, Context, DiskFullOpt, Identity, Mutation, Op, PrewriteRequest,
    ReadRange,
};
use proto::limits::{BATCH_OPS_MAX, WRITE_BYTES_MAX};

use crate::client::Client;
use crate::core::cache::RegionCache;
use crate::core::split::region_of_one_phase;
use crate::core::txn_command::{Command, range_fits};
use crate::core::{Instant, Settings};
use crate::txn::history::HistoryCheck;

/// Limits for async commit: the primary lock contains all other keys.
pub(super) const ASYNC_KEYS_MAX: usize = 256;
const ASYNC_KEY_BYTES_MAX: usize = 4 << 10;
/// Limits for the reads that a store validates while it holds latches.
const ONE_PC_READS_MAX: usize = 1_000;
const ONE_PC_READ_BYTES_MAX: usize = 256 << 10;
/// The locks of a commit live this much longer for each MiB, which its second phase may need.
const TTL_PER_MIB: Duration = Duration::from_secs(1);

/// The input of a commit.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) start_ts: u64,
    /// When the start timestamp was fetched.
    pub(crate) began: Instant,
    /// One of the keys that get a lock.
    pub(crate) primary: Bytes,
    /// The changes of the transaction, at most one for each key.
    pub(crate) mutations: Vec<Mutation>,
    /// The keys that must be unchanged at the commit timestamp, although no mutation checks that.
    pub(crate) reads: Vec<ReadRange>,
    pub(crate) pessimistic: Option<PessimisticLocks>,
    /// The identity by which the copies of a request find each other.
    pub(crate) identity: Option<Identity>,
    pub(crate) history: Option<HistoryCheck>,
    /// The commit is ordered after all others up to this timestamp. Without one, a shortcut asks
    /// the scheduler for it.
    pub(crate) lower_bound: Option<u64>,
    /// Whether the shortcuts may be used.
    pub(crate) async_commit: bool,
    pub(crate) one_pc: bool,
    pub(crate) disk_full_opt: DiskFullOpt,
}

/// The locks that a transaction has taken before its commit.
#[derive(Clone, Debug)]
pub(crate) struct PessimisticLocks {
    pub(crate) keys: BTreeSet<Bytes>,
    /// The latest timestamp at which one of them was taken.
    pub(crate) for_update_ts: u64,
}

impl Plan {
    /// A plan with nothing but mutations, which may use both shortcuts.
    pub(crate) fn new(
        start_ts: u64,
        began: Instant,
        primary: Bytes,
        mutations: Vec<Mutation>,
    ) -> Plan {
        Plan {
            start_ts,
            began,
            primary,
            mutations,
            reads: Vec::new(),
            pessimistic: None,
            identity: None,
            history: None,
            lower_bound: None,
            async_commit: true,
            one_pc: true,
            disk_full_opt: DiskFullOpt::NotAllowedOnFull,
        }
    }

    /// Turns off the shortcuts that this commit cannot take.
    pub(super) fn limit_shortcuts(&mut self, client: &Client) {
        // An async commit counts as committed when all its locks exist. An existence check writes
        // no lock, so other clients could not see that it has failed.
        self.async_commit &=
            self.reads.is_empty() && self.has_few_keys() && self.mutations.iter().all(writes_lock);
        self.one_pc &= self.mutations.iter().any(writes_lock);
        if self.one_pc && !self.reads.is_empty() {
            let needs_bound = self.lower_bound.is_none_or(|bound| bound > self.start_ts);
            self.one_pc =
                self.can_store_validate() && (!needs_bound || self.is_worth_bound(client));
        }
    }

    /// A lower bound costs a round trip, which is wasted if the store cannot commit with the reads.
    fn is_worth_bound(&self, client: &Client) -> bool {
        client.latest_timestamp().is_some_and(|latest| latest.allows_bound_with_reads)
            && client.with_core(|core| self.is_in_one_region(&mut core.regions))
    }

    /// Only a guarded commit can still succeed after the holder of a lock has committed. A very
    /// large one would take too long with one part at a time.
    pub(super) fn may_take_turns(&self) -> bool {
        self.mutations.iter().all(|mutation| mutation.guard.is_some())
            && self.mutations.len() <= BATCH_OPS_MAX
            && self.bytes() <= WRITE_BYTES_MAX
    }

    fn bytes(&self) -> usize {
        self.mutations.iter().map(|it| it.key.len() + it.value.len()).sum()
    }

    pub(super) fn has_shortcut(&self) -> bool {
        self.async_commit || self.one_pc
    }

    /// Whether the lock of the primary can list all other keys.
    fn has_few_keys(&self) -> bool {
        let key_bytes: usize = self.mutations.iter().map(|mutation| mutation.key.len()).sum();
        self.mutations.len() <= ASYNC_KEYS_MAX && key_bytes <= ASYNC_KEY_BYTES_MAX
    }

    /// A store validates a few reads of a guarded commit.
    fn can_store_validate(&self) -> bool {
        let bytes = |read: &ReadRange| read.start_key.len() + read.end_key.len();
        self.mutations.iter().all(|mutation| mutation.guard.is_some())
            && self.reads.len() <= ONE_PC_READS_MAX
            && self.reads.iter().map(bytes).sum::<usize>() <= ONE_PC_READ_BYTES_MAX
    }

    /// Whether one request to a cached region can have all mutations and reads.
    fn is_in_one_region(&self, regions: &mut RegionCache) -> bool {
        let Some(region) = region_of_one_phase(&self.mutations, &self.primary, regions) else {
            return false;
        };
        let route = regions.get_mut(region).expect("it has just been found");
        self.reads.iter().all(|read| range_fits(route, &read.start_key, &read.end_key))
    }

    /// How long the locks live without a heartbeat.
    pub(super) fn lock_ttl(&self, settings: &Settings) -> Duration {
        if self.pessimistic.is_some() {
            return settings.lock_ttl;
        }
        let bytes = self.bytes();
        (settings.commit_lock_ttl + TTL_PER_MIB * (bytes >> 20) as u32).min(settings.lock_ttl)
    }

    pub(super) fn prewrite(&self, lower_bound: u64, lock_ttl: u64) -> PrewriteRequest {
        let mut request = PrewriteRequest {
            mutations: self.mutations.clone(),
            primary_lock: self.primary.clone(),
            start_version: self.start_ts,
            lock_ttl,
            use_async_commit: self.async_commit,
            try_one_pc: self.one_pc,
            identity: self.identity.clone(),
            ..PrewriteRequest::default()
        };
        if let Some(PessimisticLocks { keys, for_update_ts }) = &self.pessimistic {
            let action = |mutation: &Mutation| match keys.contains(&mutation.key) {
                true => PessimisticAction::DoPessimisticCheck as i32,
                false => PessimisticAction::SkipPessimisticCheck as i32,
            };
            request.pessimistic_actions = self.mutations.iter().map(action).collect();
            request.for_update_ts = *for_update_ts;
        }
        if self.async_commit {
            request.secondaries = self.secondaries().collect();
        }
        if self.one_pc {
            request.reads.clone_from(&self.reads);
        }
        // Readers cannot push a lock without `min_commit_ts`, and wait for it. Each push would
        // repeat the validation, so that a few readers could keep the commit from ever ending. A
        // store that gets reads and cannot commit leaves the bound out of its locks.
        if self.reads.is_empty() || (self.one_pc && lower_bound > self.start_ts) {
            let newest_read = self.start_ts.max(request.for_update_ts);
            request.min_commit_ts = newest_read.max(lower_bound).saturating_add(1);
        }
        if self.mutations.iter().any(|mutation| mutation.assertion() != Assertion::None) {
            request.set_assertion_level(AssertionLevel::Strict);
        }
        if self.disk_full_opt != DiskFullOpt::NotAllowedOnFull {
            let disk_full_opt = self.disk_full_opt as i32;
            request.context = Some(Context { disk_full_opt, ..Context::default() });
        }
        request
    }

    /// A key that was never sent needs no rollback, unless it has a pessimistic lock.
    pub(super) fn forget_unsent(&mut self, unsent: &BTreeSet<&Bytes>) {
        let locks = self.pessimistic.as_ref();
        let is_locked = |key: &Bytes| locks.is_some_and(|locks| locks.keys.contains(key));
        self.mutations.retain(|it| !unsent.contains(&it.key) || is_locked(&it.key));
    }

    /// All keys that get a lock, the primary first.
    pub(super) fn keys(&self) -> Vec<Bytes> {
        std::iter::once(self.primary.clone()).chain(self.secondaries()).collect()
    }

    pub(super) fn secondaries(&self) -> impl Iterator<Item = Bytes> {
        let locked = self.mutations.iter().filter(|mutation| writes_lock(mutation));
        locked.map(|mutation| mutation.key.clone()).filter(|key| *key != self.primary)
    }

    pub(super) fn rollback(&self) -> Command {
        Command::rollback(self.keys(), self.start_ts)
    }

    pub(super) fn commit_of_secondaries(&self, commit_ts: u64) -> Option<Command> {
        let keys = Vec::from_iter(self.secondaries());
        (!keys.is_empty()).then(|| Command::commit(keys, self.start_ts, commit_ts))
    }
}

/// Whether the prewrite of the mutation writes a lock; an existence check does not.
pub(super) fn writes_lock(mutation: &Mutation) -> bool {
    mutation.op != Op::CheckNotExists as i32
}
