//! Tells what operations will read, so that one request can fetch it for all of them.

use bytes::Bytes;

use crate::api::compare::Target;
use crate::api::{Op, RangeRequest};
use crate::core::error::{Error, Result};
use crate::core::keys;
use crate::core::state::view::{View, WantedRow};

/// A prefetch fills at most this part of the cache of blobs.
const CACHE_PARTS: u64 = 16;

/// Adds the rows that the single keys and the leases of an operation have.
pub(crate) fn rows_of_op(op: &Op, rows: &mut Vec<WantedRow>) {
    let mut add_key = |key: &[u8], range_end: &[u8], needs_value| {
        if range_end.is_empty() {
            rows.push(WantedRow { row: keys::value(key), needs_value });
        }
    };
    match op {
        Op::Range(range) => add_key(&range.key, &range.range_end, returns_newest_value(range)),
        // The event of a write has the previous value.
        Op::Delete(delete) => add_key(&delete.key, &delete.range_end, true),
        Op::Put(put) => {
            add_key(&put.key, b"", true);
            if put.lease != 0 {
                rows.push(WantedRow::with_value(keys::lease(put.lease)));
            }
        }
        Op::Txn(txn) => {
            for compare in &txn.compare {
                add_key(&compare.key, &compare.range_end, compare.target() == Target::Value);
            }
            txn.ops().for_each(|op| rows_of_op(op, rows));
        }
    }
}

fn returns_newest_value(range: &RangeRequest) -> bool {
    !range.keys_only && !range.count_only && range.revision <= 0
}

/// Adds the single keys whose values an operation needs if its conditions hold.
pub(crate) fn add_valued_keys(op: &Op, keys: &mut Vec<Bytes>) {
    match op {
        Op::Range(range) => {
            if returns_newest_value(range) && range.range_end.is_empty() {
                keys.push(range.key.clone());
            }
        }
        Op::Put(put) => {
            if put.prev_kv || put.ignore_value {
                keys.push(put.key.clone());
            }
        }
        Op::Delete(delete) => {
            if delete.prev_kv && delete.range_end.is_empty() {
                keys.push(delete.key.clone());
            }
        }
        Op::Txn(txn) => {
            for compare in &txn.compare {
                if compare.target() == Target::Value && compare.range_end.is_empty() {
                    keys.push(compare.key.clone());
                }
            }
            for op in txn.success.iter().flat_map(|own| &own.op) {
                add_valued_keys(op, keys);
            }
        }
    }
}

/// Brings the blobs of the first of some keys into the cache. Their rows were prefetched.
pub(crate) async fn prefetch_values(view: &View, keys: &[Bytes]) -> Result {
    if keys.len() < 2 || !view.head.may_have_blobs() {
        return Ok(());
    }
    let bytes_max = view.cache.lock().share_of_blobs() / CACHE_PARTS;
    let mut bytes = 0;
    let mut ids = Vec::new();
    for key in keys {
        let kv = match view.key_value(key).await {
            Ok(Some(kv)) => kv,
            // A damaged row fails only its own request.
            Ok(None) | Err(Error::Damaged(_)) => continue,
            Err(error) => return Err(error),
        };
        let Some(id) = kv.blob.filter(|id| view.known_blob(*id).is_none()) else { continue };
        bytes += kv.data_bytes();
        if bytes > bytes_max {
            break;
        }
        ids.push(id);
    }
    view.blobs(ids).await.map(drop)
}
