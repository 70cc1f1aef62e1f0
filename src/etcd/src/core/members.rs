//! The running gateways, which are members of etcd's cluster also if the `roster` lacks them.
//!
//! The scheduler lists those that have registered, which costs no write. A gateway that is not in
//! that list, because it or the scheduler is older than version 0.1.2, renews a row instead. It may
//! know only of rows, so meanwhile all others renew one too, and store each renewal of a lease.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::ScanOptions;
use client::core::txn::physical_ms;
use futures::future::try_join;
use parking_lot::Mutex;
use prost::Message;
use slog::Logger;

use super::error::{Error, Result};
use super::gateway::Gateway;
use super::keys;
use super::store::{PAGE_PAIRS_FIRST, Row, Scanner, Transaction, decode};
use super::upkeep::Status;
use crate::api::Member;

const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// While there is no row, a gateway looks for one at this interval.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A row that has not been renewed for this long does not count, and is deleted.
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
    /// The row exists only for the sake of other gateways.
    #[prost(bool, tag = 4)]
    is_registered: bool,
}

/// What the rows say.
#[derive(Default)]
struct Announced {
    /// The other gateways that run, and are not registered.
    unregistered: Vec<Member>,
    /// The ids of the rows that do not count, and that of this gateway's own.
    obsolete: Vec<u64>,
}

/// What is known about the versions of the other gateways. At first, nothing is.
#[derive(Default)]
struct Versions {
    are_all_registered: bool,
    /// Whether all registered gateways know the newest format.
    are_registered_current: bool,
}

/// One gateway's place among the members.
pub struct Membership {
    gateway: Gateway,
    scheme: &'static str,
    unregistered: Mutex<Vec<Member>>,
    may_have_row: AtomicBool,
    versions: Mutex<Versions>,
    pub own: Member,
    pub cluster_id: u64,
}

/// The member that has registered under a name: its address, and after a space a random number if
/// that address stands for all interfaces. Such an address is of no use to a client.
fn member(registered: &str, scheme: &str) -> Member {
    let (name, client_urls) = match registered.split_once(' ') {
        Some((address, _)) => (address, Vec::new()),
        None => (registered, vec![format!("{scheme}://{registered}")]),
    };
    Member { id: id_of(registered), name: name.to_owned(), client_urls, ..Member::default() }
}

pub(crate) fn id_of(registered: &str) -> u64 {
    const CRC: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_XZ);
    CRC.checksum(registered.as_bytes())
}

impl Membership {
    pub fn new(gateway: Gateway, registered: &str, scheme: &'static str) -> Membership {
        let cluster_id = gateway.tail.store.cluster_id();
        Membership {
            gateway,
            scheme,
            own: member(registered, scheme),
            cluster_id,
            unregistered: Mutex::default(),
            may_have_row: AtomicBool::new(false),
            versions: Mutex::default(),
        }
    }

    /// The running gateways by their ids: this one, the registered ones, and those whose rows
    /// [`Membership::announce`] has last seen.
    pub fn running(&self, registered: &[String]) -> Vec<Member> {
        let mut members = self.unregistered.lock().clone();
        members.extend(registered.iter().map(|name| member(name, self.scheme)));
        members.push(self.own.clone());
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        members
    }

    /// Keeps the gateway among the members. Never ends.
    pub async fn announce(&self, log: &Logger) {
        let mut status = Status::new("listing this gateway", log);
        loop {
            let uses_reserve = self.gateway.lacks_space();
            match self.renew().await {
                Err(Error::NoSpace) if !uses_reserve => continue,
                Err(error) if error.is_conflict() => continue,
                outcome => status.report(outcome),
            };
            self.pause().await;
        }
    }

    /// Waits until the next renewal, or until the first row appears.
    async fn pause(&self) {
        let store = &self.gateway.tail.store;
        let end = store.now() + RENEW_INTERVAL;
        if self.has_rows().await != Ok(false) {
            return store.sleep(RENEW_INTERVAL).await;
        }
        while store.now() < end {
            store.sleep(LOOK_INTERVAL).await;
            if self.has_rows().await == Ok(true) {
                return;
            }
        }
    }

    /// Without a row it needs no cluster, so the last gateways of one stop at once.
    pub async fn leave(&self) -> Result {
        if !self.may_have_row.load(Relaxed) || !self.has_rows().await? {
            return Ok(());
        }
        let tail = &self.gateway.tail;
        let row = (keys::member(self.own.id), None);
        tail.space.commit_upkeep(&*tail.begin().await?, vec![row]).await
    }

    async fn registered(&self) -> Result<Vec<Member>> {
        let names = self.gateway.tail.store.registered_gateways().await?;
        Ok(names.iter().map(|name| member(name, self.scheme)).collect())
    }

    /// Unlike a transaction, this needs no timestamp.
    async fn has_rows(&self) -> Result<bool> {
        let (_, position) = self.gateway.tail.position()?;
        let (start, end) = keys::all('m');
        let first = ScanOptions { limit: Some(1), ..ScanOptions::range(start, end) };
        Ok(!self.gateway.tail.store.scan_newest(position, first).await?.pairs.is_empty())
    }

    async fn read(&self, txn: &Arc<dyn Transaction>) -> Result<Announced> {
        let mut scanner = Scanner::new(txn, keys::all('m'), PAGE_PAIRS_FIRST);
        let mut announced = Announced::default();
        while let Some((key, value)) = scanner.next().await? {
            // A gateway that runs replaces its unreadable row.
            let Ok(row) = decode::<Announcement>(&key, value) else { continue };
            let is_silent = physical_ms(txn.timestamp()).abs_diff(row.unix_ms) >= SILENCE_MS_MAX;
            if is_silent || row.cluster_id != self.cluster_id || row.member.id == self.own.id {
                announced.obsolete.push(row.member.id);
            } else if !row.is_registered {
                announced.unregistered.push(row.member);
            }
        }
        Ok(announced)
    }

    fn note_unregistered(&self, members: &[Member]) {
        self.gateway.store_renewals(!members.is_empty());
        *self.unregistered.lock() = members.to_vec();
        self.update_versions(|versions| versions.are_all_registered = members.is_empty());
    }

    /// Notes whether all registered gateways know the newest format.
    pub fn note_formats(&self, are_current: bool) {
        self.update_versions(|versions| versions.are_registered_current = are_current);
    }

    fn update_versions(&self, update: impl FnOnce(&mut Versions)) {
        let mut versions = self.versions.lock();
        update(&mut versions);
        self.gateway.allow_blobs(versions.are_all_registered && versions.are_registered_current);
    }

    async fn renew(&self) -> Result {
        let (registered, has_rows) = try_join(self.registered(), self.has_rows()).await?;
        let is_registered = registered.contains(&self.own);
        if is_registered && !has_rows {
            self.note_unregistered(&[]);
            return Ok(());
        }
        let txn = self.gateway.tail.begin().await?;
        let Announced { unregistered, obsolete } = self.read(&txn).await?;
        self.note_unregistered(&unregistered);
        let mut rows: Vec<Row> = obsolete.into_iter().map(|id| (keys::member(id), None)).collect();
        if !is_registered || !unregistered.is_empty() {
            self.may_have_row.store(true, Relaxed);
            let own = Announcement {
                member: self.own.clone(),
                unix_ms: physical_ms(txn.timestamp()),
                cluster_id: self.cluster_id,
                is_registered,
            };
            rows.push((keys::member(self.own.id), Some(own.encode_to_vec().into())));
        }
        self.gateway.tail.space.commit_upkeep(&*txn, rows).await
    }
}
