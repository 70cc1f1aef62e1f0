//! Keeps commands from writing the data of a running gateway.
//!
//! A command passes its transactional keys to a [`RowProtection`] before it writes them. If they
//! are rows of a registered prefix without a running gateway, the write is an *edit*, and a break
//! in history covers it. So gateways wait for its end, and repair what it has left, even if it is
//! interrupted. Data that are restored after a deletion are older than that break, so their
//! revision is raised.
//!
//! The stores let only admins write rows. Tests: `tests/processes/row_protection.rs`.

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
use proto::gateway_rows::{is_row, names_prefix, overlaps_rows};
use proto::keys::prefix_end;
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::prefixes::PrefixCache;
use crate::cluster::random;
use crate::core::log_of;
use crate::registration::{HeldBreak, registrations, report};

/// The scheduler drops a gateway that was killed within this time.
const LAPSE_TIME: Duration = Duration::from_millis(7_500);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The protection of one command or shell. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct RowProtection(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    prefixes: PrefixCache,
    /// The open breaks, by prefix.
    edits: BTreeMap<Bytes, HeldBreak>,
}

/// A deletion of a range that the protection has admitted.
#[derive(Debug, Default)]
pub struct Deletion {
    /// The prefixes whose rows stay.
    spared: Vec<Bytes>,
    /// The prefix that loses all its keys.
    emptied: Option<Bytes>,
}

impl Deletion {
    /// Whether a key of the range must stay. Stores of the previous release list such keys.
    pub fn spares(&self, key: &[u8]) -> bool {
        self.spared.iter().any(|prefix| is_row(prefix, key))
    }
}

impl RowProtection {
    /// Fails if a gateway runs on one of the keys.
    pub async fn admit_keys(&self, client: &Client, keys: &[Bytes]) -> Result<()> {
        let mut state = self.0.lock().await;
        let is_written = |prefix: &Bytes| keys.iter().any(|key| is_row(prefix, key));
        for prefix in state.await_stopped(client, is_written).await? {
            state.begin_edit(client, prefix).await?;
        }
        Ok(())
    }

    /// Fails if a gateway runs on rows that the deletion of a range would remove. Only an admin
    /// deletes rows, and only with a range that lies within their prefix.
    pub async fn admit_deletion(&self, client: &Client, range: &ScanOptions) -> Result<Deletion> {
        let ScanOptions { start, end, .. } = range;
        let mut state = self.0.lock().await;
        let mut deletion = Deletion::default();
        let mut edited = Vec::new();
        for prefix in prefixes_of(&state.read(client).await?) {
            let names_rows =
                names_prefix(&prefix, start, end) && overlaps_rows(&prefix, start, end);
            if !names_rows || !Box::pin(may_read_rows(client, &prefix)).await? {
                deletion.spared.push(prefix);
                continue;
            }
            if *start == prefix && *end == prefix_end(&prefix) {
                deletion.emptied = Some(prefix.clone());
            }
            edited.push(prefix);
        }
        for prefix in state.await_stopped(client, |prefix| edited.contains(prefix)).await? {
            // Gateways that have written nothing leave no revisions to stay above.
            if deletion.emptied.as_ref() != Some(&prefix)
                || Box::pin(has_log(client, &prefix)).await?
            {
                state.begin_edit(client, prefix).await?;
            }
        }
        Ok(deletion)
    }

    /// Ends the registration of the prefix that a completed deletion has emptied. The default
    /// prefix only loses its gateways and members.
    pub async fn note_deleted(&self, client: &Client, deletion: Deletion) {
        let Some(prefix) = deletion.emptied else { return };
        self.0.lock().await.prefixes.clear();
        let deleted = GatewayReport { prefix, is_deleted: true, ..Default::default() };
        // A registration that stays only makes later writes count as edits.
        let _ = report(client, deleted).await;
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

/// Whether the stores let this client read the rows of a prefix.
pub async fn may_read_rows(client: &Client, prefix: &[u8]) -> Result<bool> {
    match client.newest_versions().get(log_of(prefix).0).await {
        Ok(_) => Ok(true),
        Err(Error::Refused(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn has_log(client: &Client, prefix: &[u8]) -> Result<bool> {
    let (start, end) = log_of(prefix);
    let first = ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::range(start, end) };
    let snapshot = client.snapshot(client.timestamp().await?);
    Ok(snapshot.scan(first).next_page().await?.is_some())
}
