//! Checks requests for keys and leases against the roles of their user.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::cursor::KeyCursor;
use crate::api::Op;
use crate::api::link::Login;
use crate::api::permission::Access;
use crate::core::error::Result;
use crate::core::keys::{self, RequestedKeys};
use crate::core::state::accounts::Permit;
use crate::core::state::listed::Listed;
use crate::core::state::view::View;

/// A transaction needs permissions for its conditions and for both branches.
pub(crate) async fn authorize(view: &View, login: &Login, op: &Op) -> Result {
    let permit = view.accounts.admit(login)?;
    if permit.is_root() {
        return Ok(());
    }
    let mut leases = BTreeSet::new();
    authorize_keys(permit, op, &mut leases)?;
    for id in leases {
        authorize_lease(view, login, id).await?;
    }
    Ok(())
}

/// Also collects the leases to which the operation attaches keys.
fn authorize_keys(permit: Permit<'_>, op: &Op, leases: &mut BTreeSet<i64>) -> Result {
    let writing = |prev_kv: bool| if prev_kv { Access::Readwrite } else { Access::Write };
    match op {
        Op::Range(range) => permit.require(Access::Read, &range.keys()),
        Op::Put(put) => {
            if put.lease != 0 {
                leases.insert(put.lease);
            }
            permit.require(writing(put.prev_kv), &RequestedKeys::of_key(&put.key))
        }
        Op::Delete(delete) => permit
            .require(writing(delete.prev_kv), &RequestedKeys::new(&delete.key, &delete.range_end)),
        Op::Txn(txn) => {
            for compare in &txn.compare {
                permit
                    .require(Access::Read, &RequestedKeys::new(&compare.key, &compare.range_end))?;
            }
            txn.ops().try_for_each(|op| authorize_keys(permit, op, leases))
        }
    }
}

/// Whoever uses, renews or revokes a lease must be allowed to write all its keys.
pub(crate) async fn authorize_lease(view: &View, login: &Login, id: i64) -> Result {
    authorize_attached(view, login, Access::Write, keys::attachments(id)).await
}

/// Checks each key in a range of the rows that attach keys to leases.
pub(crate) async fn authorize_attached(
    view: &View,
    login: &Login,
    access: Access,
    rows: (Bytes, Bytes),
) -> Result {
    let permit = view.accounts.admit(login)?;
    if permit.is_root() {
        return Ok(());
    }
    let mut cursor = KeyCursor::of_attachments(rows);
    while let Some(Listed { row, .. }) = Box::pin(cursor.next(view)).await? {
        permit.require(access, &RequestedKeys::of_key(&keys::key_of_attachment(&row)))?;
    }
    Ok(())
}
