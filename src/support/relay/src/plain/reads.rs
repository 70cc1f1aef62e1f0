//! The plain calls that read. One that spans regions is no snapshot.

use client::scheduler::SchedulerError;
use client::{Pair, ScanOptions};
use proto::kvrpcpb::{
    KeyRange, KvPair, RawBatchGetRequest, RawBatchGetResponse, RawBatchScanRequest,
    RawBatchScanResponse, RawGetKeyTtlRequest, RawGetKeyTtlResponse, RawGetRequest, RawGetResponse,
    RawScanRequest, RawScanResponse,
};
use tonic::Status;

use super::{Execution, Stop};

/// A batch reads this many keys before it counts their values.
const KEYS_PER_STEP: usize = 16;
/// What is reserved before a page is asked for. This bounds the pages that a caller has under way.
const PAGE_BYTES: usize = 2 << 20;

/// The pairs of a response, while they are collected.
struct Pairs {
    all: Vec<KvPair>,
    bytes: usize,
}

impl Pairs {
    fn new(execution: &Execution<'_>) -> Result<Pairs, Stop> {
        execution.cover(PAGE_BYTES)?;
        Ok(Pairs { all: Vec::new(), bytes: 0 })
    }

    fn add(&mut self, page: Vec<Pair>, execution: &Execution<'_>) -> Result<(), Stop> {
        for (key, value) in page {
            self.bytes += size_of::<KvPair>() + key.len() + value.len();
            self.all.push(KvPair { key, value, ..KvPair::default() });
        }
        execution.cover(self.bytes)
    }
}

pub(super) async fn get(
    execution: &Execution<'_>,
    RawGetRequest { context, key, cf }: RawGetRequest,
) -> Result<RawGetResponse, Stop> {
    let found = execution.client(context, &cf).await?.get(key).await?;
    let not_found = found.is_none();
    let value = found.unwrap_or_default();
    execution.cover(value.len())?;
    Ok(RawGetResponse { value, not_found, ..Default::default() })
}

pub(super) async fn get_ttl(
    execution: &Execution<'_>,
    RawGetKeyTtlRequest { context, key, cf }: RawGetKeyTtlRequest,
) -> Result<RawGetKeyTtlResponse, Stop> {
    let ttl = execution.client(context, &cf).await?.ttl(key).await?;
    Ok(RawGetKeyTtlResponse {
        ttl: ttl.unwrap_or(0),
        not_found: ttl.is_none(),
        ..Default::default()
    })
}

pub(super) async fn batch_get(
    execution: &Execution<'_>,
    RawBatchGetRequest { context, keys, cf }: RawBatchGetRequest,
) -> Result<RawBatchGetResponse, Stop> {
    let client = execution.client(context, &cf).await?;
    let mut pairs = Pairs::new(execution)?;
    for step in keys.chunks(KEYS_PER_STEP) {
        pairs.add(client.batch_get(step.to_vec()).await?, execution)?;
    }
    Ok(RawBatchGetResponse { pairs: pairs.all, region_error: None })
}

pub(super) async fn scan(
    execution: &Execution<'_>,
    request: RawScanRequest,
) -> Result<RawScanResponse, Stop> {
    if request.with_expiry || request.changes.is_some() {
        return Err(Stop::invalid("with_expiry and changes need a request that names its region"));
    }
    let RawScanRequest { context, start_key, end_key, limit, key_only, cf, reverse, .. } = request;
    let ranges = vec![KeyRange { start_key, end_key }];
    let batch = RawBatchScanRequest { context, ranges, each_limit: limit, key_only, cf, reverse };
    Ok(RawScanResponse { kvs: batch_scan(execution, batch).await?.kvs, ..Default::default() })
}

/// The client goes on at the end of the region as it knows it. So a scan that ended earlier would
/// lose rows, and one that ended later would repeat them.
pub(super) async fn scan_known_region(
    execution: &Execution<'_>,
    mut request: RawScanRequest,
) -> Result<RawScanResponse, Stop> {
    let context = request.context.clone().unwrap_or_default();
    let id = context.region_id;
    let version = context.region_epoch.unwrap_or_default().version;
    let client = execution.client(Some(context), &request.cf).await?;
    let known = client.scheduler().region_at_version(id.into(), version).await;
    let Some(region) = known.map_err(SchedulerError::into_unreachable)? else {
        return Err(Stop::Refused(Status::failed_precondition(format!(
            "this client knows region {id} at version {version}, whose range the scheduler does \
             not know any more: connect again"
        ))));
    };
    let (lower, upper) = match request.reverse {
        true => (&mut request.end_key, &mut request.start_key),
        false => (&mut request.start_key, &mut request.end_key),
    };
    if *lower < region.start_key {
        *lower = region.start_key;
    }
    if !region.end_key.is_empty() && (upper.is_empty() || *upper > region.end_key) {
        *upper = region.end_key;
    }
    // Only a plain call takes a limit of 0 for no limit.
    if request.limit == 0 || (!upper.is_empty() && *lower >= *upper) {
        return Ok(RawScanResponse::default());
    }
    scan(execution, request).await
}

pub(super) async fn batch_scan(
    execution: &Execution<'_>,
    request: RawBatchScanRequest,
) -> Result<RawBatchScanResponse, Stop> {
    let RawBatchScanRequest { context, ranges, each_limit, key_only, cf, reverse } = request;
    let client = execution.client(context, &cf).await?;
    // A caller that leaves the limit out wants all pairs, and not none.
    let limit = (each_limit > 0).then_some(each_limit.into());
    let mut pairs = Pairs::new(execution)?;
    for KeyRange { start_key, end_key } in ranges {
        let range = match reverse {
            true => ScanOptions::range(end_key, start_key),
            false => ScanOptions::range(start_key, end_key),
        };
        let mut scanner = client.scan(ScanOptions { limit, reverse, keys_only: key_only, ..range });
        while let Some(page) = scanner.next_page().await? {
            pairs.add(page, execution)?;
        }
    }
    Ok(RawBatchScanResponse { kvs: pairs.all, region_error: None })
}
