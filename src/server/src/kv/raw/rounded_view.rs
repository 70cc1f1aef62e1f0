//! Serves `RawScan`, `RawBatchScan` and `RawDeleteRange` to a raw client that knows the region in
//! the rounded view ([`proto::boundary`]).
//!
//! Such a client believes that the region has keys which lie in the next ones, so the region
//! refuses a range over them. But several clients never learn from that error, and some releases of
//! TiKV's client for Rust take it for an empty range. So the store does what the client expects of
//! the region, through a client of its own. If that fails, the client gets the region's error.

use bytes::Bytes;
use client::{Client, Entry, ScanOptions};
use proto::boundary::{View, is_encoded, rounded_version};
use raftstore::keys::RawCf;
use raftstore::{RegionError, RequestHeader};

use crate::kv::handlers::{KvHandlers, client_cf};
use crate::kv::sink::{KvResponse, ResponseSink};

/// The memory of these responses is not reserved, so a larger one fails.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The keys that the caller expects a request to cover, if its view is why it was refused.
fn expected_range(header: &RequestHeader, error: &RegionError) -> Option<(Bytes, Bytes)> {
    let RegionError::EpochNotMatch { current } = error else { return None };
    let region = current.iter().find(|region| region.id == header.region.get())?;
    if is_encoded(region) || header.epoch.version != rounded_version(region) {
        return None;
    }
    let (lower, upper) = header.raw_range.as_deref()?;
    let shown = View::Rounded.show(region)?;
    Some((lower.max(&shown.start_key).clone(), lesser_end(upper, &shown.end_key)))
}

/// Returns the lesser of two range ends. An empty end is unbounded.
pub(super) fn lesser_end(one: &Bytes, other: &Bytes) -> Bytes {
    [one, other].into_iter().filter(|end| !end.is_empty()).min().cloned().unwrap_or_default()
}

impl KvHandlers {
    /// Responds to a request that its region has refused: with the result of `work` on the range
    /// that the caller expects, or with the error.
    pub(crate) fn serve_in_rounded_view<R, F>(
        &self,
        header: &RequestHeader,
        error: RegionError,
        sink: ResponseSink<R>,
        work: impl FnOnce(Client, Bytes, Bytes) -> F + Send + 'static,
    ) where
        R: KvResponse,
        F: Future<Output = Option<R>> + Send,
    {
        let range = expected_range(header, &error);
        let error = error.in_view(header.view);
        let Some((lower, upper)) = range else {
            return sink.send(self.region_error(error));
        };
        let Some(cluster) = self.cluster.clone() else {
            return sink.send(self.region_error(error));
        };
        let handlers = self.clone();
        sink.defer(move |sink| {
            tokio::spawn(async move {
                let response = match cluster.raw_client().await {
                    Ok(client) => work(client, lower, upper).await,
                    Err(_) => None,
                };
                sink.send(response.unwrap_or_else(|| handlers.region_error(error)));
            });
        });
    }
}

/// Reads all rows of the scans, or for a caller that reads in pages the first `page_bytes` of them.
pub(super) async fn scan(
    client: Client,
    cf: RawCf,
    scans: impl IntoIterator<Item = ScanOptions>,
    page_bytes: usize,
) -> Option<Vec<Entry>> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for options in scans {
        let mut scanner = client.scan_entries(client_cf(cf), options);
        while bytes < page_bytes
            && let Some(page) = scanner.next_page().await.ok()?
        {
            let row_bytes = |row: &Entry| size_of::<Entry>() + row.key.len() + row.value.len();
            bytes += page.iter().map(row_bytes).sum::<usize>();
            if bytes > RESPONSE_BYTES_MAX {
                return None;
            }
            rows.extend(page);
        }
    }
    Some(rows)
}
