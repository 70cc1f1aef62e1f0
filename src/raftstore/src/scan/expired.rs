//! Finds expired raw values, one batch of a region at a time.
//!
//! The result is only a hint: [`RegionWrite::DeleteExpired`] checks again when it is
//! applied. So any state of any peer may be scanned.

use bytes::Bytes;
use engine::Snapshot;
use proto::metapb;

use crate::command::{RegionWrite, Request};
use crate::keys::{self, Family, RawCf};
use crate::raw_value::{self, UnixMs};
use crate::summary::rows_of;

/// A batch ends when one of these limits is reached: rows read, bytes read, or expired keys found.
const BATCH_ROWS: usize = 4096;
const BATCH_BYTES: usize = 1 << 20;
pub const EXPIRED_KEYS_MAX: usize = 256;

/// The work of deleting the values of a request when they have expired, in keys of a batch. A large
/// value counts as several, because a batch holds fewer of them.
pub fn expiry_work(request: &Request) -> u64 {
    let Request::Mutate { mutations, .. } = request else { return 0 };
    let work = |mutation: &RegionWrite| match mutation {
        RegionWrite::PutExpiring { key, value, .. }
        | RegionWrite::CompareAndSwap { key, value, expires_at: Some(_), .. } => {
            1 + (key.len() + value.len()) / (BATCH_BYTES / EXPIRED_KEYS_MAX)
        }
        _ => 0,
    };
    mutations.iter().map(work).sum::<usize>() as u64
}

/// The start of the next batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    cf: RawCf,
    key: Bytes,
}

/// The result of one batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpiredBatch {
    pub expired: Vec<(RawCf, Bytes)>,
    /// Number of rows that were read.
    pub rows: usize,
    /// The values that will expire later: when, and as how many rows each counts.
    pub later: Vec<(UnixMs, u64)>,
    /// The start of the next batch; `None` at the end of the region.
    pub rest: Option<Cursor>,
}

/// Reads a batch of `region`, starting at its beginning if `from` is `None`.
pub fn find_expired(
    region: &metapb::Region,
    from: Option<Cursor>,
    now: UnixMs,
    engine: &dyn Snapshot,
) -> engine::Result<ExpiredBatch> {
    let Cursor { cf, key } =
        from.unwrap_or(Cursor { cf: RawCf::Default, key: region.start_key.clone() });
    let family = Family::Raw(cf);
    let range = family.range(&key, &region.end_key);
    let mut iter = engine.iter(family.cf(), range);
    let mut batch = ExpiredBatch::default();
    let mut bytes = 0;
    let mut more = iter.seek_to_first()?;
    while more {
        let key = keys::raw_user_key(iter.key());
        let stored = iter.value();
        if batch.rows == BATCH_ROWS
            || bytes >= BATCH_BYTES
            || batch.expired.len() == EXPIRED_KEYS_MAX
        {
            batch.rest = Some(Cursor { cf, key: Bytes::copy_from_slice(key) });
            return Ok(batch);
        }
        batch.rows += 1;
        bytes += key.len() + stored.len();
        let found = raw_value::decode_slice(stored)?;
        if found.is_expired(now) {
            batch.expired.push((cf, Bytes::copy_from_slice(key)));
        } else if let Some(at) = found.expires_at {
            batch.later.push((at, rows_of(key.len() + stored.len())));
        }
        more = iter.next()?;
    }
    let next = RawCf::from_tag(cf.tag() + 1);
    batch.rest = next.map(|cf| Cursor { cf, key: region.start_key.clone() });
    Ok(batch)
}
