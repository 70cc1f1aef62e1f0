//! Administrative commands for the data under a prefix. They need the right to write these data
//! directly.
//!
//! Each command runs a gateway of its own, which serves no clients (`own_gateway`). So an `import`
//! writes through the log, and running gateways refuse requests until it has finished. Its `source`
//! is a file, or a `live` etcd. `adoption` chooses the source when nodes start on the directories
//! of etcd.

mod adoption;
mod error;
mod import;
mod live;
mod own_gateway;
mod source;

use std::sync::Arc;

use client::Client;

pub use self::adoption::{check_adoptable, choose_source, has_history, hash_members};
pub use self::error::Error;
pub use self::import::{ImportReport, check_source, check_target, import};
pub use self::live::Password;
use self::own_gateway::with_gateway;
pub use self::source::{Source, Users};
use crate::api::Empty;
use crate::api::link::account_change::Kind;
use crate::cluster;
use crate::core::{Gateway, Identity, Limits};

/// Repairs the data, skips `by` revisions and compacts all earlier ones. Returns the new revision.
/// Without `by`, it is above every revision that gateways can have handed out, including those from
/// before a restore.
pub async fn raise_revision(client: &Client, prefix: &str, by: Option<i64>) -> Result<i64, Error> {
    let store = cluster::store(client, prefix, Arc::default());
    let raising = crate::core::raise_revision(store, Limits::default(), cluster::random(), by);
    Ok(Box::pin(raising).await?)
}

/// Disables authentication without the password of root. Returns whether it was enabled.
pub async fn disable_auth(client: &Client, prefix: &str) -> Result<bool, Error> {
    let disabling = async |gateway: &Gateway| {
        let was_enabled = gateway.auth_status().await?.enabled;
        gateway.change_accounts(Kind::Disable(Empty {}), &Identity::trusted()).await?;
        Ok(was_enabled)
    };
    with_gateway(client, prefix, disabling).await
}
