//! Refuses a prefix that would silently leave out keys of etcd's API.
//!
//! A prefix selects stored keys. Gateways store the keys of their clients under a prefix of their
//! own, with one log for all of them, so these can be saved and restored only as a whole.
//!
//! Only an admin may read those data. The save of a program looks for such keys through etcd's API
//! at its endpoints instead, which starts the gateway of a node.

use admin::text;
use bytes::Bytes;
use client::Entry;
use etcd::core::KeySearch;
use proto::escape::show;

use crate::breaks;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::format::{Block, Section};

const CONSENT: &str = "add --without-etcd if they are not meant";

/// Fails if etcd's API has a key with this prefix in the cluster, now or at a given timestamp.
pub(crate) async fn check_cluster(
    cluster: &dyn Cluster,
    prefix: &Bytes,
    timestamp: Option<u64>,
) -> Result {
    if prefix.is_empty() {
        return Ok(());
    }
    let history = breaks::read(cluster).await?;
    let gateways = history.registrations.unwrap_or_default().gateways;
    for gateway in gateways.into_iter().filter(|gateway| !gateway.prefix.starts_with(prefix)) {
        let snapshot = cluster.snapshot(match timestamp {
            Some(timestamp) => timestamp,
            None => cluster.timestamp().await?,
        });
        let mut search = Search::new(gateway.prefix, prefix);
        while let Some(range) = search.keys.next_scan() {
            let mut pages = snapshot.scan(range);
            while let Some(page) = pages.next().await.map_err(unreadable)? {
                search.add(&page)?;
            }
        }
        search.finish()?;
    }
    Ok(())
}

fn unreadable(error: client::Error) -> Error {
    let client::Error::Refused(reason) = error else { return error.into() };
    Error::Usage(format!(
        "--prefix would leave out the keys that etcd's API has under it, if it has any ({reason}). \
         Use an admin's certificate, or {CONSENT}"
    ))
}

/// Fails if the gateways with one of these prefixes have a key with `prefix` in a backup.
pub(crate) fn check_backup(
    mut next_block: impl FnMut() -> Result<Option<Block>>,
    gateways: Vec<Bytes>,
    prefix: &Bytes,
) -> Result {
    let mut searches = Vec::from_iter(gateways.into_iter().map(|one| Search::new(one, prefix)));
    let mut needs_more = !searches.is_empty();
    while needs_more && let Some(Block { section: Section::Transactional, entries }) = next_block()?
    {
        for search in &mut searches {
            search.add(&entries)?;
        }
        let is_passed = |entry: &Entry| searches.iter().all(|it| it.keys.ends_before(&entry.key));
        needs_more = !entries.last().is_some_and(is_passed);
    }
    searches.iter().try_for_each(Search::finish)
}

/// A search in the data of the gateways with one prefix.
struct Search {
    gateway_prefix: Bytes,
    keys: KeySearch,
}

impl Search {
    fn new(gateway_prefix: Bytes, prefix: &Bytes) -> Search {
        Search { keys: KeySearch::new(gateway_prefix.clone(), prefix), gateway_prefix }
    }

    fn add(&mut self, entries: &[Entry]) -> Result {
        let added = entries.iter().try_for_each(|entry| self.keys.add(&entry.key, &entry.value));
        added.map_err(|error| {
            Error::Usage(format!(
                "--prefix leaves out the keys of etcd's API, which cannot be read ({error}): \
                 {CONSENT}"
            ))
        })
    }

    fn finish(&self) -> Result {
        let Some(key) = self.keys.found() else { return Ok(()) };
        Err(Error::Usage(format!(
            "--prefix would leave out the keys that etcd's API has under it, such as \"{}\". They \
             are saved and restored only as a whole: use no prefix, or --prefix {} for all keys \
             of etcd's API, or {CONSENT}",
            show(&key),
            text::key_argument(&self.gateway_prefix)
        )))
    }
}
