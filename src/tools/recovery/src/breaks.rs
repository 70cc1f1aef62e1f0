//! Records a recovery as breaks in the history of the ranges that it recovers.

use std::cmp::Reverse;

use admin::Error;
use admin::recover::Cluster;
use bytes::Bytes;
use proto::boundary::first_key_from;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::OpenBreak;
use proto::flotillapb::{HistoryBreak, HistoryRequest, RecoveredRange, RecoveryPlan};

/// A recovery has at most this many breaks. Further ranges are joined with their neighbours.
const BREAKS_MAX: usize = 16;
/// The breaks of an interrupted command close after this time. That is safe: a range serves nothing
/// until it is recovered, and the repeated command records its break anew.
const TTL_SECONDS: u64 = 600;

/// The start and the end of a range of user keys; an empty end is unbounded.
type Range = (Bytes, Bytes);

/// Opens the breaks of a plan. This must succeed before a store executes the plan.
pub(crate) async fn open(cluster: &dyn Cluster, plan: &RecoveryPlan) -> Result<(), Error> {
    for one in breaks_of(plan) {
        cluster.change_history(HistoryRequest { open: Some(one), ..Default::default() }).await?;
    }
    Ok(())
}

/// Closes the breaks of an executed plan, and those of interrupted plans that it has replaced.
pub(crate) async fn close(cluster: &dyn Cluster, plan: &RecoveryPlan) -> Result<(), Error> {
    let closing = |one| HistoryRequest { close: Some(one), ..Default::default() };
    let mut recorded = Vec::new();
    for one in breaks_of(plan) {
        recorded = cluster.change_history(closing(one)).await?.breaks.unwrap_or_default().breaks;
    }
    recorded.retain(|one| one.is_open() && one.cause() == Cause::Recovery);
    for HistoryBreak { name, start_key, end_key, .. } in recorded {
        cluster.change_history(closing(recovery(name, (start_key, end_key)))).await?;
    }
    Ok(())
}

fn breaks_of(plan: &RecoveryPlan) -> Vec<OpenBreak> {
    let ranges = joined(disjoint(plan.ranges.iter().flat_map(user_ranges).collect()));
    ranges.into_iter().map(|range| recovery(format!("recovery/{:08x}", plan.id), range)).collect()
}

fn recovery(name: String, (start_key, end_key): Range) -> OpenBreak {
    let cause = Cause::Recovery.into();
    OpenBreak { name, cause, start_key, end_key, ttl_seconds: TTL_SECONDS, ..Default::default() }
}

/// The ranges of a region's raw keys and, if it can have any, of its transactional keys. They
/// differ, because boundaries are compared with raw keys as they are, but with transactional keys
/// in their encoded form.
fn user_ranges(region: &RecoveredRange) -> Vec<Range> {
    let mut ranges = vec![(region.start_key.clone(), region.end_key.clone())];
    let start = first_key_from(&region.start_key);
    let end = first_key_from(&region.end_key);
    if region.end_key.is_empty() || start < end {
        ranges.push((start, end));
    }
    ranges
}

/// The same keys as sorted ranges that neither overlap nor adjoin.
fn disjoint(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.sort();
    let mut united: Vec<Range> = Vec::new();
    for (start, end) in ranges {
        match united.last_mut() {
            Some((_, last_end)) if last_end.is_empty() => break,
            Some((_, last_end)) if start <= *last_end => {
                if end.is_empty() || end > *last_end {
                    *last_end = end;
                }
            }
            _ => united.push((start, end)),
        }
    }
    united
}

/// Fills the narrowest gaps between sorted ranges, until at most [`BREAKS_MAX`] ranges are left. A
/// gap counts as narrower if its bounds have a longer common prefix.
fn joined(mut ranges: Vec<Range>) -> Vec<Range> {
    let mut gaps: Vec<Range> =
        ranges.windows(2).map(|pair| (pair[0].1.clone(), pair[1].0.clone())).collect();
    gaps.sort_by_key(|(start, end)| {
        Reverse(start.iter().zip(end).take_while(|(one, other)| one == other).count())
    });
    gaps.truncate(ranges.len().saturating_sub(BREAKS_MAX));
    ranges.extend(gaps);
    disjoint(ranges)
}

#[cfg(test)]
mod tests {
    use proto::codec::encode;

    use super::*;

    fn breaks(regions: impl IntoIterator<Item = Range>) -> Vec<OpenBreak> {
        let range =
            |(start_key, end_key)| RecoveredRange { start_key, end_key, ..Default::default() };
        let ranges = regions.into_iter().map(range).collect();
        breaks_of(&RecoveryPlan { ranges, ..Default::default() })
    }

    fn covers(breaks: &[OpenBreak], key: &[u8]) -> bool {
        breaks
            .iter()
            .any(|one| one.start_key <= key && (one.end_key.is_empty() || one.end_key > key))
    }

    #[test]
    fn the_breaks_have_the_raw_and_the_transactional_keys_of_a_region() {
        let breaks = breaks([(encode(b"customers/1"), encode(b"customers/5"))]);
        assert!(covers(&breaks, b"customers/1") && covers(&breaks, b"customer\xffs/3"));
        assert!(!covers(&breaks, b"customers/0") && !covers(&breaks, b"customers/5"));
    }

    #[test]
    fn many_ranges_are_joined_across_the_narrowest_gaps() {
        let many = (100..200).map(|at| (format!("a{at}").into(), format!("a{at}x").into()));
        let breaks = breaks(many.chain([("z".into(), Bytes::new())]));
        assert_eq!(breaks.len(), BREAKS_MAX);
        assert!((100..200).all(|at| covers(&breaks, format!("a{at}").as_bytes())));
        assert!(covers(&breaks, b"zz") && !covers(&breaks, b"etcd/"));
    }
}
