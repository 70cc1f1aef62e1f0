//! Keeps the files of a continuous backup few: those of a past hour become one, and those that are
//! older than `--keep` are folded into a new base. This needs no cluster.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use client::core::txn::physical_ms;
use proto::limits::LOGICAL_BITS;

use super::changes::{self, Period};
use super::directory::{Directory, Part};
use super::merge;
use crate::failure::Failure;
use crate::verbs::backup::files::unwritable;

const HOUR_MS: u64 = 3_600_000;
/// A base is rewritten when it is older than necessary by this part of the time to keep.
const FOLDS_PER_KEEP: u64 = 7;

/// Returns the chains that it could not work on, with the reasons.
pub(super) fn tidy(path: &Path, keep: Option<Duration>) -> Result<Vec<(u64, Failure)>, Failure> {
    let listed = Directory::read(path)?;
    let last = listed.last_file();
    let mut failures = Vec::new();
    for parts in listed.parts.chunk_by(|a, b| a.0.chain == b.0.chain) {
        let mut chain = Directory { path: path.to_owned(), head: None, parts: parts.to_vec() };
        let folded = keep.map_or(Ok(()), |keep| fold(&mut chain, last, keep));
        let merged = folded.and_then(|()| merge_hours(&chain, last));
        // The follower must not go on with a chain that cannot be restored.
        let is_current = chain.last_file() == last;
        let merged =
            merged.and_then(|()| if is_current { chain.plan(last).map(drop) } else { Ok(()) });
        failures.extend(merged.err().map(|failure| (parts[0].0.chain, failure)));
    }
    Ok(failures)
}

/// Reads all files of the last moment. Returns their chain if one is damaged, with the reason.
pub(super) fn check(path: &Path) -> Result<Option<(u64, Failure)>, Failure> {
    let (listed, nowhere) = (Directory::read(path)?, Path::new("/dev/null"));
    let Ok(plan) = listed.plan(listed.last_file()) else { return Ok(None) };
    let output = File::create(nowhere).map_err(Failure::file(nowhere))?;
    let read = plan.write_backup(&Bytes::new(), (&output, &unwritable(nowhere)));
    Ok(read.err().map(|failure| (plan.base.1.chain, failure)))
}

/// Removes what no moment within `keep` before `last` needs.
fn fold(chain: &mut Directory, last: u64, keep: Duration) -> Result<(), Failure> {
    let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    let first = physical_ms(last).saturating_sub(keep_ms) << LOGICAL_BITS;
    let mut kept = None;
    if chain.last_file() >= first {
        let is_old_base = |part: &&Part| part.is_base() && part.0.up_to <= first;
        let Some(mut base) = chain.parts.iter().rfind(is_old_base).copied() else { return Ok(()) };
        if physical_ms(first - base.0.up_to) > keep_ms / FOLDS_PER_KEEP {
            let plan = chain.plan(first)?;
            base = Part::base(base.0.chain, first);
            chain.write(base, |output| plan.write_backup(&Bytes::new(), output).map(drop))?;
            chain.parts.insert(chain.parts.partition_point(|part| *part < base), base);
        }
        kept = Some(base);
    }
    let is_old =
        |part: &Part| kept.is_none_or(|base| *part != base && part.0.up_to <= base.0.up_to);
    let old: Vec<Part> = chain.parts.extract_if(.., |part| is_old(part)).collect();
    old.into_iter().try_for_each(|part| chain.remove(part))
}

fn merge_hours(chain: &Directory, last: u64) -> Result<(), Failure> {
    let hour = |timestamp| physical_ms(timestamp) / HOUR_MS;
    let mut past = chain.parts.clone();
    past.retain(|part| !part.is_base() && hour(part.0.up_to) < hour(last));
    for parts in
        past.chunk_by(|a, b| hour(a.0.up_to) == hour(b.0.up_to)).filter(|parts| parts.len() > 1)
    {
        let mut period = parts[0].0;
        for part in parts {
            if part.0.after > period.up_to {
                return chain.plan(part.0.up_to).map(drop);
            }
            period.up_to = period.up_to.max(part.0.up_to);
        }
        let files: Vec<(_, Period)> =
            parts.iter().map(|part| (chain.path_of(*part), part.0)).collect();
        chain.write(Part(period), |output| {
            changes::write(output, period, merge::read_all(&files)?)
        })?;
        parts.iter().filter(|part| part.0 != period).try_for_each(|part| chain.remove(*part))?;
    }
    Ok(())
}
