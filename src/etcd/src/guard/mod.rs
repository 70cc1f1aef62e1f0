//! Keeps commands from writing the data of a running gateway.
//!
//! A command passes its transactional keys to a [`Guard`] before it writes them. If they are under
//! a registered prefix without a running gateway, the write is an *edit*, and a break in history
//! covers it. So gateways wait for its end, and repair what it has left, even if it is interrupted.
//! Data that are restored after a deletion are older than that break, so their revision is raised.

mod prefixes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, Result, ScanOptions};
use proto::escape::show;
use proto::flotillapb::GatewayRegistration;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::GatewayReport;
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::prefixes::PrefixCache;
use crate::cluster::random;
use crate::core::log_of;
use crate::registration::{HeldBreak, registrations, report};

/// The scheduler drops a gateway that was killed within this time.
const LAPSE_TIME: Duration = Duration::from_millis(7_500);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The guard of one command or shell. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Guard(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    prefixes: PrefixCache,
    /// The open breaks, by prefix.
    edits: BTreeMap<Bytes, HeldBreak>,
}

impl Guard {
    /// Fails if a gateway runs on one of the keys.
    pub async fn admit_keys(&self, client: &Client, keys: &[Bytes]) -> Result<()> {
        let mut state = self.0.lock().await;
        let is_written = |prefix: &Bytes| keys.iter().any(|key| key.starts_with(prefix));
        for prefix in state.await_stopped(client, is_written).await? {
            state.begin_edit(client, prefix).await?;
        }
        Ok(())
    }

    /// Fails if a gateway runs on a part of a range that is to be deleted.
    pub async fn admit_deletion(&self, client: &Client, range: &ScanOptions) -> Result<()> {
        let mut state = self.0.lock().await;
        for prefix in state.await_stopped(client, |prefix| overlaps(range, prefix)).await? {
            // Gateways that have written nothing leave no revisions to stay above.
            if !covers(range, &prefix) || Box::pin(has_log(client, &prefix)).await? {
                state.begin_edit(client, prefix).await?;
            }
        }
        Ok(())
    }

    /// Ends the registrations of the prefixes within a range that has been deleted.
    pub async fn note_deleted(&self, client: &Client, range: &ScanOptions) {
        let mut state = self.0.lock().await;
        for prefix in state.prefixes.take().into_iter().filter(|prefix| covers(range, prefix)) {
            let deleted = GatewayReport { prefix, is_deleted: true, ..Default::default() };
            // A registration that stays only makes later writes count as edits.
            let _ = report(client, deleted).await;
        }
    }

    /// Closes the breaks. Call it when the admitted writes have ended, in whatever way.
    pub async fn end_edits(&self) {
        let edits = std::mem::take(&mut self.0.lock().await.edits);
        for edit in edits.into_values() {
            edit.close().await;
        }
    }
}

impl State {
    async fn read(&mut self, client: &Client) -> Result<Vec<GatewayRegistration>> {
        let gateways = registrations(client).await?;
        self.prefixes.set(prefixes_of(&gateways), Instant::now());
        Ok(gateways)
    }

    /// Returns the written prefixes that have no break yet, once no gateway runs on them.
    async fn await_stopped(
        &mut self,
        client: &Client,
        is_written: impl Fn(&Bytes) -> bool,
    ) -> Result<Vec<Bytes>> {
        let cached = self.prefixes.current(Instant::now(), read_prefixes(client.clone()));
        let is_admitted = |prefix| !is_written(prefix) || self.edits.contains_key(prefix);
        if cached.is_some_and(|prefixes| prefixes.iter().all(is_admitted)) {
            return Ok(Vec::new());
        }
        let deadline = Instant::now() + LAPSE_TIME.min(client.settings().budget);
        loop {
            let mut gateways = self.read(client).await?;
            gateways.retain(|own| is_written(&own.prefix) && !self.edits.contains_key(&own.prefix));
            match gateways.iter().find(|gateway| !gateway.running.is_empty()) {
                None => return Ok(gateways.into_iter().map(|gateway| gateway.prefix).collect()),
                Some(served) if Instant::now() >= deadline => return Err(refusal(served)),
                Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn begin_edit(&mut self, client: &Client, prefix: Bytes) -> Result<()> {
        let mut request = HeldBreak::over(prefix.clone(), format!("edit/{:016x}", random()));
        request.set_cause(Cause::GatewayEdit);
        // The scheduler then refuses if a gateway has started meanwhile.
        request.gateway_prefixes.push(prefix.clone());
        self.edits.insert(prefix, HeldBreak::open(client, request).await?);
        Ok(())
    }
}

async fn read_prefixes(client: Client) -> Result<Vec<Bytes>> {
    Ok(prefixes_of(&registrations(&client).await?))
}

fn prefixes_of(gateways: &[GatewayRegistration]) -> Vec<Bytes> {
    gateways.iter().map(|gateway| gateway.prefix.clone()).collect()
}

fn refusal(served: &GatewayRegistration) -> Error {
    Error::Refused(format!(
        "the keys under \"{}\" are the data of etcd's API, and a gateway runs on them at {}. \
         Change them through the gateway, for example with etcdctl, or stop all its gateways first",
        show(&served.prefix),
        served.running.join(", ")
    ))
}

/// Whether a range has some key with the prefix.
fn overlaps(range: &ScanOptions, prefix: &Bytes) -> bool {
    let first = prefix.max(&range.start);
    first.starts_with(prefix) && (range.end.is_empty() || *first < range.end)
}

/// Whether a range has all keys with the prefix.
fn covers(range: &ScanOptions, prefix: &Bytes) -> bool {
    range.start <= prefix && overlaps(range, prefix) && !range.end.starts_with(prefix)
}

async fn has_log(client: &Client, prefix: &[u8]) -> Result<bool> {
    let (start, end) = log_of(prefix);
    let first = ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::range(start, end) };
    let snapshot = client.snapshot(client.timestamp().await?);
    Ok(snapshot.scan(first).next_page().await?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_none_some_or_all_keys_of_a_prefix() {
        let prefix = Bytes::from("etcd/");
        for (start, end, expected) in [
            ("a", "etcd/", (false, false)),
            ("etcd0", "", (false, false)),
            ("a", "etcd/l", (true, false)),
            ("etcd/k", "", (true, false)),
            ("etcd/", "etcd0", (true, true)),
            ("", "", (true, true)),
        ] {
            let range = ScanOptions::range(start, end);
            assert_eq!((overlaps(&range, &prefix), covers(&range, &prefix)), expected, "{range:?}");
        }
    }
}
