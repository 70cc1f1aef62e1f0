//! The running gateways, which etcd's clients take for the members of a cluster. Each renews a row
//! of its own, outside the log.

use std::sync::Arc;
use std::time::Duration;

use client::core::txn::physical_ms;
use prost::Message;
use slog::Logger;

use super::error::{Error, Result};
use super::gateway::Gateway;
use super::state::keys;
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
    /// A restore brings the rows of another cluster's gateways.
    #[prost(uint64, tag = 3)]
    cluster_id: u64,
}

/// One gateway's place among the members.
pub struct Membership {
    pub gateway: Gateway,
    pub own: Member,
    pub cluster_id: u64,
}

impl Membership {
    /// Returns the other gateways that run, and those that do not.
    async fn others(&self, txn: &Arc<dyn Transaction>) -> Result<[Vec<Member>; 2]> {
        let mut scanner = Scanner::new(txn, keys::all('m'), PAGE_PAIRS_FIRST);
        let mut found = [Vec::new(), Vec::new()];
        while let Some((key, value)) = scanner.next().await? {
            // A gateway that runs replaces its unreadable row.
            let Ok(Announcement { member, unix_ms, cluster_id }) = decode(&key, value) else {
                continue;
            };
            let is_silent = physical_ms(txn.timestamp()).abs_diff(unix_ms) >= SILENCE_MS_MAX;
            if member.id != self.own.id {
                found[usize::from(is_silent || cluster_id != self.cluster_id)].push(member);
            }
        }
        Ok(found)
    }

    /// The running gateways by their ids, with this one.
    pub async fn list(&self) -> Result<Vec<Member>> {
        let [mut members, _] = self.others(&self.gateway.tail.begin().await?).await?;
        members.push(self.own.clone());
        members.sort_by_key(|member| member.id);
        Ok(members)
    }

    /// Keeps the gateway among the members. Never ends.
    pub async fn announce(&self, log: &Logger) {
        let mut status = Status::new("listing this gateway", log);
        loop {
            let uses_reserve = self.gateway.lacks_space();
            match self.write(true).await {
                Err(Error::NoSpace) if !uses_reserve => continue,
                Err(error) if error.is_conflict() => continue,
                outcome => status.report(outcome),
            };
            self.gateway.tail.store.sleep(RENEW_INTERVAL).await;
        }
    }

    pub async fn leave(&self) -> Result {
        self.write(false).await
    }

    async fn write(&self, is_running: bool) -> Result {
        let txn = self.gateway.tail.begin().await?;
        let [_, gone] = self.others(&txn).await?;
        let mut rows: Vec<_> = gone.iter().map(|member| (keys::member(member.id), None)).collect();
        let (member, unix_ms) = (self.own.clone(), physical_ms(txn.timestamp()));
        let own = Announcement { member, unix_ms, cluster_id: self.cluster_id };
        rows.push((keys::member(self.own.id), is_running.then(|| own.encode_to_vec().into())));
        self.gateway.tail.space.commit_upkeep(&*txn, rows).await
    }
}
