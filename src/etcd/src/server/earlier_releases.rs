//! Keeps a gateway from starting beside a running one that is older than version 0.1.4.
//!
//! Those gateways report no version, so they are recognized by what they do:
//!
//! | version | sign | a gateway that is killed, or is newer |
//! |---|---|---|
//! | before 0.1.2 | It renews an announcement row. | does not renew one as unregistered |
//! | 0.1.2, 0.1.3 | It stays registered, and declares no format. | lapses, or declares its format |
//!
//! A gateway of 0.1.4 shows the first sign too, if it has outlived the finish of an upgrade and can
//! no longer register. A start waits while a sign is in doubt, and then for as long as it lasts.

use std::time::Duration;

use client::core::txn::physical_ms;
use client::{Client, ScanOptions};
use futures::future::{join, join_all};
use prost::Message;
use security::Security;
use tokio::time::{Instant, sleep, timeout};

use super::heartbeat::{HEARTBEAT_INTERVAL, Registration};
use crate::api::Member;
use crate::core::{Result, Store, announcements};

/// A row is renewed every 10 s. A registration lapses after 6 s, which begin again if the
/// schedulers elect a leader.
const OBSERVATION_TIME: Duration = Duration::from_secs(15);
/// A server that takes longer to answer counts as unavailable.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Message)]
struct Announcement {
    #[prost(message, required, tag = 1)]
    member: Member,
    #[prost(uint64, tag = 2)]
    unix_ms: u64,
    /// A restore brings the rows of another cluster's gateways.
    #[prost(uint64, tag = 3)]
    cluster_id: u64,
    /// A later gateway has written the row, for the sake of those before version 0.1.2.
    #[prost(bool, tag = 4)]
    is_registered: bool,
}

impl Announcement {
    fn may_be_of_running_gateway(&self, cluster_id: u64, now_ms: u64) -> bool {
        let age = Duration::from_millis(now_ms.abs_diff(self.unix_ms));
        !self.is_registered && self.cluster_id == cluster_id && age < OBSERVATION_TIME
    }

    fn renews(&self, earlier: &Announcement) -> bool {
        self.member.id == earlier.member.id && self.unix_ms > earlier.unix_ms
    }
}

/// What a starting gateway needs to look for earlier ones.
pub(super) struct EarlierGateways<'a> {
    pub(super) client: &'a Client,
    pub(super) store: &'a dyn Store,
    pub(super) registration: &'a Registration,
    pub(super) security: &'a Security,
}

impl EarlierGateways<'_> {
    /// Returns why the gateway must not start yet, if there is a reason.
    pub(super) async fn obstacle(&self) -> Result<Option<String>> {
        let (announced, registered) = join(self.find_announced(), self.find_registered()).await;
        // A gateway can serve while the region of the announcements is unavailable.
        let announced = announced.unwrap_or_default();
        let Some(name) = announced.or(registered?) else { return Ok(None) };
        Ok(Some(format!(
            "the gateway at {name} is older than this cluster admits: stop it. If it is older \
             than version 0.1.4, upgrade it to 0.1.4 first, or stop all servers first"
        )))
    }

    /// Returns the name of a gateway that renews its row.
    async fn find_announced(&self) -> Result<Option<String>> {
        let deadline = Instant::now() + OBSERVATION_TIME;
        let mut rows = self.recent_announcements().await?;
        while !rows.is_empty() && Instant::now() < deadline {
            sleep(HEARTBEAT_INTERVAL).await;
            let later = self.recent_announcements().await?;
            let renewed = later.iter().find(|row| rows.iter().any(|earlier| row.renews(earlier)));
            if let Some(row) = renewed {
                return Ok(Some(row.member.name.clone()));
            }
            rows = later;
        }
        Ok(None)
    }

    async fn recent_announcements(&self) -> Result<Vec<Announcement>> {
        let (start, end) = announcements();
        let page = self.store.scan_newest(ScanOptions::range(start, end)).await?;
        let now_ms = physical_ms(self.client.timestamp().await?);
        let cluster_id = self.client.cluster_id();
        let rows = page.pairs.into_iter().filter_map(|(_, row)| Announcement::decode(row).ok());
        Ok(rows.filter(|row| row.may_be_of_running_gateway(cluster_id, now_ms)).collect())
    }

    /// Returns the name of a gateway that has started, and runs on without declaring its format.
    async fn find_registered(&self) -> Result<Option<String>> {
        let undeclared = self.registration.known().running_without_format();
        let others = undeclared.into_iter().filter(|name| name != self.registration.name());
        let probes = others.map(|name| self.keep_if_started(name));
        let mut suspects: Vec<String> = join_all(probes).await.into_iter().flatten().collect();

        let mut deadline = Instant::now() + OBSERVATION_TIME;
        while !suspects.is_empty() && Instant::now() < deadline {
            sleep(HEARTBEAT_INTERVAL).await;
            let sent_at = Instant::now();
            let undeclared = self.registration.refresh().await?.running_without_format();
            if sent_at.elapsed() > ANSWER_TIME_MAX {
                // Without a leading scheduler, no format is declared and no registration lapses.
                deadline = Instant::now() + OBSERVATION_TIME;
            }
            suspects.retain(|name| undeclared.contains(name));
        }
        Ok(suspects.pop())
    }

    /// Version 0.1.4 declares its format at the end of its start, however long that takes, and only
    /// then serves its pages. A gateway without an address cannot be asked, and counts as started.
    async fn keep_if_started(&self, name: String) -> Option<String> {
        let has_address = !self.registration.member(&name).client_urls.is_empty();
        if has_address {
            timeout(ANSWER_TIME_MAX, self.security.get(&name, "/version")).await.ok()?.ok()?;
        }
        Some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_restored_and_later_rows_delay_no_start() {
        let row = Announcement { unix_ms: 100_000, cluster_id: 7, ..Announcement::default() };
        assert!(row.may_be_of_running_gateway(7, 110_000));
        assert!(!row.may_be_of_running_gateway(7, 115_000));
        assert!(!row.may_be_of_running_gateway(7, 50_000));
        assert!(!row.may_be_of_running_gateway(8, 110_000));
        let of_later_gateway = Announcement { is_registered: true, ..row };
        assert!(!of_later_gateway.may_be_of_running_gateway(7, 110_000));
    }
}
