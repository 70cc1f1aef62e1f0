//! `Read`: one page of keys and ranges at a snapshot.

use client::txn::request::KEYS_MAX;
use client::{Client, Error, Keys, PageOptions, RowPage};
use futures::channel::oneshot;
use proto::keyspb::{ReadRequest, ReadResponse, Row};
use tonic::Status;

use crate::call::{Call, Server};
use crate::ranges::{keys_of, range_message};

/// The rows of a page whose request has no limit.
const ROWS_DEFAULT: usize = 1_000;
/// What is reserved before a page is read. This bounds the pages that a caller has under way.
const PAGE_BYTES: usize = 2 << 20;
/// A read of at most this many single keys reserves memory only for what it has found.
const FEW_KEYS: usize = 16;
/// If their values are larger, they are read again like a page. So few large values are on their
/// way at a time: small ones pass them, and none is fetched for a caller that has left.
const UNRESERVED_BYTES_MAX: u32 = 256 << 10;

/// Serves one `Read`.
pub async fn read(server: &impl Server, request: ReadRequest) -> Result<ReadResponse, Status> {
    let ReadRequest { ranges, at, limit, reverse, keys_only } = request;
    let limit = if limit == 0 { ROWS_DEFAULT } else { limit as usize };
    for (field, count) in [("limit", limit), ("ranges", ranges.len())] {
        if count > KEYS_MAX {
            let reason = format!("{field}: {count}, but the maximum is {KEYS_MAX}");
            return Err(Status::invalid_argument(reason));
        }
    }
    let keys: Vec<Keys> = ranges.into_iter().map(keys_of).collect::<Result<_, _>>()?;
    let call = Call::begin(server).await?;
    let at = call.snapshot("at", &at).await?;

    let is_small = keys.len() <= FEW_KEYS && keys.iter().all(|it| matches!(it, Keys::One(_)));
    let mut bytes = if is_small { 0 } else { PAGE_BYTES };
    let page = loop {
        if !server.try_cover_result(bytes) {
            server.reserve_result(bytes).await;
        }
        let value_bytes_max = (bytes == 0).then_some(UNRESERVED_BYTES_MAX);
        let options = PageOptions { limit, reverse, keys_only, value_bytes_max };
        let client = call.client_in_time();
        let keys = keys.clone();
        let page = match is_small && bytes > 0 {
            true => Box::pin(read_large_values(server, client, at, keys, options)).await,
            false => client.read_page(at, keys, options).await,
        };
        let page = match page {
            Err(Error::TooLarge { .. }) if bytes == 0 => {
                bytes = PAGE_BYTES;
                continue;
            }
            page => page.map_err(|error| call.failure(&error))?,
        };
        bytes = page.size_bytes();
        // Without memory the page is dropped, so that the call holds none while it waits.
        if server.try_cover_result(bytes) {
            break page;
        }
    };

    let row = |row: client::database::Row| Row {
        key: row.key,
        value: (!keys_only).then_some(row.value),
        version: row.version,
    };
    Ok(ReadResponse {
        rows: page.rows.into_iter().map(row).collect(),
        rest: page.rest.into_iter().map(range_message).collect(),
        at: call.cursor(at),
    })
}

/// Reads in a task that holds the memory of the result until the stores have answered. Otherwise
/// each caller that leaves would let the next one ask, while its own values are still on the way.
async fn read_large_values(
    server: &impl Server,
    client: Client,
    at: u64,
    keys: Vec<Keys>,
    options: PageOptions,
) -> client::Result<RowPage> {
    let memory = server.hold_result_memory();
    let (sender, page) = oneshot::channel();
    let reader = client.clone();
    client.transport().spawn(Box::pin(async move {
        // The caller may have left.
        _ = sender.send(reader.read_page(at, keys, options).await);
        drop(memory);
    }));
    page.await.unwrap_or_else(|_| Err(Error::Unreachable("the server is stopping".to_owned())))
}
