//! Rebuilds all that follows from the rows of keys and leases: totals, attachments and deadlines.
//!
//! No readable key is deleted. Renewals may have been lost, so each lease gets its full time. A
//! lease that only its keys still name is granted anew, so that its owner can renew or revoke it.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use super::claim::{Session, Unread, set_aside};
use super::revision::Floor;
use crate::core::error::Result;
use crate::core::keys::{self, PRESENT};
use crate::core::limits::KEY_BYTES_MAX;
use crate::core::state::lease::Lease;
use crate::core::state::record::key_value;
use crate::core::state::stored::BlobId;
use crate::core::store::Row;

/// The numbers of a head.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) leases: u64,
    pub(super) has_blobs: bool,
    pub(super) has_pieces: bool,
}

pub(super) async fn rebuild(session: &mut Session, floor: &mut Floor) -> Result<Totals> {
    let mut totals = Totals::default();
    delete_index(session, 'd').await?;
    delete_index(session, 't').await?;
    restart_leases(session, &mut totals).await?;
    attach_keys(session, floor, &mut totals).await?;
    Ok(totals)
}

async fn delete_index(session: &mut Session, kind: char) -> Result {
    let mut unread = Unread::new(keys::all(kind));
    while let Some(pairs) = session.next_page(&mut unread).await? {
        let mut rows = Vec::new();
        for (key, value) in pairs {
            if value == PRESENT {
                rows.push((key, None));
            } else {
                rows.extend(set_aside((key, value)));
            }
        }
        session.write(rows).await?;
    }
    Ok(())
}

/// The rows of a lease that has its full time. After a repair, the lease clock starts at 0.
fn lease_rows(id: i64, ttl: i64) -> [Row; 2] {
    let lease = Lease::at(0, ttl, ttl);
    [
        (keys::lease(id), Some(lease.encode_to_vec().into())),
        (keys::deadline(lease.deadline_ms, id), Some(PRESENT)),
    ]
}

fn read_lease(key: &Bytes, value: &[u8]) -> Option<(i64, Lease)> {
    Some((keys::lease_id(key)?, Lease::decode(value).ok()?))
}

async fn restart_leases(session: &mut Session, totals: &mut Totals) -> Result {
    let mut unread = Unread::new(keys::all('s'));
    while let Some(pairs) = session.next_page(&mut unread).await? {
        let mut rows = Vec::new();
        for (key, value) in pairs {
            let Some((id, lease)) = read_lease(&key, &value) else {
                rows.extend(set_aside((key, value)));
                continue;
            };
            totals.leases += 1;
            rows.extend(lease_rows(id, lease.ttl));
        }
        session.write(rows).await?;
    }
    Ok(())
}

async fn attach_keys(session: &mut Session, floor: &mut Floor, totals: &mut Totals) -> Result {
    let mut unread = Unread::new(keys::all('k'));
    while let Some(pairs) = session.next_page(&mut unread).await? {
        let mut rows = Vec::new();
        let mut leases = BTreeSet::new();
        for (row, value) in pairs {
            let kv = key_value(keys::key_of_value(&row), value.clone()).ok();
            let kv = kv.filter(|kv| kv.blob != Some(BlobId::LOST));
            let Some(kv) = kv.filter(|kv| (1..=KEY_BYTES_MAX).contains(&kv.key.len())) else {
                rows.extend(set_aside((row, value)));
                continue;
            };
            floor.add_revision(kv.mod_revision.max(kv.create_revision));
            totals.keys += 1;
            totals.bytes += kv.data_bytes();
            totals.has_blobs |= kv.blob.is_some();
            totals.has_pieces |= kv.blob.is_some_and(BlobId::has_pieces);
            if kv.lease != 0 {
                leases.insert(kv.lease);
                rows.push((keys::attachment(kv.lease, &kv.key), Some(PRESENT)));
            }
        }
        for id in lost_leases(session, leases).await? {
            totals.leases += 1;
            rows.extend(lease_rows(id, session.limits.lost_lease_seconds));
        }
        session.write(rows).await?;
    }
    Ok(())
}

/// Returns those of the leases that have no row.
async fn lost_leases(session: &mut Session, mut ids: BTreeSet<i64>) -> Result<BTreeSet<i64>> {
    if !ids.is_empty() {
        let rows = ids.iter().map(|id| keys::lease(*id)).collect();
        for (key, _) in session.snapshot().await?.get(rows).await? {
            ids.remove(&keys::number(&key, 0)?);
        }
    }
    Ok(ids)
}
