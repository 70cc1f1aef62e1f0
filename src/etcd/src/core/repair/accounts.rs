//! Keeps the newest users and roles that are left, so that a loss does not open the data.

use prost::Message;

use crate::core::error::Result;
use crate::core::keys::ACCOUNTS;
use crate::core::state::accounts::StoredAccounts;
use crate::core::state::record::Head;
use crate::core::store::{Row, Transaction};

/// Returns the row to write, if the repairing gateway remembers newer accounts than are stored.
pub(super) async fn salvage(
    txn: &dyn Transaction,
    remembered: &StoredAccounts,
    head: &mut Head,
) -> Result<Option<Row>> {
    let row = txn.get(vec![ACCOUNTS]).await?.pop();
    let stored = row.as_ref().and_then(|(_, value)| StoredAccounts::decode(value.clone()).ok());
    let is_behind = remembered.is_newer_than(&stored.unwrap_or_default());
    if row.is_some() || is_behind {
        head.mark_accounts();
    }
    Ok(is_behind.then(|| (ACCOUNTS, Some(remembered.encode_to_vec().into()))))
}
