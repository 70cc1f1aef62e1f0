//! Revokes names, and waits until the stores refuse them.
//!
//! A store learns the names with its next checkpoint, within a second. The set only grows, so a
//! store that counts as many names as the scheduler has all of them.

use std::time::Duration;

use futures::future::join_all;
use proto::flotillapb::StoreStatusRequest;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::internalpb::RevokeRequest;
use proto::metapb::StoreState;

use crate::clock::Deadline;
use crate::connection::{CALL_TIMEOUT, RESPONSE_BYTES_MAX, connect_lazily, within};
use crate::error::Error;
use crate::schedulers::Admin;

/// The wait for a store that does not report its count, because it is down or older than version
/// 0.3.0. A store that starts learns the names before it serves.
const UNCONFIRMED_WAIT: Duration = Duration::from_secs(3);

/// Revokes names for good. It needs the role of an admin.
pub async fn revoke(admin: &Admin, names: Vec<String>) -> Result<(), Error> {
    admin.call(RevokeRequest { header: None, names }).await.map(drop)
}

/// Waits until all stores have learned at least `count` revoked names.
pub async fn await_stores(admin: &Admin, count: u64, deadline: Deadline<'_>) -> Result<(), Error> {
    let stores = admin.stores(0).await?.into_iter().filter_map(|view| view.store);
    let stores = Vec::from_iter(stores.filter(|store| store.state() != StoreState::Tombstone));
    loop {
        let counts = join_all(stores.iter().map(|store| count_at(admin, &store.address))).await;
        let is_awaited = |learned: &Option<u64>| match learned {
            Some(learned) => *learned < count,
            None => deadline.elapsed() < UNCONFIRMED_WAIT,
        };
        let Some(awaited) = counts.iter().position(is_awaited) else { return Ok(()) };
        let id = stores[awaited].id;
        deadline.next_poll(|| format!("store {id} has not learned the revoked names")).await?;
    }
}

async fn count_at(admin: &Admin, address: &str) -> Option<u64> {
    let channel = connect_lazily(address, &admin.security).ok()?;
    let mut client = DiagnosticsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let status = within(CALL_TIMEOUT, client.store_status(StoreStatusRequest {})).await.ok()?;
    let counter = status.counters.iter().find(|counter| counter.name == "revoked_names")?;
    Some(counter.value)
}
