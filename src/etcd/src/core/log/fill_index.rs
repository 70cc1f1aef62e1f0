//! Scans all rows into a new index, in the background, until it is nearly full.

use std::time::Duration;

use bytes::Bytes;

use super::tail::Tail;
use crate::core::error::Result;
use crate::core::state::index::version::Version;
use crate::core::store::Scanner;

/// One step reads this many segments.
const STEP_SEGMENTS: usize = 8;
/// The pause after a step, which leaves time to the requests.
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// The interval at which the task checks whether a new index has replaced the filled one.
const IDLE_PAUSE: Duration = Duration::from_millis(200);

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
    view.index.write().fill(&base, (start, until), &rows);
    tail.store.sleep(STEP_PAUSE).await;
    Ok(())
}
