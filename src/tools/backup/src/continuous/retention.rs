//! Decides which moments of a continuous backup are old enough to be removed.
//!
//! The age of a moment is the time that the backup process has *covered* since. Time between chains
//! and the outages in the catalogue do not count, and no clock is read. So neither a cluster that
//! was down nor a wrong clock makes a backup old.

use std::ops::RangeInclusive;

use client::timestamp::physical_ms;
use proto::limits::LOGICAL_BITS;

use super::catalogue::Outage;

/// The first moment that must be kept. `spans` are the moments that have files, the oldest first.
pub(super) fn first_kept(spans: &[RangeInclusive<u64>], outages: &[Outage], keep_ms: u64) -> u64 {
    let first_by_age = covered_before_end(spans, outages, keep_ms);
    // A span may have ended with a loss. So the moments that were kept at its end all stay until
    // that end has expired: their age counts only up to the end of the oldest span that is kept.
    let oldest_kept = spans.partition_point(|span| *span.end() < first_by_age);
    let Some(up_to_oldest_kept) = spans.get(..=oldest_kept) else { return 0 };
    covered_before_end(up_to_oldest_kept, outages, keep_ms)
}

/// The last moment after which the spans cover `wanted_ms`; zero if they cover less.
fn covered_before_end(spans: &[RangeInclusive<u64>], outages: &[Outage], wanted_ms: u64) -> u64 {
    let end = spans.last().map_or(0, |last| *last.end());
    let mut distance_ms = wanted_ms;
    for outage in outages.iter().rev().filter(|outage| outage.until <= end) {
        if outage.until >= before_end(spans, distance_ms) {
            distance_ms = distance_ms.saturating_add(outage.ms);
        }
    }
    before_end(spans, distance_ms)
}

/// Goes back from the end of the spans, and skips the time between them.
fn before_end(spans: &[RangeInclusive<u64>], mut distance_ms: u64) -> u64 {
    for span in spans.iter().rev() {
        let length_ms = physical_ms(span.end() - span.start());
        if distance_ms <= length_ms {
            return span.end() - (distance_ms << LOGICAL_BITS);
        }
        distance_ms -= length_ms;
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps 100 ms. Outages are given by their end and their length.
    fn first_kept_ms(spans: &[(u64, u64)], outages: &[(u64, u64)]) -> u64 {
        let span = |&(first, last): &(u64, u64)| first << LOGICAL_BITS..=last << LOGICAL_BITS;
        let outage = |&(until, ms): &(u64, u64)| Outage { until: until << LOGICAL_BITS, ms };
        let spans: Vec<_> = spans.iter().map(span).collect();
        let outages: Vec<_> = outages.iter().map(outage).collect();
        physical_ms(first_kept(&spans, &outages, 100))
    }

    #[test]
    fn only_covered_time_makes_a_moment_old() {
        assert_eq!(first_kept_ms(&[], &[]), 0);
        assert_eq!(first_kept_ms(&[(1000, 1099)], &[]), 0);
        assert_eq!(first_kept_ms(&[(1000, 9000)], &[]), 8900);
        assert_eq!(first_kept_ms(&[(1000, 9000)], &[(8990, 5000)]), 3900);
        assert_eq!(first_kept_ms(&[(1000, 9000)], &[(3950, 1000), (8990, 5000)]), 2900);
        assert_eq!(first_kept_ms(&[(1000, 9000)], &[(8800, 5000)]), 8900);
    }

    #[test]
    fn what_was_kept_at_the_end_of_a_chain_stays_for_a_whole_period() {
        assert_eq!(first_kept_ms(&[(1000, 2000), (9000, 9000)], &[]), 1900);
        assert_eq!(first_kept_ms(&[(1000, 2000), (9000, 9099)], &[]), 1900);
        assert_eq!(first_kept_ms(&[(1000, 2000), (9000, 9101)], &[]), 9001);
    }
}
