//! The statistics of paired runs: the geometric mean of ratios, and its 95 % confidence interval.
//!
//! The interval is that of Student's t for the logarithms of the ratios. On that scale, half and
//! double are equally far from 1, so it does not matter which side is the denominator.

use std::cmp::Ordering;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Interval {
    pub(crate) low: f64,
    pub(crate) mean: f64,
    pub(crate) high: f64,
}

impl Interval {
    /// The ratios must be positive and finite. Fewer than two have no interval.
    pub(crate) fn of(ratios: &[f64]) -> Option<Self> {
        if ratios.len() < 2 {
            return None;
        }
        let count = ratios.len() as f64;
        let logs = || ratios.iter().map(|ratio| ratio.ln());
        let mean = logs().sum::<f64>() / count;
        let variance = logs().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0);
        let margin = t_quantile(ratios.len() - 1) * (variance / count).sqrt();
        Some(Self { low: (mean - margin).exp(), mean: mean.exp(), high: (mean + margin).exp() })
    }

    /// The side of 1 on which the whole interval lies; `Equal` if it includes 1.
    pub(crate) fn side(self) -> Ordering {
        match (self.low > 1.0, self.high < 1.0) {
            (true, _) => Ordering::Greater,
            (_, true) => Ordering::Less,
            _ => Ordering::Equal,
        }
    }
}

/// The 97.5 % quantile of Student's t distribution, to within 0.001.
fn t_quantile(degrees_of_freedom: usize) -> f64 {
    /// The coefficients of the quantile's expansion in powers of 1 / degrees of freedom.
    const SERIES: [f64; 5] = [1.959_964, 2.372_271, 2.822_499, 2.555_850, 1.589_534];
    match degrees_of_freedom {
        1 => 12.706,
        2 => 4.303,
        3 => 3.182,
        more => SERIES.iter().rfold(0.0, |sum, coefficient| sum / more as f64 + coefficient),
    }
}

#[cfg(test)]
mod tests {
    use client::core::backoff::Jitter as SeededRng;

    use super::*;

    #[test]
    fn quantiles_are_those_of_the_tables() {
        for (degrees, expected) in [(4, 2.776), (5, 2.571), (9, 2.262), (19, 2.093), (120, 1.98)] {
            assert!((t_quantile(degrees) - expected).abs() < 0.001, "{degrees}");
        }
    }

    #[test]
    fn the_mean_is_geometric() {
        // The logarithms to base 2 have the mean 1 and the standard error 1 / √3.
        let Interval { low, mean, high } = Interval::of(&[1.0, 2.0, 4.0]).unwrap();
        assert_eq!(format!("{low:.3} {mean:.3} {high:.2}"), "0.357 2.000 11.19");
    }

    #[test]
    fn only_an_interval_without_1_has_a_side() {
        let side = |ratios: &[f64]| Interval::of(ratios).map(Interval::side);
        assert_eq!(side(&[1.1, 1.2, 1.15]), Some(Ordering::Greater));
        assert_eq!(side(&[0.9, 0.8, 0.85]), Some(Ordering::Less));
        assert_eq!(side(&[1.1, 3.0, 1.15]), Some(Ordering::Equal));
        assert_eq!(side(&[1.0, 1.0]), Some(Ordering::Equal));
        assert_eq!([side(&[]), side(&[2.0])], [None, None]);
    }

    #[test]
    fn equal_builds_differ_in_one_of_twenty_comparisons() {
        let mut rng = SeededRng::new(1);
        // The sum of twelve uniform numbers is nearly normal.
        let mut figure =
            || (0..12).map(|_| (rng.next_u64() % 1000) as f64 / 1e4).sum::<f64>().exp();
        for pairs in [2, 3, 4, 5, 20] {
            let differing = (0..4_000).filter(|_| {
                let ratios: Vec<f64> = (0..pairs).map(|_| figure() / figure()).collect();
                Interval::of(&ratios).unwrap().side() != Ordering::Equal
            });
            let differing = differing.count();
            assert!((160..=240).contains(&differing), "{pairs} pairs: {differing} of 4,000");
        }
    }
}
