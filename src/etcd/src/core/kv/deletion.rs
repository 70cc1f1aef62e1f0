//! The steps of a deletion that is too large for one record, which `state::deletion` explains.

use prost::Message;

use crate::api::DeleteRequest;
use crate::core::error::Result;
use crate::core::keys::{self, DELETION, RequestedKeys};
use crate::core::state::deletion::Deletion;
use crate::core::state::draft::Draft;
use crate::core::state::record::key_value;

/// A record of this weight commits in one phase, so renewals of leases do not wait long behind it.
const STEP_WEIGHT: u64 = 4 << 20;
/// A step has at least this many keys, unless their values have more than 4 KiB.
const PAGE_PAIRS: u64 = 1024;

/// Deletes nothing yet, because the record may have the events of earlier revisions.
pub(crate) fn begin(draft: &mut Draft, request: &DeleteRequest) {
    let deletion = Deletion {
        sequence: draft.view.head.sequence,
        revision_before: draft.view.head.revision,
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        next_key: request.key.clone(),
        deleted: 0,
    };
    draft.view.head.begin_deletion();
    draft.has_deletion = true;
    draft.set((DELETION, Some(deletion.encode_to_vec().into())));
}

pub(crate) async fn step(draft: &mut Draft) -> Result {
    if !draft.view.head.is_deleting || !draft.events.is_empty() {
        return Ok(());
    }
    draft.view.head.is_deleting = false;
    // Only a break in history can take the row away.
    let Some(mut deletion) = draft.view.last_deletion().await? else { return Ok(()) };
    let revision_before = draft.view.head.revision;
    let rest = RequestedKeys::new(&deletion.next_key, &deletion.range_end);
    let mut cursor = draft.view.scan(rest.rows(), PAGE_PAIRS);
    draft.limit_steps(STEP_WEIGHT);
    while let Some((row, value)) = cursor.next().await? {
        let kv = key_value(keys::key_of_value(&row), value)?;
        // A break may bring a finished deletion back, which must spare what was written after it.
        if kv.mod_revision > deletion.revision_before {
            continue;
        }
        if draft.is_step_full() {
            deletion.next_key = kv.key;
            draft.view.head.is_deleting = true;
            draft.view.head.revision = revision_before;
            break;
        }
        draft.delete(kv)?;
        deletion.deleted = deletion.deleted.saturating_add(1);
    }
    draft.set((DELETION, Some(deletion.encode_to_vec().into())));
    Ok(())
}
