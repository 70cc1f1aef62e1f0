//! What an administrator does to the data under a prefix. An import runs a gateway of its own,
//! which serves nobody. So it passes the log, and running gateways refuse until it has finished.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use security::Security;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::api::kv_client::KvClient;
use crate::api::lease_client::LeaseClient;
use crate::api::{Empty, Header, KeyValue, RangeRequest, RangeResponse, TimeToLiveRequest};
use crate::cluster;
use crate::core::{Gateway, IMPORT_BREAK, Import, ImportedLease, Limits, Request, upkeep};
use crate::registration::HeldBreak;

const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit of a page is chosen so that it has about this size. etcd counts the rest of the range
/// for each page, so pages are large.
const PAGE_BYTES: usize = 16 << 20;
const PAGE_KEYS_MAX: usize = 50_000;
/// One request to the gateway has about this size, or this many keys or leases.
const WRITE_BYTES: usize = 2 << 20;
const WRITE_ITEMS: usize = 4096;
/// Leases that are read at one time.
const LEASE_READS: usize = 32;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("etcd at {address}: {reason}")]
    Source { address: String, reason: String },
    #[error(transparent)]
    Gateway(#[from] crate::core::Error),
}

/// Runs `work` beside the gateway's own.
async fn with_gateway<T>(
    client: &Client,
    prefix: &str,
    work: impl AsyncFnOnce(&Gateway) -> Result<T, Error>,
) -> Result<T, Error> {
    let (gateway, serving) = cluster::open(client, None, prefix, Limits::default()).await?;
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let upkeep: BoxFuture<'_, ()> = Box::pin(upkeep(gateway.clone(), Duration::ZERO, log));
    tokio::select! {
        outcome = Box::pin(work(&gateway)) => outcome,
        _ = futures::future::join(serving, upkeep) => Err(crate::core::Error::Stopped.into()),
    }
}

/// Repairs the data, skips `by` revisions and compacts all earlier ones. Returns the new revision.
/// By default it is above all that gateways can have handed out, also before a restore.
pub async fn raise_revision(client: &Client, prefix: &str, by: Option<i64>) -> Result<i64, Error> {
    let store = cluster::store(client, prefix);
    let raising = crate::core::raise_revision(store, Limits::default(), cluster::random(), by);
    Ok(Box::pin(raising).await?)
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ImportReport {
    pub keys: u64,
    pub leases: u64,
    /// The revision of etcd at which the keys were read.
    pub copied_revision: i64,
    /// The revision of etcd at the end of the import.
    pub last_revision: i64,
    /// The revision of the gateways after the import.
    pub revision: i64,
}

/// A running etcd.
pub struct Source {
    address: String,
    channel: Channel,
}

impl Source {
    /// `address` is host:port, perhaps with a scheme. `security` decides whether TLS is used.
    pub async fn connect(address: &str, security: &Security) -> Result<Source, Error> {
        let failed = |error: &dyn std::error::Error| {
            let causes = std::iter::successors(Some(error), |error| error.source());
            let reason = causes.last().map(ToString::to_string).unwrap_or_default();
            Error::Source { address: address.to_owned(), reason }
        };
        let endpoint = Endpoint::from_shared(format!("http://{}", security::host_port(address)));
        let endpoint = endpoint.map_err(|error| failed(&error))?;
        let endpoint = endpoint.connect_timeout(Duration::from_secs(10)).timeout(CALL_TIMEOUT);
        let channel = security.connect(&endpoint).await.map_err(|error| failed(&error))?;
        Ok(Source { address: address.to_owned(), channel })
    }

    fn failed(&self, status: &tonic::Status) -> Error {
        let reason = match status.message() {
            text if text == crate::core::Error::Compacted.to_string() => {
                "it was compacted during the import: stop what compacts it, and import again"
            }
            "etcdserver: user name is empty" => {
                "it requires authentication: disable that, or use a certificate of the user root"
            }
            text if text == "transport error" || text.starts_with("h2 protocol error") => {
                &format!("{text}; is this its address for clients, and does it need TLS?")
            }
            text => text,
        };
        Error::Source { address: self.address.clone(), reason: reason.to_owned() }
    }

    /// Asks for fewer keys while the response is too large, as when large values follow small ones.
    async fn range(&self, mut request: RangeRequest) -> Result<RangeResponse, Error> {
        let mut kv = KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        loop {
            match kv.range(request.clone()).await {
                Err(status) if status.code() == Code::ResourceExhausted && request.limit > 1 => {
                    request.limit = (request.limit / 8).max(1);
                }
                found => return Ok(found.map_err(|status| self.failed(&status))?.into_inner()),
            }
        }
    }

    async fn lease_ids(&self) -> Result<Vec<i64>, Error> {
        let mut client =
            LeaseClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let listed = client.lease_leases(Empty {}).await.map_err(|status| self.failed(&status))?;
        Ok(listed.into_inner().leases.iter().map(|lease| lease.id).collect())
    }

    async fn header(&self) -> Result<Header, Error> {
        let key = Bytes::from_static(b"\0");
        let response = self.range(RangeRequest { key, count_only: true, ..Default::default() });
        Ok(response.await?.header.unwrap_or_default())
    }

    /// The leases that exist now, and those of `used`. One that has ended meanwhile has no time
    /// left, so its keys are deleted soon after the import.
    async fn leases(&self, mut used: BTreeSet<i64>) -> Result<Vec<ImportedLease>, Error> {
        let client = LeaseClient::new(self.channel.clone());
        used.extend(self.lease_ids().await?);
        let read = async |id| {
            let found =
                client.clone().lease_time_to_live(TimeToLiveRequest { id, keys: false }).await;
            let found = found.map_err(|status| self.failed(&status))?.into_inner();
            // etcd rounds the remaining time down.
            let (granted_seconds, left_seconds) = (found.granted_ttl, found.ttl.saturating_add(1));
            Ok(ImportedLease { id, granted_seconds, left_seconds })
        };
        stream::iter(used).map(read).buffered(LEASE_READS).try_collect().await
    }
}

/// Copies the keys of one revision, and the leases. `progress` is told the copied and all keys.
pub async fn import(
    client: &Client,
    prefix: &str,
    source: &Source,
    progress: impl FnMut(u64, u64),
) -> Result<ImportReport, Error> {
    // A wrong source must fail before the prefix is marked. A scheduler answers reads of keys,
    // but not of leases.
    let Header { cluster_id, revision, .. } = source.header().await?;
    source.lease_ids().await?;
    if (cluster_id, revision) == (client.cluster_id(), 1) {
        let reason = "it is an empty gateway of this cluster".to_owned();
        return Err(Error::Source { address: source.address.clone(), reason });
    }
    let importing = async |gateway: &Gateway| {
        gateway.await_repair().await;
        let run = cluster::random().max(1);
        // This step refuses a prefix that is in use, so a mistake causes no break.
        gateway.write(Request::Import(Import::Begin { run })).await?;
        let request = HeldBreak::over(prefix.to_owned().into(), IMPORT_BREAK.to_owned());
        let held = HeldBreak::open(client, request).await.map_err(crate::core::Error::Cluster)?;
        let report = copy(gateway, source, run, progress).await;
        held.close().await;
        report
    };
    with_gateway(client, prefix, importing).await
}

/// Takes the steps of an import after the first.
async fn copy(
    gateway: &Gateway,
    source: &Source,
    run: u64,
    mut progress: impl FnMut(u64, u64),
) -> Result<ImportReport, Error> {
    let write = |step| gateway.write(Request::Import(step));
    let mut report =
        ImportReport { copied_revision: source.header().await?.revision, ..Default::default() };
    let mut key = Bytes::from_static(b"\0");
    let mut limit = 16;
    let mut used = BTreeSet::new();
    loop {
        let range_end = Bytes::from_static(b"\0");
        let revision = report.copied_revision;
        let request = RangeRequest { key, range_end, limit, revision, ..Default::default() };
        let page = source.range(request).await?;
        used.extend(page.kvs.iter().map(|kv| kv.lease).filter(|lease| *lease != 0));
        for kvs in pieces(&page.kvs) {
            write(Import::Keys { run, kvs: kvs.to_vec() }).await?;
        }
        let copied = page.kvs.len();
        let all = report.keys + page.count.unsigned_abs();
        report.keys += copied as u64;
        progress(report.keys, all);
        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        key = [&last.key, &b"\0"[..]].concat().into();
        let fitting = PAGE_BYTES * copied / page.encoded_len();
        limit = fitting.clamp(1, PAGE_KEYS_MAX.min(4 * copied)) as i64;
    }
    for leases in source.leases(used).await?.chunks(WRITE_ITEMS) {
        write(Import::Leases { run, leases: leases.to_vec() }).await?;
        report.leases += leases.len() as u64;
    }
    report.last_revision = source.header().await?.revision;
    let revision = report.last_revision.saturating_add(1);
    report.revision = write(Import::Finish { run, revision }).await?.revision;
    Ok(report)
}

fn pieces(mut kvs: &[KeyValue]) -> impl Iterator<Item = &[KeyValue]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |kv: &&KeyValue| {
            bytes += kv.encoded_len();
            bytes - kv.encoded_len() < WRITE_BYTES
        };
        let count = kvs.iter().take(WRITE_ITEMS).take_while(fits).count();
        kvs.split_off(..count).filter(|piece| !piece.is_empty())
    })
}
