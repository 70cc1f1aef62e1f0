//! Splits the commands of transactions. They have user keys, and regions have encoded boundaries.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use proto::boundary::{first_key_from, least_for};
use proto::codec::encode;
use proto::flotillapb::ChangesRequest;
use proto::ids::RegionId;
use proto::kvrpcpb::{
    BatchGetRequest, DeleteRangeRequest, GetRequest, Mutation, PessimisticLockRequest,
    PrewriteRequest, ScanLockRequest, ScanRequest,
};
use proto::limits::{BATCH_OPS_MAX, WRITE_BYTES_MAX};

use super::{KEYS_MAX, Parts};
use crate::core::cache::RegionCache;
use crate::core::route_key::{LookupRange, Missing};
use crate::core::txn_command::{Command, mutation_bytes};

/// Size of one prewrite part, beyond which the next part begins. Other commands wait for the
/// latches of a part, so it must not be too large.
const PART_BYTES_AIM: usize = 32 << 10;
/// A transaction in one region stays whole up to this size, so that it commits in one phase. That
/// is less work than two, and a client that dies leaves no lock.
const ONE_PC_BYTES_MAX: usize = 6 << 20;
const _: () = assert!(ONE_PC_BYTES_MAX < WRITE_BYTES_MAX, "servers accept parts of this size");

/// Splits a command by region, and further by the size limits.
pub(super) fn split(command: &Command, regions: &mut RegionCache) -> Result<Vec<Command>, Missing> {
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
fn clip(page: &ScanRequest, regions: &mut RegionCache) -> Result<Command, Missing> {
    let mut page = page.clone();
    if !page.reverse {
        page.end_key = end_within(&page.start_key, &page.end_key, regions)?;
        return Ok(Command::Scan(page));
    }
    let upper = least_for(&page.start_key);
    let Some(route) = regions.locate_before(&upper) else {
        return Err(Missing::Below(upper));
    };
    page.end_key = page.end_key.max(first_key_from(&route.region.start_key));
    Ok(Command::Scan(page))
}

/// The end of [lower, upper) clipped to the region that contains `lower`.
pub(crate) fn end_within(
    lower: &Bytes,
    upper: &Bytes,
    regions: &mut RegionCache,
) -> Result<Bytes, Missing> {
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

/// The cached region that has all keys of a prewrite, if that is small enough for one phase.
pub(crate) fn region_of_one_phase(
    mutations: &[Mutation],
    primary: &Bytes,
    regions: &mut RegionCache,
) -> Option<RegionId> {
    let bytes: usize = mutations.iter().map(mutation_bytes).sum();
    let (bytes, keys_max) = match mutations.first()?.guard {
        // If the store only locks the keys, each lock has a copy of the primary key.
        Some(_) => (bytes + mutations.len() * primary.len(), BATCH_OPS_MAX),
        None => (bytes, KEYS_MAX),
    };
    if bytes > ONE_PC_BYTES_MAX || mutations.len() > keys_max {
        return None;
    }
    let route = regions.locate(&encode(&mutations[0].key))?;
    mutations[1..].iter().all(|other| route.contains(&encode(&other.key))).then(|| route.id())
}

/// A mutation, and its pessimistic action if the prewrite has any.
type Item = (Mutation, Option<i32>);

/// Returns the mutations of a prewrite, and the request without them.
fn take_apart(whole: &PrewriteRequest) -> (Vec<Item>, PrewriteRequest) {
    let mut rest = whole.clone();
    let actions = take(&mut rest.pessimistic_actions).into_iter().map(Some);
    let actions = actions.chain(std::iter::repeat(None));
    (take(&mut rest.mutations).into_iter().zip(actions).collect(), rest)
}

fn split_prewrite(
    whole: &PrewriteRequest,
    regions: &mut RegionCache,
) -> Result<Vec<Command>, LookupRange> {
    let (items, rest) = take_apart(whole);
    let find_region = || region_of_one_phase(&whole.mutations, &whole.primary_lock, regions);
    let parts = match whole.try_one_pc.then(find_region).flatten() {
        Some(region) => vec![(region, items)],
        None => group(items, |(m, _)| (&m.key, mutation_bytes(m)), regions)?,
    };
    Ok(prewrites(rest, parts))
}

/// Splits the prewrite of one region into the keys up to `last`, and the others if there are any.
pub(crate) fn cut_after(whole: &PrewriteRequest, last: &Bytes) -> Vec<Command> {
    let (items, rest) = take_apart(whole);
    let halves: [Vec<Item>; 2] = items.into_iter().partition(|(it, _)| it.key <= *last).into();
    let halves = halves.into_iter().filter(|items| !items.is_empty());
    prewrites(rest, halves.map(|items| (RegionId::default(), items)).collect())
}

/// Only the part with the primary lists the secondaries, for async commit. One-phase commit is
/// possible only if there is a single part.
fn prewrites(mut rest: PrewriteRequest, parts: Vec<(RegionId, Vec<Item>)>) -> Vec<Command> {
    let all_secondaries = take(&mut rest.secondaries);
    let mut keys_in: BTreeMap<RegionId, u64> = BTreeMap::new();
    for (region, items) in &parts {
        *keys_in.entry(*region).or_default() += items.len() as u64;
    }
    let is_single = parts.len() == 1;
    if !is_single && !rest.reads.is_empty() {
        // The client validates them. Readers could push locks that have a lower bound.
        rest.reads.clear();
        rest.min_commit_ts = 0;
    }
    let part = |(region, items): (RegionId, Vec<Item>)| {
        let has_primary = items.iter().any(|(m, _)| m.key == rest.primary_lock);
        let secondaries = if has_primary { all_secondaries.clone() } else { Vec::new() };
        let (mutations, actions): (Vec<_>, Vec<_>) = items.into_iter().unzip();
        Command::Prewrite(PrewriteRequest {
            mutations,
            pessimistic_actions: actions.into_iter().flatten().collect(),
            secondaries,
            try_one_pc: rest.try_one_pc && is_single,
            // `txn_size` only tells few keys from many, so a part that is split again keeps the
            // earlier count.
            txn_size: keys_in[&region].max(rest.txn_size),
            ..rest.clone()
        })
    };
    parts.into_iter().map(part).collect()
}

/// Splits a batched read whose response would be too large in two; with a single key it becomes a
/// plain read, which has no size limit. Empty for all other commands.
pub(crate) fn halves(command: &Command) -> Vec<Command> {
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
    use crate::test_script::regions;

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
