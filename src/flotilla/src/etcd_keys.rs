//! The keys of etcd's API, which `--etcd` reads and writes as a client of a gateway.
//!
//! A gateway within the command would take the log and the leases over from the one that writes,
//! and would need rights for all their data.
//!
//! Tests: `tests/processes/key_spaces.rs`.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, KeyRange, Pair, Result, ScanOptions};
use etcd::api::kv_client::KvClient;
use etcd::api::maintenance_client::MaintenanceClient;
use etcd::api::watch_client::WatchClient;
use etcd::api::watch_request::Kind;
use etcd::api::{
    AlarmRequest, DeleteRequest, KeyValue, Op, PutRequest, RangeRequest, RangeResponse, RequestOp,
    SortOrder, TxnRequest, WatchCreate, WatchRequest, WatchResponse,
};
use etcd::core::AuthError;
use etcd::registrations;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{StreamExt, TryStreamExt};
use proto::flotillapb::GatewayRegistration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use crate::escape::show;

/// As the start of a range it is the first key, and as its end it means that there is none.
const UNBOUNDED: Bytes = Bytes::from_static(b"\0");
/// The most operations that etcd takes in one transaction.
const TXN_OPS_MAX: usize = 128;
/// A watch pings a gateway that has sent nothing for this long.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A watch leaves a gateway that does not answer a ping within this time.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// A descending scan with at most this limit is one request, which transfers only its result.
const SHORT_SCAN_PAIRS_MAX: u64 = 1_024;
const PREFIX_VARIABLE: &str = "FLOTILLA_PREFIX";

pub(crate) type Pages<'a> = BoxStream<'a, Result<Vec<Pair>>>;

/// A connection to a gateway.
pub(crate) struct EtcdKeys {
    channel: Channel,
    /// Only this connection has pings. A watch resumes without loss after a false alarm, but the
    /// outcome of a write would be unknown.
    watch_channel: Channel,
    timeout: Duration,
}

impl EtcdKeys {
    /// Connects to the running gateway that answers first. If none runs, it calls `nodes`, which
    /// makes a node start its gateway.
    pub(crate) async fn connect(client: &Client, nodes: &[String]) -> Result<EtcdKeys> {
        let running = running_gateways(registrations(client).await?, named_prefix().as_deref())?;
        let (addresses, problem) = match running.is_empty() {
            true => (nodes, "--etcd needs a gateway, and none runs: `flotilla etcd` starts one"),
            false => (&running[..], "--etcd needs a gateway, and none of those that run answers"),
        };
        let attempt = async |address| (address, EtcdKeys::connect_to(client, address).await);
        let addresses = addresses.iter().map(String::as_str);
        let mut attempts: FuturesUnordered<_> = addresses.map(attempt).collect();
        let mut reasons = vec![problem.to_owned()];
        while let Some((address, outcome)) = attempts.next().await {
            match outcome {
                Ok(keys) => return Ok(keys),
                Err(status) if status.message() == AuthError::NoUser.to_string() => {
                    let reason = "etcd's API asks for a password: use `etcdctl --user`";
                    return Err(Error::Refused(reason.to_owned()));
                }
                Err(status) => reasons.push(format!("{address}: {}", status.message())),
            }
        }
        Err(Error::Unreachable(reasons.join("\n  ")))
    }

    async fn connect_to(client: &Client, address: &str) -> tonic::Result<EtcdKeys> {
        // A gateway that listens on all interfaces registers with a number after its address.
        let address = security::host_port(address.split(' ').next().unwrap_or_default());
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| Status::from_error(error.into()))?;
        let security = client.scheduler().security();
        let channel = security.connect_lazy(&endpoint);
        let pinging = endpoint.http2_keep_alive_interval(PING_INTERVAL);
        let watch_channel = security.connect_lazy(&pinging.keep_alive_timeout(PING_TIMEOUT));
        let keys = EtcdKeys { channel, watch_channel, timeout: client.settings().budget };
        // Only a gateway that serves answers this call, and it changes nothing.
        let mut maintenance = MaintenanceClient::new(keys.channel.clone());
        let alarms = keys.in_time(maintenance.alarm(AlarmRequest::default())).await?;
        match alarms.into_inner().header.unwrap_or_default().cluster_id == client.cluster_id() {
            true => Ok(keys),
            false => Err(Status::failed_precondition("it belongs to another cluster")),
        }
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    async fn in_time<T>(&self, call: impl Future<Output = tonic::Result<T>>) -> tonic::Result<T> {
        let outcome = tokio::time::timeout(self.timeout, Box::pin(call)).await;
        outcome.map_err(|_| Status::deadline_exceeded("the gateway has not answered in time"))?
    }

    async fn read<T>(&self, call: impl Future<Output = tonic::Result<T>>) -> Result<T> {
        let unavailable = |last| Error::Timeout { budget: self.timeout, last };
        self.in_time(call).await.map_err(|status| refusal_or(&status, unavailable))
    }

    /// A write is sent once, because etcd's API cannot tell a repetition from a new write.
    async fn write<T>(&self, call: impl Future<Output = tonic::Result<T>>) -> Result<()> {
        let outcome = self.in_time(call).await;
        outcome.map(drop).map_err(|status| refusal_or(&status, Error::Undetermined))
    }

    async fn range(&self, request: RangeRequest) -> Result<Vec<Pair>> {
        Ok(pairs(self.read(self.kv().range(request)).await?.into_inner()))
    }

    /// A key with its value, its revisions and its lease.
    pub(crate) async fn describe(&self, key: Bytes) -> Result<Option<KeyValue>> {
        let request = RangeRequest { key, ..Default::default() };
        Ok(self.read(self.kv().range(request)).await?.into_inner().kvs.pop())
    }

    /// The pairs of those keys that exist, in the order of `keys`.
    pub(crate) async fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        let read = |key| self.range(RangeRequest { key, ..Default::default() });
        Ok(futures::future::try_join_all(keys.into_iter().map(read)).await?.concat())
    }

    /// Reads a range at one revision.
    pub(crate) fn scan(&self, options: ScanOptions) -> Pages<'_> {
        // Both would mean "unlimited" to a gateway.
        if options.limit == Some(0) || options.end == UNBOUNDED {
            return stream::empty().boxed();
        }
        let mut request = RangeRequest {
            key: bound(options.start),
            range_end: bound(options.end),
            limit: options.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(0),
            keys_only: options.keys_only,
            ..Default::default()
        };
        if !options.reverse {
            return self.chunks(request).map_ok(pairs).boxed();
        }
        let limit = options.limit.unwrap_or(u64::MAX);
        if limit <= SHORT_SCAN_PAIRS_MAX {
            request.set_sort_order(SortOrder::Descend);
            return stream::once(self.range(request)).boxed();
        }
        let planning = DescendingScan::plan(self, request, limit);
        stream::once(planning).map_ok(DescendingScan::into_pages).try_flatten().boxed()
    }

    /// Streams an ascending range. The last chunk has a header.
    fn chunks(&self, request: RangeRequest) -> BoxStream<'_, Result<RangeResponse>> {
        let opening = async move {
            let chunks = self.read(self.kv().range_stream(request)).await?.into_inner();
            Ok::<_, Error>(stream::try_unfold(chunks, move |mut chunks| async move {
                let chunk = self.read(chunks.message()).await?;
                Ok::<_, Error>(chunk.map(|chunk| (chunk.part.unwrap_or_default(), chunks)))
            }))
        };
        stream::once(opening).try_flatten().boxed()
    }

    pub(crate) async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.write(self.kv().put(PutRequest { key, value, ..Default::default() })).await
    }

    /// Deletes up to [`TXN_OPS_MAX`] keys in each revision.
    pub(crate) async fn delete(&self, keys: &[Bytes]) -> Result<()> {
        let deletion = |key: &Bytes| RequestOp {
            op: Some(Op::Delete(DeleteRequest { key: key.clone(), ..Default::default() })),
        };
        for batch in keys.chunks(TXN_OPS_MAX) {
            let success = batch.iter().map(deletion).collect();
            self.write(self.kv().txn(TxnRequest { success, ..Default::default() })).await?;
        }
        Ok(())
    }

    /// Starts a watch at a revision, or else at the next one.
    pub(crate) async fn watch(
        &self,
        range: KeyRange,
        start_revision: Option<i64>,
    ) -> Result<Streaming<WatchResponse>> {
        let create = WatchCreate {
            key: bound(range.start),
            range_end: bound(range.end),
            start_revision: start_revision.unwrap_or(0),
            progress_notify: true,
            ..Default::default()
        };
        let request = WatchRequest { kind: Some(Kind::Create(create)) };
        let requests = stream::iter([request]).chain(stream::pending());
        let mut stub =
            WatchClient::new(self.watch_channel.clone()).max_decoding_message_size(usize::MAX);
        Ok(self.read(stub.watch(requests)).await?.into_inner())
    }
}

/// A descending scan in pages.
///
/// The API streams only ascending ranges, and a gateway reads the whole range for each descending
/// request, whatever its limit is. So this scan streams the range once to divide it into pages, and
/// then reads those at the same revision, the last one first.
struct DescendingScan<'a> {
    keys: &'a EtcdKeys,
    /// The request for the part of the range that has not been returned yet.
    rest: RangeRequest,
    /// The first key of each page of that part, in ascending order.
    page_starts: Vec<Bytes>,
    pairs_left: usize,
}

impl<'a> DescendingScan<'a> {
    async fn plan(keys: &'a EtcdKeys, range: RangeRequest, limit: u64) -> Result<Self> {
        let mut rest = RangeRequest { limit: 0, ..range };
        let mut page_starts = Vec::new();
        let mut chunks = keys.chunks(rest.clone());
        while let Some(chunk) = chunks.try_next().await? {
            if let Some(first) = chunk.kvs.first() {
                // A clone of the key would keep its whole chunk in memory.
                page_starts.push(Bytes::copy_from_slice(&first.key));
            }
            if let Some(header) = chunk.header {
                rest.revision = header.revision;
            }
        }
        let pairs_left = limit.try_into().unwrap_or(usize::MAX);
        Ok(DescendingScan { keys, rest, page_starts, pairs_left })
    }

    async fn next_page(&mut self) -> Result<Option<Vec<Pair>>> {
        if self.pairs_left == 0 {
            return Ok(None);
        }
        let Some(start) = self.page_starts.pop() else { return Ok(None) };
        let request = RangeRequest { key: start.clone(), ..self.rest.clone() };
        let mut page = self.keys.range(request).await?;
        page.reverse();
        page.truncate(self.pairs_left);
        self.pairs_left -= page.len();
        self.rest.range_end = start;
        Ok(Some(page))
    }

    fn into_pages(self) -> Pages<'a> {
        let pages = stream::try_unfold(self, |mut scan| async move {
            let page = scan.next_page().await?;
            Ok(page.map(|page| (page, scan)))
        });
        pages.boxed()
    }
}

/// The prefix under which the keys are stored; `None` if no gateway has ever used it.
pub(crate) async fn stored_prefix(client: &Client) -> Result<Option<Bytes>> {
    let chosen = choose(registrations(client).await?, named_prefix().as_deref());
    Ok(chosen.map(|registration| registration.prefix))
}

fn named_prefix() -> Option<String> {
    std::env::var(PREFIX_VARIABLE).ok().filter(|prefix| !prefix.is_empty())
}

/// The registration of the `named` prefix; without one, of the default prefix or the only one.
/// The choice does not depend on which gateways run, so an outage leads to no other data.
fn choose(all: Vec<GatewayRegistration>, named: Option<&str>) -> Option<GatewayRegistration> {
    let is_only = named.is_none() && all.len() == 1;
    all.into_iter().find(|one| is_only || one.prefix == named.unwrap_or(etcd::DEFAULT_PREFIX))
}

/// The addresses of the gateways that run on the chosen prefix.
fn running_gateways(all: Vec<GatewayRegistration>, named: Option<&str>) -> Result<Vec<String>> {
    let wanted = named.unwrap_or(etcd::DEFAULT_PREFIX);
    let is_ambiguous = all.len() > 1 || wanted != etcd::DEFAULT_PREFIX;
    let known: Vec<_> = all.iter().map(|one| show(&one.prefix)).collect();
    let chosen = choose(all, named);
    let lacks_prefix = chosen.is_none() && !known.is_empty();
    let running = chosen.unwrap_or_default().running;
    if running.is_empty() && (is_ambiguous || lacks_prefix) {
        return Err(Error::Unreachable(format!(
            "no gateway runs on the prefix {wanted}; {PREFIX_VARIABLE} chooses among [{}]",
            known.join(", ")
        )));
    }
    Ok(running)
}

fn bound(key: Bytes) -> Bytes {
    if key.is_empty() { UNBOUNDED } else { key }
}

fn pairs(response: RangeResponse) -> Vec<Pair> {
    response.kvs.into_iter().map(|found| (found.key, found.value)).collect()
}

/// The error for a status. `otherwise` makes it unless the gateway has refused the request.
pub(crate) fn refusal_or(status: &Status, otherwise: impl FnOnce(String) -> Error) -> Error {
    let reason = status.message().to_owned();
    match status.code() {
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::Unknown
        | Code::Internal => otherwise(reason),
        _ => Error::Refused(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_is_the_named_one_or_the_default_or_the_only_one() {
        let registration = |prefix: &&'static str| GatewayRegistration {
            prefix: (*prefix).into(),
            running: vec![(*prefix).to_owned()],
            ..Default::default()
        };
        for (prefixes, named, expected) in [
            (&[][..], None, Some("")),
            (&["a/"], None, Some("a/")),
            (&["a/", "etcd/"], None, Some("etcd/")),
            (&["a/", "etcd/"], Some("a/"), Some("a/")),
            (&["a/", "b/"], None, None),
            (&["a/"], Some("etcd/"), None),
        ] {
            let found = running_gateways(prefixes.iter().map(registration).collect(), named);
            assert_eq!(found.ok().map(|all| all.concat()).as_deref(), expected, "{prefixes:?}");
        }
    }
}
