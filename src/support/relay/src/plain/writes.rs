//! The plain calls that write. One that spans regions is not atomic.

use client::RawWrite;
use proto::kvrpcpb::{
    KvPair, RawBatchDeleteRequest, RawBatchDeleteResponse, RawBatchPutRequest, RawBatchPutResponse,
    RawCasRequest, RawCasResponse, RawDeleteRangeRequest, RawDeleteRangeResponse, RawDeleteRequest,
    RawDeleteResponse, RawPutRequest, RawPutResponse,
};

use super::{Execution, Stop};

pub(super) async fn put(
    execution: &Execution<'_>,
    RawPutRequest { context, key, value, cf, ttl, for_cas: _ }: RawPutRequest,
) -> Result<RawPutResponse, Stop> {
    execution.client(context, &cf).await?.put_with_ttl(key, value, ttl).await?;
    Ok(RawPutResponse::default())
}

pub(super) async fn batch_put(
    execution: &Execution<'_>,
    request: RawBatchPutRequest,
) -> Result<RawBatchPutResponse, Stop> {
    #[expect(deprecated, reason = "callers may still set the field `ttl`")]
    let RawBatchPutRequest { context, pairs, cf, ttl, ttls, for_cas: _ } = request;
    if ttls.len() > 1 && ttls.len() != pairs.len() {
        return Err(Stop::invalid("ttls must have no entry, one, or one for each pair"));
    }
    let mut puts = Vec::with_capacity(pairs.len());
    for (at, KvPair { key, value, .. }) in pairs.into_iter().enumerate() {
        let ttl_seconds = *ttls.get(at).or(ttls.first()).unwrap_or(&ttl);
        puts.push(RawWrite::PutFor { key, value, ttl_seconds });
    }
    execution.client(context, &cf).await?.write(puts).await?;
    Ok(RawBatchPutResponse::default())
}

pub(super) async fn delete(
    execution: &Execution<'_>,
    RawDeleteRequest { context, key, cf, for_cas: _ }: RawDeleteRequest,
) -> Result<RawDeleteResponse, Stop> {
    execution.client(context, &cf).await?.delete(key).await?;
    Ok(RawDeleteResponse::default())
}

pub(super) async fn batch_delete(
    execution: &Execution<'_>,
    RawBatchDeleteRequest { context, keys, cf, for_cas: _ }: RawBatchDeleteRequest,
) -> Result<RawBatchDeleteResponse, Stop> {
    execution.client(context, &cf).await?.batch_delete(keys).await?;
    Ok(RawBatchDeleteResponse::default())
}

pub(super) async fn delete_range(
    execution: &Execution<'_>,
    RawDeleteRangeRequest { context, start_key, end_key, cf }: RawDeleteRangeRequest,
) -> Result<RawDeleteRangeResponse, Stop> {
    // Tools send an empty request when they are given no data, which must not delete everything.
    if start_key.is_empty() && end_key.is_empty() {
        return Err(Stop::invalid("the range has no bound; all keys begin at the single byte 0"));
    }
    if !end_key.is_empty() && start_key > end_key {
        return Err(Stop::invalid("end_key: the range ends before it starts"));
    }
    execution.client(context, &cf).await?.delete_range(start_key, end_key).await?;
    Ok(RawDeleteRangeResponse::default())
}

pub(super) async fn compare_and_swap(
    execution: &Execution<'_>,
    request: RawCasRequest,
) -> Result<RawCasResponse, Stop> {
    let RawCasRequest { context, key, value, previous_not_exist, previous_value, cf, ttl, delete } =
        request;
    let expected = (!previous_not_exist).then_some(previous_value);
    let client = execution.client(context, &cf).await?;
    let (succeed, previous) = if !delete {
        client.compare_and_swap(key, expected, value, ttl).await?
    } else if let Some(expected) = expected {
        client.compare_and_delete(key, expected).await?
    } else {
        // Deleting a key only if it is absent changes nothing, so a read gives the result.
        let previous = client.get(key).await?;
        (previous.is_none(), previous)
    };
    Ok(RawCasResponse {
        succeed,
        previous_not_exist: previous.is_none(),
        previous_value: previous.unwrap_or_default(),
        ..Default::default()
    })
}
