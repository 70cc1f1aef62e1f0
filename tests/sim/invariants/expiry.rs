//! Values expire by true time, whatever single clocks show.
//!
//! A value that one store writes and another reads ends early by as much as the reader's time is
//! further ahead of true time than the writer's was. So the check compares the error of each
//! reading with the extremes of all earlier ones. That covers every time to live, and all stores.

use super::Failure;
use raftstore::cluster_clock::TimeBounds;

/// The errors of the stores' time so far, in milliseconds ahead of true time.
#[derive(Debug, Default)]
pub struct Expiry {
    /// The lowest and the highest error of a time from which new values have lived.
    write_errors_ms: Option<(i64, i64)>,
    /// Whether most clocks have been wrong, so that nothing is promised.
    pub is_void: bool,
    broken: Option<Failure>,
}

impl Expiry {
    /// Returns the first failure.
    pub fn check(&self) -> Result<(), Failure> {
        self.broken.clone().map_or(Ok(()), Err)
    }

    /// Checks a store's time. `slack_ms` allows for delayed messages and drifting clocks.
    pub fn observe(&mut self, store: usize, time: TimeBounds, true_ms: u64, slack_ms: u64) {
        if self.is_void {
            return;
        }
        let read_error_ms = time.earliest.0.wrapping_sub(true_ms).cast_signed();
        let write_error_ms = time.latest.0.wrapping_sub(true_ms).cast_signed();
        let (lowest_ms, highest_ms) = self.write_errors_ms.get_or_insert((i64::MAX, i64::MIN));
        *lowest_ms = write_error_ms.min(*lowest_ms);
        let early_ms = read_error_ms - *lowest_ms;
        // While the clocks disagree, values may live longer.
        let mut late_ms = 0;
        if time.earliest == time.latest {
            *highest_ms = write_error_ms.max(*highest_ms);
            late_ms = *highest_ms - read_error_ms;
        }
        for (invariant, error_ms) in
            [("no value expires early", early_ms), ("values expire", late_ms)]
        {
            if error_ms > slack_ms.cast_signed() {
                let what = format!("at store {}, a value's end is off by {error_ms} ms", store + 1);
                self.broken.get_or_insert(Failure::new(invariant, what));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use raftstore::raw_value::UnixMs;

    /// Checks readings of the earliest and the latest time, all at the true time 100.
    fn after(readings: &[(u64, u64)]) -> Result<(), Failure> {
        let mut checker = Expiry::default();
        for &(earliest, latest) in readings {
            let time = TimeBounds { earliest: UnixMs(earliest), latest: UnixMs(latest) };
            checker.observe(0, time, 100, 5);
        }
        checker.check()
    }

    #[test]
    fn a_step_of_the_time_is_detected_unless_the_bounds_have_announced_it() {
        assert_eq!(after(&[(50, 100), (100, 100), (104, 104), (100, 200)]), Ok(()));
        assert_fails(after(&[(100, 100), (106, 106)]), "no value expires early");
        assert_fails(after(&[(100, 100), (94, 94)]), "values expire");
    }
}
