//! Reads the state from the replicas of one store, whose cluster has lost its majority.
//!
//! Their regions may have stopped at different moments. So the rows are compared with the log,
//! which names the last change of each key since the compaction, and with the totals of its head.
//! One fault passes both: a region that has missed only changes before the compaction, which left
//! the number and size of its keys as they were.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use super::error::{Error, Result, require};
use super::keys;
use super::limits::Limits;
use super::state::record::key_value;
use super::state::view::View;
use super::store::{PAGE_PAIRS_FIRST, Transaction};

/// Fails unless the replicas have a state that the cluster once had. It needs no gateway.
pub(crate) async fn check_whole_copy(replicas: &Arc<dyn Transaction>, limits: &Limits) -> Result {
    let view = View::read(replicas, limits).await.map_err(no_whole_copy)?;
    check_keys(&view).await.map_err(no_whole_copy)?;
    check_leases(&view).await.map_err(no_whole_copy)
}

/// Returns a view that is at least as new as `known`, which is the last one of this gateway.
pub(super) async fn load(
    replicas: &Arc<dyn Transaction>,
    known: &View,
    limits: &Limits,
) -> Result<View> {
    let loading = async {
        let mut view = View::read(replicas, limits).await?;
        catch_up(&mut view, known)?;
        require(!view.head.is_importing(), Error::Importing)?;
        check_keys(&view).await?;
        check_leases(&view).await?;
        Ok(view)
    };
    loading.await.map_err(no_whole_copy)
}

fn no_whole_copy(error: Error) -> Error {
    match error {
        Error::Damaged(reason) => Error::NoWholeCopy(reason),
        error => Error::NoWholeCopy(error.to_string()),
    }
}

/// A replica learns of a commit later than its leader, which may have told the gateway already.
fn catch_up(view: &mut View, known: &View) -> Result {
    let head = view.head;
    if head.sequence >= known.head.sequence {
        return Ok(());
    }
    require(known.knows(&head), misfit("its log lacks the last writes"))?;
    known.records_after(&head).for_each(|record| view.append(Arc::clone(record)));
    Ok(())
}

fn misfit(what: &str) -> Error {
    Error::Damaged(format!("its regions do not fit together, because {what}"))
}

/// It stands for a key, so that a long log takes little memory.
fn fingerprint(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

/// The revision of the last event after `compacted`, by the fingerprint of its key.
async fn last_changes(view: &View, compacted: i64) -> Result<BTreeMap<u64, i64>> {
    let mut changes = BTreeMap::new();
    let mut history = view.history(compacted + 1).await?;
    while let Some(record) = history.next().await? {
        for event in record.events.iter().filter(|event| event.revision() > compacted) {
            changes.insert(fingerprint(event.key()), event.revision());
        }
    }
    Ok(changes)
}

async fn check_keys(view: &View) -> Result {
    let compacted = view.head.compacted.max(1);
    let changes = last_changes(view, compacted).await?;
    let mut count = 0;
    let mut bytes = 0;
    let mut rows = view.scan(keys::all('k'), PAGE_PAIRS_FIRST);
    while let Some((row, value)) = rows.next().await? {
        let kv = key_value(keys::key_of_value(&row), value)?;
        let is_current = match changes.get(&fingerprint(&kv.key)) {
            Some(revision) => kv.mod_revision == *revision,
            None => kv.mod_revision <= compacted,
        };
        if !is_current {
            return Err(misfit("a key is older or newer than its log says"));
        }
        count += 1;
        bytes += kv.data_bytes();
    }
    let has_totals = count == view.head.keys && bytes == view.head.bytes;
    require(has_totals, misfit("it has other keys than its log says"))
}

async fn check_leases(view: &View) -> Result {
    let mut rows = view.scan(keys::all('s'), PAGE_PAIRS_FIRST);
    let mut count = 0;
    while rows.next().await?.is_some() {
        count += 1;
    }
    require(count == view.head.leases, misfit("it has other leases than its log says"))
}
