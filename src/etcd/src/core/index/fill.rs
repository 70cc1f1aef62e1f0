//! Scans all rows into a new index, in the background, until it is nearly full.

use std::time::Duration;

use bytes::Bytes;

use super::Index;
use super::version::Version;
use crate::core::error::Result;
use crate::core::keys;
use crate::core::log::tail::Tail;
use crate::core::state::record::Head;
use crate::core::store::Scanner;

/// One step reads this many segments.
const STEP_SEGMENTS: usize = 8;
/// The pause after a step, which leaves time to the requests.
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// The interval at which a filled index is checked for having been replaced.
const IDLE_PAUSE: Duration = Duration::from_millis(200);

impl Index {
    /// The rows that the next step reads from a base; `None` if it has nothing to do.
    fn next_to_fill(&mut self, base: &Head) -> Option<(Bytes, Bytes)> {
        if self.weight >= self.relaxed_weight() {
            self.unfilled = None;
        }
        let start = self.unfilled.clone().filter(|_| self.can_learn_from(base))?;
        let kind = if keys::is_value(&start) { 'k' } else { 't' };
        Some((start, keys::all(kind).1))
    }
}

/// Takes one step if there is work, and then pauses.
pub(crate) async fn fill_step(tail: &Tail) -> Result {
    let view = tail.view();
    let base = view.base.applied;
    let Some((start, end)) = view.index.write().next_to_fill(&base) else {
        drop(view);
        tail.store.sleep(IDLE_PAUSE).await;
        return Ok(());
    };
    let rows_max = STEP_SEGMENTS * tail.limits.index_segment_rows;
    let mut scanner =
        Scanner::new(&view.base.txn, (start.clone(), end.clone()), 1 + rows_max as u64);
    let mut rows = Vec::new();
    let mut until = end.clone();
    while let Some((row, value)) = scanner.next().await? {
        if rows.len() == rows_max {
            until = Bytes::copy_from_slice(&row);
            break;
        }
        // A segment with a damaged row is only counted. Its readers scan it, and get the error.
        rows.push((Bytes::copy_from_slice(&row), Version::of_row(&row, &value).ok()));
    }
    {
        let mut index = view.index.write();
        if index.can_learn_from(&base) {
            index.learn(&base, (start.clone(), until.clone()), &rows);
            index.unfilled = match until < end {
                true => Some(until),
                false => keys::is_value(&start).then(|| keys::all('t').0),
            };
        }
    }
    tail.store.sleep(STEP_PAUSE).await;
    Ok(())
}
