//! The running gateways, which etcd's clients take for the members of a cluster. Each renews a row
//! of its own, outside the log.

use std::sync::Arc;
use std::time::Duration;

use client::core::txn::physical_ms;
use prost::Message;
use slog::Logger;

use super::error::Result;
use super::gateway::Gateway;
use super::keys;
use super::store::{PAGE_PAIRS_FIRST, Scanner, Transaction, decode};
use super::upkeep::Status;
use crate::api::Member;

const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// A gateway that has been silent for this long is not listed, and its row is deleted.
const SILENCE_MS_MAX: u64 = 30_000;

#[derive(Message)]
struct Announcement {
    #[prost(message, required, tag = 1)]
    member: Member,
    #[prost(uint64, tag = 2)]
    unix_ms: u64,
}

/// Returns each member, and whether it is running.
async fn read(txn: &Arc<dyn Transaction>) -> Result<Vec<(Member, bool)>> {
    let (mut scanner, mut found) =
        (Scanner::new(txn, keys::all('m'), PAGE_PAIRS_FIRST), Vec::new());
    while let Some((key, value)) = scanner.next().await? {
        let Announcement { member, unix_ms } = decode(&key, value)?;
        found.push((member, physical_ms(txn.timestamp()).abs_diff(unix_ms) < SILENCE_MS_MAX));
    }
    Ok(found)
}

/// The running gateways by their ids. `own` is among them.
pub async fn members(gateway: &Gateway, own: &Member) -> Result<Vec<Member>> {
    let all = read(&gateway.tail.store.begin().await?).await?.into_iter();
    let others = all.filter(|(member, runs)| *runs && member.id != own.id);
    let mut members: Vec<Member> = others.map(|(member, _)| member).chain([own.clone()]).collect();
    members.sort_by_key(|member| member.id);
    Ok(members)
}

/// Keeps a gateway among the members. Never ends.
pub async fn announce(gateway: Gateway, own: Member, log: Logger) {
    let (store, mut status) = (&gateway.tail.store, Status::new("listing this gateway", &log));
    let renew = async || {
        let txn = store.begin().await?;
        let silent = read(&txn).await?.into_iter().filter(|(_, runs)| !runs);
        let mut rows: Vec<_> = silent.map(|(member, _)| (keys::member(member.id), None)).collect();
        let new = Announcement { member: own.clone(), unix_ms: physical_ms(txn.timestamp()) };
        rows.push((keys::member(own.id), Some(new.encode_to_vec().into())));
        txn.commit(rows).await
    };
    loop {
        match renew().await {
            Err(error) if error.is_conflict() => continue,
            outcome => status.report(outcome),
        };
        store.sleep(RENEW_INTERVAL).await;
    }
}
