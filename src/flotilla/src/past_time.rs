//! Finds the snapshot that an argument such as `--at` names.

use client::Database;
use proto::flotillapb::{HistoryRequest, HistoryResponse};

use crate::failure::Failure;
use crate::timestamp_arg::{TimestampArg, clock_ms};

/// The timestamp of the data that the cluster had at the time that `option` names.
pub(crate) async fn resolve(db: &Database, option: &str, at: TimestampArg) -> Result<u64, Failure> {
    let refusal = |reason| Failure::Usage(format!("{option}: {reason}"));
    let at = at.in_cluster(db.cluster_id()).map_err(refusal)?;
    let history = match at.is_wall_time() {
        true => db.client().history(HistoryRequest::default()).await?,
        false => HistoryResponse::default(),
    };
    let own_ms = clock_ms();
    at.in_history(&history, own_ms, db.timestamp().await?).map_err(refusal)
}
