//! How saves, backup processes and restores read the scheduler's record of breaks in history.

use admin::text;
use bytes::Bytes;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::{HistoryBreak, HistoryRequest, HistoryResponse};

use crate::cluster::Cluster;
use crate::error::Result;
use crate::format::KeyRange;

pub(crate) async fn read(cluster: &dyn Cluster) -> Result<HistoryResponse> {
    Ok(cluster.history(HistoryRequest::default()).await?)
}

/// The breaks of the keys with this prefix that had not ended at the timestamp `position`.
pub(crate) fn after(history: &HistoryResponse, position: u64, prefix: &Bytes) -> Vec<HistoryBreak> {
    let KeyRange { start, end } = KeyRange::prefix(prefix);
    history.breaks.iter().flat_map(|record| record.after(position, &start, &end)).cloned().collect()
}

/// The first of those breaks at which data may have been lost.
pub(crate) fn loss_after(
    history: &HistoryResponse,
    position: u64,
    prefix: &Bytes,
) -> Option<HistoryBreak> {
    after(history, position, prefix).into_iter().find(|one| one.cause().is_loss())
}

/// Whether a backup process needs a new base after this break.
pub(crate) fn ends_chains(one: &HistoryBreak) -> bool {
    one.cause().rewrites_past() && one.cause() != Cause::DestroyedRange
}

/// Names a break and its time, as a noun phrase.
pub(crate) fn describe(one: &HistoryBreak) -> String {
    format!("{one} at {}", text::unix_time(one.wall_ms))
}
