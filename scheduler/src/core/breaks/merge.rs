//! Bounds the number of closed breaks in history. Two are replaced by one without a name, whose key
//! range and interval contain theirs. So no break is forgotten, but more positions (timestamps from
//! which a reader would continue) become invalid.
//!
//! Only breaks of one cause are merged, and each cause has its own limit. So a program that
//! destroys a range every second cannot make the record show a loss of data, or widen a recorded
//! loss.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proto::flotillapb::{GatewayRegistration, HistoryBreak};

use super::ranges;

/// The number of closed breaks of one cause that are kept.
pub(super) const CLOSED_MAX: usize = 128;
/// The number of most recently closed breaks of one cause that are never merged.
pub(super) const EXACT: usize = CLOSED_MAX / 2;

/// Which further positions a merge makes invalid, from the least harmful on.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    /// Only positions below the safe point, at which nobody can read.
    BelowSafePoint,
    /// Later positions in the two ranges, which overlap or adjoin.
    SameKeys,
    /// Also positions in the keys between the ranges.
    KeysBetween,
    /// Also positions in a range whose break was below the safe point, and may be very wide.
    RevivedRange,
}

/// Orders the possible merges, from the best on. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    harm: Harm,
    /// The common prefix of the merged range's bounds. A longer one means a narrower range.
    shared_bytes: Reverse<usize>,
    /// The end of the merged break: older breaks are merged first.
    end: u64,
}

/// Merges breaks until each cause is within its limit, and sorts them by `begin`.
pub(super) fn bound(
    breaks: &mut Vec<HistoryBreak>,
    gateways: &[GatewayRegistration],
    safe_point: u64,
) {
    let mut by_cause: BTreeMap<i32, Vec<HistoryBreak>> = BTreeMap::new();
    for closed in breaks.extract_if(.., |one| !one.is_open()) {
        by_cause.entry(closed.cause).or_default().push(closed);
    }
    for mut closed in by_cause.into_values() {
        closed.sort_by_key(|one| one.end);
        breaks.extend(closed.drain(closed.len().saturating_sub(EXACT)..));
        while EXACT + closed.len() > CLOSED_MAX {
            if merge_one_pair(&mut closed, gateways, safe_point) {
                continue;
            }
            // Breaks before, within, after and across the ends of a gateway's prefix cannot be
            // merged with each other, so each gateway raises the limit by four. Above that limit,
            // breaks are merged regardless of the gateways.
            if EXACT + closed.len() <= CLOSED_MAX + 4 * gateways.len() {
                break;
            }
            merge_one_pair(&mut closed, &[], safe_point);
        }
        breaks.extend(closed);
    }
    breaks.sort_by_key(|one| one.begin);
}

/// Merges the two neighbours in key order for which that does the least harm. Returns false if
/// every merge would extend a break to the prefix of a gateway that it has not overlapped.
fn merge_one_pair(
    closed: &mut Vec<HistoryBreak>,
    gateways: &[GatewayRegistration],
    safe_point: u64,
) -> bool {
    closed.sort_by_key(|one| (one.end > safe_point, one.start_key.clone(), one.end_key.clone()));
    let mut pairs: Vec<_> = closed.iter().zip(&closed[1..]).enumerate().collect();
    pairs.sort_by_cached_key(|(_, (left, right))| cost(left, right, safe_point));
    let best = pairs.into_iter().find(|(_, (left, right))| spares_gateways(left, right, gateways));
    let Some((at, (left, right))) = best else { return false };
    closed[at] = merged(left, right);
    closed.remove(at + 1);
    true
}

fn cost(left: &HistoryBreak, right: &HistoryBreak, safe_point: u64) -> Cost {
    let both = merged(left, right);
    let common_prefix = both.start_key.iter().zip(&both.end_key).take_while(|(a, b)| a == b);
    Cost {
        harm: harm(left, right, safe_point),
        shared_bytes: Reverse(common_prefix.count()),
        end: both.end,
    }
}

fn harm(left: &HistoryBreak, right: &HistoryBreak, safe_point: u64) -> Harm {
    if right.end <= safe_point {
        Harm::BelowSafePoint
    } else if left.end <= safe_point {
        Harm::RevivedRange
    } else if left.end_key.is_empty() || right.start_key <= left.end_key {
        Harm::SameKeys
    } else {
        Harm::KeysBetween
    }
}

/// Whether the merged break touches only the gateways that each of the two has touched.
fn spares_gateways(
    left: &HistoryBreak,
    right: &HistoryBreak,
    gateways: &[GatewayRegistration],
) -> bool {
    let both = merged(left, right);
    let prefixes = gateways.iter().map(|gateway| &gateway.prefix);
    prefixes
        .filter(|prefix| ranges::touches_prefix(&both, prefix))
        .all(|prefix| ranges::touches_prefix(left, prefix) && ranges::touches_prefix(right, prefix))
}

fn merged(left: &HistoryBreak, right: &HistoryBreak) -> HistoryBreak {
    let earlier = if left.begin <= right.begin { left } else { right };
    let mut both = HistoryBreak {
        name: String::new(),
        begin: earlier.begin,
        wall_ms: earlier.wall_ms,
        end: left.end.max(right.end),
        ..left.clone()
    };
    ranges::widen(&mut both, right);
    both
}
