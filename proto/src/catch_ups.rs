//! Which time the timestamps had at a wall time.
//!
//! Each new leader of the schedulers puts timestamps ahead of the clock, and so does a clock that
//! is set back. They then advance at half speed until the clock has caught up. The scheduler
//! records where each such *catch-up* starts, so that a user can name a snapshot by its wall time.

use crate::flotillapb::CatchUp;

/// Clocks that differ by more than this disagree. A new leader puts timestamps ahead by less.
pub const CLOCK_ERROR_MS: u64 = 5_000;
/// Timestamps that are this close to their recorded course need no new record.
const DRIFT_MS_MAX: u64 = 10;
/// Beyond this number of catch-ups, the oldest are forgotten.
const CATCH_UPS_MAX: usize = 64;

/// Adds a reading of both times, unless the record predicts it. Returns whether it was added.
pub fn record(catch_ups: &mut Vec<CatchUp>, reading: CatchUp) -> bool {
    let is_new = deviation_ms(catch_ups, reading) > DRIFT_MS_MAX;
    if is_new {
        catch_ups.drain(..catch_ups.len().saturating_sub(CATCH_UPS_MAX - 1));
        catch_ups.push(reading);
    }
    is_new
}

/// The time that timestamps had at a wall time. It is unknown before the oldest catch-up of a full
/// record, and before a jump that no change of leader explains, because a clock was wrong then.
pub fn timestamp_ms_at(catch_ups: &[CatchUp], wall_ms: u64) -> Option<u64> {
    let begun = catch_ups.iter().rposition(|start| start.wall_ms <= wall_ms).map_or(0, |at| at + 1);
    let is_forgotten = begun == 0 && catch_ups.len() >= CATCH_UPS_MAX;
    let is_jump = |at: usize| deviation_ms(&catch_ups[..at], catch_ups[at]) > CLOCK_ERROR_MS;
    let is_known = !is_forgotten && !(begun..catch_ups.len()).any(is_jump);
    is_known.then(|| predicted_ms(&catch_ups[..begun], wall_ms))
}

/// The time of timestamps at a wall time, if no catch-up has followed these.
fn predicted_ms(catch_ups: &[CatchUp], wall_ms: u64) -> u64 {
    let Some(start) = catch_ups.last() else { return wall_ms };
    let Some(elapsed_ms) = wall_ms.checked_sub(start.wall_ms) else { return wall_ms };
    start.timestamp_ms.saturating_add(elapsed_ms / 2).max(wall_ms)
}

fn deviation_ms(earlier: &[CatchUp], reading: CatchUp) -> u64 {
    predicted_ms(earlier, reading.wall_ms).abs_diff(reading.timestamp_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records pairs of a wall time and a time of timestamps, in seconds.
    fn recorded(readings: impl IntoIterator<Item = (u64, u64)>) -> Vec<CatchUp> {
        let mut catch_ups = Vec::new();
        for (wall, timestamp) in readings {
            record(
                &mut catch_ups,
                CatchUp { wall_ms: wall * 1000, timestamp_ms: timestamp * 1000 },
            );
        }
        catch_ups
    }

    fn second_at(catch_ups: &[CatchUp], wall: u64) -> Option<u64> {
        timestamp_ms_at(catch_ups, wall * 1000).map(|ms| ms / 1000)
    }

    #[test]
    fn leaders_in_quick_succession_add_up_their_leads() {
        let catch_ups = recorded([(90, 90), (100, 103), (102, 104), (102, 107), (120, 120)]);
        assert_eq!(catch_ups.len(), 2);
        let found = [99, 100, 102, 106, 113].map(|wall| second_at(&catch_ups, wall));
        assert_eq!(found, [99, 103, 107, 109, 113].map(Some));
    }

    #[test]
    fn times_before_the_correction_of_a_wrong_clock_are_unknown() {
        let was_ahead = recorded([(100, 160)]);
        let found = [99, 120, 230].map(|wall| second_at(&was_ahead, wall));
        assert_eq!(found, [None, Some(170), Some(230)]);
        let was_behind = recorded([(40, 100), (110, 110)]);
        assert_eq!([90, 111].map(|wall| second_at(&was_behind, wall)), [None, Some(111)]);
    }

    #[test]
    fn times_before_a_full_record_are_unknown() {
        let catch_ups = recorded((1..=70).map(|number| (100 * number, 100 * number + 3)));
        assert_eq!(catch_ups.len(), CATCH_UPS_MAX);
        assert_eq!([600, 700].map(|wall| second_at(&catch_ups, wall)), [None, Some(703)]);
    }
}
