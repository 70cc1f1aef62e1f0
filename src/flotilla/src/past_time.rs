//! Finds the snapshot that an argument such as `--at` names.

use client::Database;
use proto::cursor::Cursor;
use proto::flotillapb::{HistoryRequest, HistoryResponse};

use crate::failure::Failure;
use crate::timestamp_arg::{self, TimestampArg, clock_ms};

/// Parses an argument for [`resolve`]: a time, or a cursor.
pub(crate) fn parse(typed: &str) -> Result<TimestampArg, String> {
    if !typed.contains('@') {
        return timestamp_arg::parse(typed);
    }
    let cursor = Cursor::parse(typed).ok_or("not a cursor (TIMESTAMP@CLUSTER)")?;
    Ok(TimestampArg::Cursor(cursor))
}

/// The timestamp of the data that the cluster had at the time that `option` names.
pub(crate) async fn resolve(db: &Database, option: &str, at: TimestampArg) -> Result<u64, Failure> {
    if matches!(at, TimestampArg::Cursor(cursor) if cursor.cluster_id != db.cluster_id()) {
        let reason = format!("the cursor is of another cluster than {}", db.cluster_id());
        return Err(Failure::Usage(format!("{option}: {reason}")));
    }
    let history = match at.is_wall_time() {
        true => db.client().history(HistoryRequest::default()).await?,
        false => HistoryResponse::default(),
    };
    let own_ms = clock_ms();
    let timestamp = at.in_history(&history, own_ms, db.timestamp().await?);
    timestamp.map_err(|reason| Failure::Usage(format!("{option}: {reason}")))
}
