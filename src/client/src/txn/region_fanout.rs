//! Splits commands by region and runs the parts in parallel. A part whose region has split in the
//! meantime is split again. A command over a range is clipped to the region in which the range
//! starts; the caller continues after it.
//!
//! The fanout does not interpret answers: it passes them to its owner, which may add commands at
//! any time.
//!
//! A large prewrite locks its primary before it sends the other parts. Otherwise, transactions of
//! the same keys would each lock some parts and abort each other. Their rollbacks take so long that
//! the next attempts meet them, and none ever commits.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use proto::boundary::{first_key_from, least_for};
use proto::codec::encode;
use proto::flotillapb::ChangesRequest;
use proto::ids::RegionId;
use proto::kvrpcpb::{
    BatchGetRequest, DeleteRangeRequest, GetRequest, Mutation, PessimisticLockRequest,
    PrewriteRequest, ScanLockRequest, ScanRequest,
};
use proto::limits::{BATCH_GET_KEYS_MAX, BATCH_OPS_MAX, WRITE_BYTES_MAX};

use super::machine::{Task, TaskId, TaskOutput};
use crate::core::batch::Parts;
use crate::core::cache::RegionCache;
use crate::core::request::Request;
use crate::core::route_key::LookupRange;
use crate::core::state::Core;
use crate::core::txn_command::{Answer, Command, mutation_bytes};
use crate::error::Error;

/// The result of a task, as far as the owner has to act on it.
#[derive(Debug)]
pub enum FanoutEvent {
    /// A region answered a command.
    Answered {
        /// The command that was answered.
        command: Command,
        /// The answer of the region.
        answer: Box<Answer>,
        /// Whether an earlier attempt got no response and may still be applied.
        lost: bool,
    },
    /// A command has failed for good.
    Failed {
        /// The failed command; `None` if a region lookup failed.
        command: Option<Command>,
        /// Why it failed.
        error: Error,
    },
    /// The owner has nothing to do.
    Nothing,
}

/// Commands that are being carried out.
#[derive(Debug, Default)]
pub struct RegionFanout {
    /// Commands that are not yet split by region.
    unsplit: Vec<Command>,
    parts: Vec<Command>,
    /// The parts of a large prewrite that wait for the lock of its primary.
    after_primary: Vec<Command>,
    running: BTreeMap<TaskId, Arc<Request>>,
    /// The region lookup in flight.
    lookup: Option<TaskId>,
    started: usize,
    lost: bool,
}

impl RegionFanout {
    /// Adds a command.
    pub fn push(&mut self, command: Command) {
        self.unsplit.push(command);
    }

    /// The next task to start, if one can be started now.
    pub fn next(&mut self, core: &mut Core) -> Option<(TaskId, Task)> {
        loop {
            if let Some(part) = self.parts.pop() {
                let id = core.task_id();
                let request = Arc::new(Request::Txn(Box::new(part)));
                self.running.insert(id, Arc::clone(&request));
                self.started += 1;
                return Some((id, Task::Run(request)));
            }
            if self.lookup.is_some() {
                return None;
            }
            match split(self.unsplit.last()?, &mut core.regions) {
                Ok(mut parts) => {
                    self.unsplit.pop();
                    // The last part is sent first. Without the lock of the primary, other clients
                    // take the transaction's other locks for abandoned ones.
                    if let Some(at) = parts.iter().position(Command::locks_primary) {
                        let last = parts.len() - 1;
                        parts.swap(at, last);
                        if parts.len() > PARTS_BESIDE_PRIMARY_MAX {
                            self.after_primary.extend(parts.drain(..last));
                        }
                    }
                    self.parts = parts;
                }
                Err(MissingRegions(task)) => {
                    let id = core.task_id();
                    self.lookup = Some(id);
                    return Some((id, task));
                }
            }
        }
    }

    /// Releases the parts that have waited for the lock of the primary.
    pub fn on_primary_locked(&mut self) {
        self.parts.append(&mut self.after_primary);
    }

    /// The keys that still wait for the lock of the primary. After an attempt without a response
    /// there are none, because that attempt may have had them all.
    pub fn withheld_keys(&self) -> BTreeSet<Bytes> {
        let parts = self.after_primary.iter().filter(|_| !self.lost);
        parts.flat_map(Command::keys).cloned().collect()
    }

    /// How many requests have been started.
    pub fn started(&self) -> usize {
        self.started
    }

    /// Whether the task belongs to this fanout.
    pub fn owns(&self, id: TaskId) -> bool {
        self.lookup == Some(id) || self.running.contains_key(&id)
    }

    /// Whether no task is running or left to start.
    pub fn is_idle(&self) -> bool {
        self.unsplit.is_empty()
            && self.parts.is_empty()
            && self.after_primary.is_empty()
            && self.running.is_empty()
            && self.lookup.is_none()
    }

    /// Whether no task is running; some may be left to start.
    pub fn is_quiescent(&self) -> bool {
        self.running.is_empty() && self.lookup.is_none()
    }

    /// Whether an attempt of a command that can decide the transaction ever got no response.
    pub fn is_lost(&self) -> bool {
        self.lost
    }

    /// Takes the result of a task that belongs to this fanout.
    pub fn on_task(&mut self, id: TaskId, result: Result<TaskOutput, Error>) -> FanoutEvent {
        if self.lookup == Some(id) {
            self.lookup = None;
            return match result {
                Err(error) => FanoutEvent::Failed { command: None, error },
                Ok(_) => FanoutEvent::Nothing,
            };
        }
        let request = self.running.remove(&id).expect("the task belongs to this fanout");
        let Request::Txn(command) = Arc::unwrap_or_clone(request) else {
            panic!("a fanout only runs commands")
        };
        let command = *command;
        match result {
            Ok(TaskOutput::Answer { answer, lost }) => {
                self.lost |= lost;
                FanoutEvent::Answered { command, answer, lost }
            }
            Ok(TaskOutput::Regroup { lost }) => {
                self.lost |= lost;
                self.unsplit.push(command);
                FanoutEvent::Nothing
            }
            Ok(TaskOutput::Learned | TaskOutput::Timestamp(_)) => {
                panic!("the result of another task")
            }
            Err(Error::Refused(_)) if !split_in_half(&command).is_empty() => {
                self.parts.extend(split_in_half(&command));
                FanoutEvent::Nothing
            }
            Err(error) => {
                self.lost |= command.may_decide() && matches!(error, Error::Undetermined(_));
                FanoutEvent::Failed { command: Some(command), error }
            }
        }
    }
}

/// Splits a batched read whose response would be too large in two; with a single key it becomes a
/// plain read, which has no size limit. Empty for all other commands.
pub(super) fn split_in_half(command: &Command) -> Vec<Command> {
    let Command::BatchGet(whole) = command else { return Vec::new() };
    if let [key] = &whole.keys[..] {
        let context = whole.context.clone();
        let key = key.clone();
        return vec![Command::Get(GetRequest {
            context,
            key,
            version: whole.version,
            need_commit_ts: whole.need_commit_ts,
        })];
    }
    let (left, right) = whole.keys.split_at(whole.keys.len() / 2);
    let half = |keys: &[Bytes]| BatchGetRequest { keys: keys.to_vec(), ..whole.clone() };
    [left, right].map(|keys| Command::BatchGet(half(keys))).into()
}

/// Turns `Undetermined` into `Timeout`, for commands that do not decide a transaction of this
/// client.
pub fn undetermined_as_timeout(error: Error, budget: std::time::Duration) -> Error {
    match error {
        Error::Undetermined(last) => Error::Timeout { budget, last },
        other => other,
    }
}

/// Size of one prewrite part, beyond which the next part begins. Other commands wait for the
/// latches of a part, so it must not be too large.
const PART_BYTES_AIM: usize = 32 << 10;
/// A prewrite of more parts locks its primary first, which costs it one more round trip.
const PARTS_BESIDE_PRIMARY_MAX: usize = 16;
/// A transaction in one region stays whole up to this size, so that it commits in one phase. That
/// is less work than two, and a client that dies leaves no lock.
const ONE_PC_BYTES_MAX: usize = 6 << 20;
const _: () = assert!(ONE_PC_BYTES_MAX < WRITE_BYTES_MAX, "servers accept parts of this size");

/// Most keys of one part. The limit is low because all values of a batched read come back in one
/// message.
const KEYS_MAX: usize = 1_024;
const _: () = assert!(KEYS_MAX <= BATCH_GET_KEYS_MAX && KEYS_MAX <= BATCH_OPS_MAX);

/// The task that has to look up regions before a command can be split.
#[derive(Debug, PartialEq)]
pub(crate) struct MissingRegions(pub(crate) Task);

impl From<LookupRange> for MissingRegions {
    fn from(wanted: LookupRange) -> MissingRegions {
        MissingRegions(Task::Learn(wanted))
    }
}

/// Splits a command by region, and further by the size limits.
fn split(command: &Command, regions: &mut RegionCache) -> Result<Vec<Command>, MissingRegions> {
    let parts = match command {
        Command::Scan(r) => vec![clip(r, regions)?],
        Command::Get(_)
        | Command::TxnHeartBeat(_)
        | Command::CheckTxnStatus(_)
        | Command::Mvcc(_) => vec![command.clone()],
        Command::ScanLock(r) => {
            let end_key = end_within(&r.start_key, &r.end_key, regions)?;
            vec![Command::ScanLock(ScanLockRequest { end_key, ..r.clone() })]
        }
        Command::DeleteRange(r) => {
            let end_key = end_within(&r.start_key, &r.end_key, regions)?;
            vec![Command::DeleteRange(DeleteRangeRequest { end_key, ..r.clone() })]
        }
        Command::Changes(r) => {
            let end_key = end_within(&r.start_key, &r.end_key, regions)?;
            vec![Command::Changes(ChangesRequest { end_key, ..r.clone() })]
        }
        Command::ResolveLock { request, .. } if request.keys.is_empty() => vec![command.clone()],
        Command::Prewrite(r) => split_prewrite(r, regions)?,
        Command::PessimisticLock(r) => {
            let mut rest = r.clone();
            let parts = group(take(&mut rest.mutations), |m| (&m.key, mutation_bytes(m)), regions)?;
            let part = |(_, mutations)| PessimisticLockRequest { mutations, ..rest.clone() };
            parts.into_iter().map(part).map(Command::PessimisticLock).collect()
        }
        Command::BatchGet(r) => split_keys(r, |r| &mut r.keys, Command::BatchGet, regions)?,
        Command::Commit(r) => split_keys(r, |r| &mut r.keys, Command::Commit, regions)?,
        Command::BatchRollback(r) => {
            split_keys(r, |r| &mut r.keys, Command::BatchRollback, regions)?
        }
        Command::PessimisticRollback(r) => {
            split_keys(r, |r| &mut r.keys, Command::PessimisticRollback, regions)?
        }
        Command::CheckSecondaryLocks(r) => {
            split_keys(r, |r| &mut r.keys, Command::CheckSecondaryLocks, regions)?
        }
        Command::ResolveLock { at, request } => {
            let command = |request| Command::ResolveLock { at: at.clone(), request };
            split_keys(request, |r| &mut r.keys, command, regions)?
        }
    };
    Ok(parts)
}

/// Splits the list of keys of a request. The parts are cloned from a request without that list,
/// because the work would otherwise grow with the square of its length.
fn split_keys<R: Clone>(
    whole: &R,
    keys_of: fn(&mut R) -> &mut Vec<Bytes>,
    command: impl Fn(R) -> Command,
    regions: &mut RegionCache,
) -> Result<Vec<Command>, LookupRange> {
    let mut rest = whole.clone();
    let parts = group(take(keys_of(&mut rest)), |key| (key, key.len()), regions)?;
    let part = |(_, keys)| {
        let mut request = rest.clone();
        *keys_of(&mut request) = keys;
        command(request)
    };
    Ok(parts.into_iter().map(part).collect())
}

/// Clips a scan page to the region in which it starts.
fn clip(page: &ScanRequest, regions: &mut RegionCache) -> Result<Command, MissingRegions> {
    let mut page = page.clone();
    if !page.reverse {
        page.end_key = end_within(&page.start_key, &page.end_key, regions)?;
        return Ok(Command::Scan(page));
    }
    let upper = least_for(&page.start_key);
    let Some(route) = regions.locate_before(&upper) else {
        return Err(MissingRegions(Task::LearnBelow(upper)));
    };
    page.end_key = page.end_key.max(first_key_from(&route.region.start_key));
    Ok(Command::Scan(page))
}

/// The end of [lower, upper) clipped to the region that contains `lower`.
pub(crate) fn end_within(
    lower: &Bytes,
    upper: &Bytes,
    regions: &mut RegionCache,
) -> Result<Bytes, MissingRegions> {
    let from = encode(lower);
    let Some(route) = regions.locate(&from) else {
        let to = if upper.is_empty() { Bytes::new() } else { encode(upper) };
        return Err(LookupRange { from, to }.into());
    };
    if route.region.end_key.is_empty() {
        return Ok(upper.clone());
    }
    let end = first_key_from(&route.region.end_key);
    Ok(if upper.is_empty() || end < *upper { end } else { upper.clone() })
}

/// Splits a prewrite. Only the part with the primary lists the secondaries, for async commit.
/// One-phase commit is possible only if there is a single part.
fn split_prewrite(
    whole: &PrewriteRequest,
    regions: &mut RegionCache,
) -> Result<Vec<Command>, LookupRange> {
    let mut rest = whole.clone();
    let actions = take(&mut rest.pessimistic_actions).into_iter().map(Some);
    let actions = actions.chain(std::iter::repeat(None));
    let items: Vec<(Mutation, Option<i32>)> =
        take(&mut rest.mutations).into_iter().zip(actions).collect();
    let bytes: usize = whole.mutations.iter().map(mutation_bytes).sum();
    let mut owners =
        whole.mutations.iter().map(|m| regions.locate(&encode(&m.key)).map(|route| route.id()));
    let is_large = match whole.mutations.first().is_some_and(|first| first.guard.is_some()) {
        // If the store only locks the keys, each lock has a copy of the primary key.
        true => bytes + items.len() * whole.primary_lock.len() <= ONE_PC_BYTES_MAX,
        false => (PART_BYTES_AIM..=ONE_PC_BYTES_MAX).contains(&bytes) && items.len() <= KEYS_MAX,
    };
    let first = if whole.try_one_pc && is_large { owners.next().flatten() } else { None };
    let parts = match first.filter(|_| owners.all(|owner| owner == first)) {
        Some(region) => vec![(region, items)],
        None => group(items, |(m, _)| (&m.key, mutation_bytes(m)), regions)?,
    };
    let mut keys_in: BTreeMap<RegionId, u64> = BTreeMap::new();
    for (region, items) in &parts {
        *keys_in.entry(*region).or_default() += items.len() as u64;
    }
    let is_single = parts.len() == 1;
    if !is_single {
        rest.reads.clear();
    }
    let part = |(region, items): (RegionId, Vec<(Mutation, Option<i32>)>)| {
        let has_primary = items.iter().any(|(m, _)| m.key == whole.primary_lock);
        let secondaries = if has_primary { whole.secondaries.clone() } else { Vec::new() };
        let (mutations, actions): (Vec<_>, Vec<_>) = items.into_iter().unzip();
        Command::Prewrite(PrewriteRequest {
            mutations,
            pessimistic_actions: actions.into_iter().flatten().collect(),
            secondaries,
            try_one_pc: whole.try_one_pc && is_single,
            // `txn_size` only tells few keys from many, so a part that is split again keeps the
            // earlier count.
            txn_size: keys_in[&region].max(whole.txn_size),
            ..rest.clone()
        })
    };
    Ok(parts.into_iter().map(part).collect())
}

/// Groups items by region. `measure` returns the user key and the size of an item.
fn group<T>(
    items: Vec<T>,
    measure: impl Fn(&T) -> (&Bytes, usize),
    regions: &mut RegionCache,
) -> Result<Vec<(RegionId, Vec<T>)>, LookupRange> {
    let mut parts = Parts::new(KEYS_MAX, PART_BYTES_AIM);
    for item in items {
        let (key, bytes) = measure(&item);
        let encoded = encode(key);
        parts.add(regions, &encoded, bytes, item);
    }
    parts.finish()
}

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::CommitRequest;

    use super::*;
    use crate::test_driver::regions;

    fn keys(count: usize) -> Vec<Bytes> {
        (0..count).map(|number| format!("{number:05}").into()).collect()
    }

    fn parts(command: &Command, boundary: &[u8]) -> Vec<Command> {
        split(command, &mut regions([encode(boundary)])).expect("all regions are known")
    }

    #[test]
    fn each_part_has_its_own_keys_and_all_other_fields() {
        let commit = |keys: &[Bytes]| {
            let keys = keys.to_vec();
            let rest = CommitRequest::default();
            Command::Commit(CommitRequest { keys, start_version: 7, commit_version: 9, ..rest })
        };
        let keys = keys(KEYS_MAX + 5);
        let (first, second) = keys.split_at(KEYS_MAX + 2);
        let expected = [&first[..KEYS_MAX], &first[KEYS_MAX..], second].map(commit);
        assert_eq!(parts(&commit(&keys), &second[0]), expected);
    }

    #[test]
    fn a_large_prewrite_stays_whole_only_for_one_phase_in_one_region() {
        let value = Bytes::from(vec![0; PART_BYTES_AIM]);
        let put = |key| Mutation { key, value: value.clone(), ..Mutation::default() };
        let one_phase_flags = |try_one_pc, boundary: &[u8]| {
            let mutations = keys(3).into_iter().map(put).collect();
            let whole = PrewriteRequest { mutations, try_one_pc, ..PrewriteRequest::default() };
            let flag = |part| matches!(part, Command::Prewrite(part) if part.try_one_pc);
            parts(&Command::Prewrite(whole), boundary).into_iter().map(flag).collect::<Vec<_>>()
        };
        assert_eq!(one_phase_flags(true, b"z"), [true]);
        assert_eq!(one_phase_flags(true, b"00002"), [false; 3]);
        assert_eq!(one_phase_flags(false, b"z"), [false; 3]);
    }
}
