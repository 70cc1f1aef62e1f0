//! The check of a prefix for keys of etcd's API, for a client that is no admin.
//!
//! Such a client may not read the gateways' rows, where a save looks for those keys. So it asks
//! etcd's API at its endpoints, which nodes serve.

use bytes::Bytes;
use client::{Error, ScanOptions};
use futures::TryStreamExt;

use crate::context::Context;
use crate::escape::show;
use crate::failure::Failure;

/// Fails if etcd's API has a key with the prefix, or refuses to tell. Returns whether its answer
/// makes the search in the rows needless.
pub(super) async fn check_etcd_keys(
    context: &mut Context,
    prefix: &Bytes,
) -> Result<bool, Failure> {
    let client = context.client().await?;
    let registered = etcd::registrations(&client).await?;
    let gateway_prefix =
        registered.first().map_or(etcd::DEFAULT_PREFIX.as_bytes(), |one| &one.prefix);
    // A save that includes the rows is refused by the stores.
    if gateway_prefix.starts_with(prefix) || etcd::may_read_rows(&client, gateway_prefix).await? {
        return Ok(false);
    }
    let problem = match first_key(context, prefix).await {
        Ok(None) => return Ok(registered.len() <= 1),
        // Separate servers do not serve etcd's API.
        Err(Failure::Client(Error::Unreachable(_))) => return Ok(false),
        Ok(Some(key)) => format!("such as \"{}\"", show(&key)),
        Err(Failure::Client(Error::Refused(reason))) => format!("if it has any ({reason})"),
        Err(failure) => return Err(failure),
    };
    Err(Failure::Usage(format!(
        "--prefix would leave out the keys that etcd's API has under it, {problem}. Only an admin \
         can save them; add --without-etcd if they are not meant"
    )))
}

async fn first_key(context: &mut Context, prefix: &Bytes) -> Result<Option<Bytes>, Failure> {
    let keys = context.etcd_keys().await?;
    let first =
        ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::prefix(prefix.clone()) };
    let page = keys.scan(first).try_next().await?.unwrap_or_default();
    Ok(page.into_iter().next().map(|(key, _)| key))
}
