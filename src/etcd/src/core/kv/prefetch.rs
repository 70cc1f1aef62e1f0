//! Tells what operations will read, so that one request can fetch it for all of them.

use bytes::Bytes;

use crate::api::Op;
use crate::api::compare::Target;
use crate::core::error::{Error, Result};
use crate::core::keys::{self, RequestedKeys};
use crate::core::state::view::View;

/// A prefetch fills at most this part of the cache of blobs.
const CACHE_PARTS: u64 = 16;

/// Adds the rows that the single keys and the leases of an operation have.
pub(crate) fn rows_of_op(op: &Op, rows: &mut Vec<Bytes>) {
    op.visit(&mut |range: RequestedKeys, lease| {
        if range.is_one_key() {
            rows.push(keys::value(&range.start));
        }
        if let Some(id) = lease {
            rows.push(keys::lease(id));
        }
    });
}

/// Adds the single keys whose values an operation needs if its conditions hold.
pub(crate) fn add_valued_keys(op: &Op, keys: &mut Vec<Bytes>) {
    match op {
        Op::Range(range) => {
            let returns_value = !range.keys_only && !range.count_only;
            if returns_value && range.range_end.is_empty() && range.revision <= 0 {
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
    let bytes_max = view.blob_cache.lock().weight_max / CACHE_PARTS;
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
