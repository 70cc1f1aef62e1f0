//! Makes rows and blobs agree again. They lie in different regions, so either may be behind.
//!
//! A key whose blob is lost gets the newest of its values that the log still has, as if the later
//! puts had been lost. If there is none, its row keeps the mark [`BlobId::LOST`], and is set aside.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::claim::{Session, Unread};
use super::log::{ROW_READS_MAX, read_part};
use super::revision::Floor;
use crate::core::error::Result;
use crate::core::keys::{self, LOG_END, LOG_START};
use crate::core::state::blobs::{into_requests, read_blobs};
use crate::core::state::record::{key_value, value_row};
use crate::core::state::stored::{BlobId, StoredKv};

/// Afterwards each row has its value or the mark of a loss, and each blob has its row. Returns the
/// number of keys that have lost their newest value.
pub(super) async fn reconcile(session: &mut Session, floor: &mut Floor) -> Result<u64> {
    let losses = mark_losses(session, floor).await?;
    if losses > 0 {
        restore_values(session).await?;
    }
    delete_unused(session).await?;
    Ok(losses)
}

/// Marks the rows whose blobs are gone. Returns their number.
async fn mark_losses(session: &mut Session, floor: &mut Floor) -> Result<u64> {
    let mut losses = 0;
    let mut unread = Unread::new(keys::all('k'));
    while let Some(pairs) = session.next_page(&mut unread).await? {
        // Damaged rows may name the same blob.
        let mut by_blob: BTreeMap<BlobId, Vec<StoredKv>> = BTreeMap::new();
        for (row, value) in pairs {
            if let Ok(kv) = key_value(keys::key_of_value(&row), value)
                && let Some(id) = kv.blob
            {
                floor.add_revision(kv.mod_revision);
                by_blob.entry(id).or_default().push(kv);
            }
        }
        let mut marked = Vec::new();
        for ids in into_requests(by_blob.keys().copied()) {
            let found = read_blobs(&*session.snapshot().await?, ids.clone()).await?;
            for kv in ids.iter().flat_map(|id| &by_blob[id]) {
                if found.value_of(kv).is_none() {
                    marked.push(value_row(&kv.key, Some(&kv.with_blob(BlobId::LOST))));
                }
            }
        }
        losses += marked.len() as u64;
        session.write(marked).await?;
    }
    Ok(losses)
}

/// Gives each row the newest version whose value the log has, unless the row has a newer value.
async fn restore_values(session: &mut Session) -> Result {
    let mut unread = Unread::new((LOG_START, LOG_END));
    while let Some(pairs) = session.next_page(&mut unread).await? {
        let mut versions = Vec::new();
        for (key, value) in pairs {
            let Some((_, part)) = read_part(&key, &value)? else { continue };
            for event in &part.events {
                let has_value = |kv: &&StoredKv| kv.blob.is_none() && kv.is_valid();
                versions.extend(event.versions().filter(has_value).cloned());
                // A value from before a deletion must not come back.
                if event.is_delete {
                    let lost = event.kv.with_blob(BlobId::LOST);
                    versions.push(StoredKv {
                        create_revision: event.revision(),
                        version: 1,
                        ..lost
                    });
                }
            }
            versions.extend(part.blobs.0.iter().map(|(id, blob)| blob.with_blob(*id)));
            for version in part.pieces.versions() {
                if is_whole(session, version).await? {
                    versions.push(version.clone());
                }
            }
        }
        versions.sort_by_key(|version| version.mod_revision);
        let stored = rows_of(session, &versions).await?;
        let mut restored = BTreeMap::new();
        for version in &versions {
            let Some(row) = stored.get(&version.key) else { continue };
            if row.blob == Some(BlobId::LOST) || row.mod_revision < version.mod_revision {
                restored.extend([value_row(&version.key, Some(version))]);
            }
        }
        session.write(restored.into_iter().collect()).await?;
    }
    Ok(())
}

/// Whether the log has all pieces of the value of a version.
async fn is_whole(session: &mut Session, version: &StoredKv) -> Result<bool> {
    let found = read_blobs(&*session.snapshot().await?, Vec::from_iter(version.blob)).await?;
    Ok(found.value_of(version).is_some())
}

/// Deletes the blobs that no row names.
async fn delete_unused(session: &mut Session) -> Result {
    let mut unread = Unread::new((LOG_START, LOG_END));
    while let Some(pairs) = session.next_page(&mut unread).await? {
        let mut deletions = BTreeSet::new();
        let mut versions = Vec::new();
        for (key, value) in pairs {
            let Some((_, part)) = read_part(&key, &value)? else { continue };
            versions.extend(part.blobs.0.iter().map(|(id, blob)| blob.with_blob(*id)));
            versions.extend(part.pieces.versions().cloned());
        }
        let stored = rows_of(session, &versions).await?;
        for version in &versions {
            let is_used = stored.get(&version.key).is_some_and(|row| row.blob == version.blob);
            if !is_used {
                deletions.extend(version.blob.into_iter().flat_map(BlobId::keys));
            }
        }
        session.write(deletions.into_iter().map(|key| (key, None)).collect()).await?;
    }
    Ok(())
}

/// What a repair compares of a key's row.
struct RowVersion {
    mod_revision: i64,
    blob: Option<BlobId>,
}

/// Returns the readable rows that the keys of some versions have now.
async fn rows_of(
    session: &mut Session,
    versions: &[StoredKv],
) -> Result<BTreeMap<Bytes, RowVersion>> {
    let mut rows = BTreeMap::new();
    for group in versions.chunks(ROW_READS_MAX) {
        let wanted = group.iter().map(|version| keys::value(&version.key)).collect();
        for (row, value) in session.snapshot().await?.get(wanted).await? {
            // The copy does not keep the buffer of the response alive.
            let key = Bytes::copy_from_slice(&keys::key_of_value(&row));
            if let Ok(StoredKv { key, mod_revision, blob, .. }) = key_value(key, value) {
                rows.insert(key, RowVersion { mod_revision, blob });
            }
        }
    }
    Ok(rows)
}
