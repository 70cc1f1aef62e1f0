//! Keeps the files of a continuous backup few: those of a past hour become one, and those that are
//! older than the time to keep are folded into a new base. This needs no cluster.

use std::time::Duration;

use bytes::Bytes;
use client::core::txn::physical_ms;
use proto::limits::LOGICAL_BITS;

use super::directory::{Directory, Part};
use super::moment::Moment;
use crate::error::{Error, Result};

const HOUR_MS: u64 = 3_600_000;
/// A base is rewritten when it is older than necessary by this part of the time to keep.
const FOLDS_PER_KEEP: u64 = 7;

/// What has kept a part of the work from being done.
#[derive(Debug)]
pub(super) enum Problem {
    /// A file of this chain is missing or damaged.
    DamagedChain(u64, Error),
    /// Files cannot be listed, written or removed. What the backup holds is unharmed.
    Failed(Error),
}

impl Problem {
    fn of_chain(chain: u64, error: Error) -> Problem {
        match error {
            Error::Unreadable(_) => Problem::DamagedChain(chain, error),
            _ => Problem::Failed(error),
        }
    }
}

/// Reads all files of the last moment.
pub(super) fn check(directory: &Directory) -> Option<Problem> {
    let last = directory.last_file();
    let chain = directory.plan(last).ok()?.base.chain;
    let error = directory.open(last).and_then(Moment::check).err()?;
    Some(Problem::of_chain(chain, error))
}

/// Folds and merges the files of each chain. Without `keep`, all moments are kept.
pub(super) fn tidy(directory: &Directory, keep: Option<Duration>) -> Vec<Problem> {
    let last = directory.last_file();
    let mut problems = Vec::new();
    for (chain, listing) in directory.chains() {
        if let Err(error) = tidy_chain(listing, last, keep) {
            problems.push(Problem::of_chain(chain, error));
        }
    }
    problems
}

/// `last` is the last moment of the whole directory.
fn tidy_chain(mut chain: Directory, last: u64, keep: Option<Duration>) -> Result {
    if let Some(keep) = keep {
        fold(&mut chain, last, keep)?;
    }
    merge_past_hours(&chain, last)?;
    if chain.last_file() == last {
        // The follower must not go on with a chain that cannot be restored.
        chain.plan(last)?;
    }
    Ok(())
}

/// Removes what no moment within `keep` before `last` needs.
fn fold(chain: &mut Directory, last: u64, keep: Duration) -> Result {
    let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    let first_kept = physical_ms(last).saturating_sub(keep_ms) << LOGICAL_BITS;
    if chain.last_file() < first_kept {
        return remove_where(chain, |_| true);
    }
    let Some(mut base) = chain.bases().rfind(|base| base.up_to <= first_kept) else {
        return Ok(());
    };
    if physical_ms(first_kept - base.up_to) > keep_ms / FOLDS_PER_KEEP {
        let moment = chain.open(first_kept)?;
        base = Part::base(base.chain, first_kept);
        chain.write(base, |output| moment.write(&Bytes::new(), output).map(drop))?;
        chain.parts.insert(chain.parts.partition_point(|part| *part < base), base);
    }
    remove_where(chain, |part| part != base && part.up_to <= base.up_to)
}

fn remove_where(chain: &mut Directory, is_old: impl Fn(Part) -> bool) -> Result {
    let old: Vec<Part> = chain.parts.extract_if(.., |part| is_old(*part)).collect();
    old.into_iter().try_for_each(|part| chain.remove(part))
}

fn merge_past_hours(chain: &Directory, last: u64) -> Result {
    let hour = |timestamp| physical_ms(timestamp) / HOUR_MS;
    let mut past = chain.parts.clone();
    past.retain(|part| !part.is_base() && hour(part.up_to) < hour(last));
    let hours = past.chunk_by(|one, next| hour(one.up_to) == hour(next.up_to));
    for parts in hours.filter(|parts| parts.len() > 1) {
        let mut merged = parts[0];
        for part in parts {
            if part.after > merged.up_to {
                // A file is missing, which is an error unless a later base has replaced it.
                return chain.plan(part.up_to).map(drop);
            }
            merged.up_to = merged.up_to.max(part.up_to);
        }
        chain.write_changes(merged, chain.read_changes(parts)?)?;
        parts.iter().filter(|part| **part != merged).try_for_each(|part| chain.remove(*part))?;
    }
    Ok(())
}
