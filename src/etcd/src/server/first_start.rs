//! Refuses the first start of a gateway on a prefix where a program has keys in the place of rows.
//!
//! The stores hide the [rows](proto::gateway_rows) of a registered prefix from programs, and the
//! gateway would take such keys for damaged data. So the check precedes the registration.
//!
//! Tests: `tests/processes/gateway_rows.rs`.

use bytes::Bytes;
use client::{Client, Result, ScanOptions};
use proto::escape::show;
use proto::gateway_rows;

use crate::core::{is_bookkeeping, shows_data};
use crate::registration::registrations;

/// This many keys of each kind of row are read.
const SAMPLE_KEYS: u64 = 64;

/// Returns why no gateway may start on the prefix, if there is a reason.
pub(super) async fn obstacle(client: &Client, prefix: &str) -> Result<Option<String>> {
    // The snapshot has nothing of a gateway that registers after the next call.
    let mut snapshot = client.snapshot(client.timestamp().await?);
    snapshot.ignore_breaks();
    if registrations(client).await?.iter().any(|registered| registered.prefix == prefix) {
        return Ok(None);
    }
    let mut found: Vec<Bytes> = Vec::new();
    for (start, end) in gateway_rows::ranges(prefix.as_bytes()) {
        let limit = Some(SAMPLE_KEYS);
        let sample = ScanOptions { limit, keys_only: true, ..ScanOptions::range(start, end) };
        let pairs = snapshot.scan(sample).collect().await?;
        found.extend(pairs.into_iter().map(|(key, _)| key.slice(prefix.len()..)));
    }
    if found.iter().any(|key| shows_data(key)) {
        return Ok(None);
    }
    Ok(found.iter().find(|key| !is_bookkeeping(key)).map(|key| {
        format!(
            "a program has stored the transactional key \"{prefix}{}\" where etcd's API keeps its \
             data: move the keys under \"{prefix}\" or set another `prefix`, and then restart",
            show(key)
        )
    }))
}
