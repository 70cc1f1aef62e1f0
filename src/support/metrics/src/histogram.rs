//! Histograms with fixed buckets: 0, 1, 2, 5, 10, … 10,000,000. Durations are in microseconds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The inclusive upper bounds of the buckets. One more bucket takes all larger values.
pub(crate) const BOUNDS: [u64; 23] = [
    0, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000,
    200_000, 500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000,
];
const BUCKETS: usize = BOUNDS.len() + 1;

/// Records values from any thread, with two atomic additions each.
#[derive(Debug, Default)]
pub struct Histogram {
    counts: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl Histogram {
    #[inline]
    pub fn record(&self, value: u64) {
        self.counts[BOUNDS.partition_point(|bound| *bound < value)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    pub fn record_duration(&self, duration: Duration) {
        self.record(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    pub fn distribution(&self) -> Distribution {
        let counts = self.counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        Distribution { counts, sum: self.sum.load(Ordering::Relaxed) }
    }
}

/// The content of a [`Histogram`] at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    pub(crate) counts: [u64; BUCKETS],
    pub(crate) sum: u64,
}

impl Distribution {
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    pub fn plus(&self, other: &Distribution) -> Distribution {
        self.combine(other, u64::wrapping_add)
    }

    /// The values that were recorded after `earlier`.
    pub fn since(&self, earlier: &Distribution) -> Distribution {
        self.combine(earlier, u64::wrapping_sub)
    }

    fn combine(&self, other: &Distribution, with: fn(u64, u64) -> u64) -> Distribution {
        let counts = std::array::from_fn(|at| with(self.counts[at], other.counts[at]));
        Distribution { counts, sum: with(self.sum, other.sum) }
    }

    /// Interpolates within a bucket. The result is at most the highest bound, and 0 without values.
    pub fn quantile(&self, share: f64) -> u64 {
        let mut rank = share * self.count() as f64;
        let mut lower = 0;
        for (upper, count) in BOUNDS.into_iter().zip(self.counts) {
            if rank <= count as f64 {
                return lower + ((upper - lower) as f64 * rank / count.max(1) as f64).ceil() as u64;
            }
            rank -= count as f64;
            lower = upper;
        }
        lower
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_cover_the_values_since_an_earlier_time() {
        let histogram = Histogram::default();
        assert_eq!(histogram.distribution().quantile(0.99), 0);
        histogram.record_duration(Duration::MAX);
        let earlier = histogram.distribution();
        assert_eq!(earlier.quantile(0.5), 10_000_000);
        (1..=1000).for_each(|value| histogram.record(value));
        let recent = histogram.distribution().since(&earlier);
        assert_eq!([recent.count(), recent.quantile(0.5), recent.quantile(0.99)], [1000, 500, 990]);
        assert_eq!(recent.plus(&earlier), histogram.distribution());
    }
}
