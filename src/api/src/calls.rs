//! `Read` and `Commit`, and the ranges and snapshots that all requests name.

use std::iter::repeat;
use std::sync::Arc;

use admission::{Caller, Deadline, ResultMemory};
use bytes::Bytes;
use client::txn::request::{KEYS_MAX, Request, Write};
use client::{Client, KeyRange, Keys, PageOptions, RawCf};
use prost::Message;
use proto::cursor::Cursor;
use proto::gateway_rows::{is_row, overlaps_rows, without_rows};
use proto::keys::prefix_end;
use proto::keyspb::mutation::Kind;
use proto::keyspb::{
    CommitRequest, CommitResponse, Mutation, Range, ReadRequest, ReadResponse, Row,
};
use proto::limits::KEY_BYTES_MAX;
use relay::Cluster;
use ring::digest::{SHA256, digest};
use tonic::Status;

use super::{failure, patience};
use crate::gateway_prefixes::GatewayPrefixes;

/// The rows of a page whose request has no limit.
const ROWS_DEFAULT: usize = 1_000;
/// What is reserved before a page is read. This bounds the pages that a caller has under way.
const PAGE_BYTES: usize = 2 << 20;
/// A read of at most this many single keys reserves memory only for what it has found.
const FEW_KEYS: usize = 16;

/// One call of a caller.
pub(super) struct Call {
    pub(super) cluster: Arc<Cluster>,
    pub(super) prefixes: Arc<GatewayPrefixes>,
    pub(super) caller: Caller,
    pub(super) memory: ResultMemory,
    pub(super) deadline: Option<Deadline>,
}

impl Call {
    /// The caller's client, once its schedulers have a cluster.
    pub(super) async fn client(&self) -> Result<Client, Status> {
        let client = self.cluster.client_for(&self.caller, RawCf::Default).await;
        let client = client.map_err(|error| self.failure(&error))?;
        // No timestamp is below 0, so this only checks the cluster, and mostly needs no call.
        match client.timestamp_or_now("at", Some(0)).await {
            Ok(_) => Ok(client),
            // The new scheduler of a recovery has no regions at first, and another cluster's id.
            Err(client::Error::Refused(reason)) => {
                self.check_cluster_id();
                Err(Status::unavailable(reason))
            }
            Err(error) => Err(self.failure(&error)),
        }
    }

    fn failure(&self, error: &client::Error) -> Status {
        if error.is_retryable() {
            self.check_cluster_id();
        }
        failure::status(error)
    }

    /// The id of the cluster may have changed with a recovery.
    fn check_cluster_id(&self) {
        let cluster = Arc::clone(&self.cluster);
        tokio::spawn(async move { cluster.drop_outdated_clients().await });
    }

    /// The timestamp of a snapshot that the caller has named in `field`, or a new one.
    pub(super) async fn snapshot(
        &self,
        client: &Client,
        field: &'static str,
        at: &str,
    ) -> Result<u64, Status> {
        let at = client.timestamp_or_now(field, timestamp_of(client, at)?).await;
        at.map_err(|error| self.failure(&error))
    }

    pub(super) async fn read(&self, request: ReadRequest) -> Result<ReadResponse, Status> {
        let ReadRequest { ranges, at, limit, reverse, keys_only } = request;
        let limit = if limit == 0 { ROWS_DEFAULT } else { limit as usize };
        for (field, count) in [("limit", limit), ("ranges", ranges.len())] {
            if count > KEYS_MAX {
                let reason = format!("{field}: {count}, but the maximum is {KEYS_MAX}");
                return Err(Status::invalid_argument(reason));
            }
        }
        let keys: Vec<Keys> = ranges.into_iter().map(keys_of).collect::<Result<_, _>>()?;
        let is_small = keys.len() <= FEW_KEYS && keys.iter().all(|it| matches!(it, Keys::One(_)));
        let client = self.client().await?;
        let at = self.snapshot(&client, "at", &at).await?;
        let mut bytes = if is_small { 0 } else { PAGE_BYTES };
        let page = loop {
            if !self.memory.try_cover(bytes) {
                self.memory.restart_with(self.caller.reserve_result(bytes)).await;
            }
            let options = PageOptions { limit, reverse, keys_only };
            let read = async |client: Client| client.read_page(at, keys.clone(), options).await;
            let page = patience::before(self.deadline, &client, read).await;
            let page = page.map_err(|error| self.failure(&error))?;
            bytes = page.size_bytes();
            // Without memory the page is dropped, so that the call holds none while it waits.
            if self.memory.try_cover(bytes) {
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
            at: cursor(&client, at),
        })
    }

    pub(super) async fn commit(&self, request: CommitRequest) -> Result<CommitResponse, Status> {
        // Different requests with one id are different commits.
        let identity = (!request.id.is_empty()).then(|| {
            let hash = digest(&SHA256, &request.encode_to_vec());
            *hash.as_ref().first_chunk().expect("the hash has 32 bytes")
        });
        let CommitRequest { at, reads, conditions, mutations, id: _ } = request;
        let client = self.client().await?;
        let mut request = Request {
            at: timestamp_of(&client, &at)?,
            reads: reads.into_iter().map(key_range).collect::<Result<_, _>>()?,
            conditions: conditions.into_iter().map(|one| (one.key, one.version)).collect(),
            writes: mutations.into_iter().map(write_of).collect::<Result<_, _>>()?,
            identity,
        };
        let prefixes = self.prefixes.get().await;
        spare_gateway_rows(&mut request.writes, &prefixes.map_err(|error| self.failure(&error))?)?;
        let commit = async |client: Client| client.commit(request).await;
        let version = patience::before(self.deadline, &client, commit).await;
        let version = version.map_err(|error| self.failure(&error))?;
        Ok(CommitResponse { version, at: cursor(&client, version) })
    }
}

/// Refuses writes of the gateways' rows, and takes those out of deleted ranges. Stores of the
/// previous release would let a program that deletes "all keys" destroy them.
fn spare_gateway_rows(writes: &mut Vec<Write>, prefixes: &[Bytes]) -> Result<(), Status> {
    let mut has_rows_in_range = false;
    for (write, prefix) in writes.iter().flat_map(|write| repeat(write).zip(prefixes)) {
        let key = match write {
            Write::Put(key, _) | Write::Delete(key) | Write::Add(key, _) => key,
            Write::DeleteRange(KeyRange { start, end }) => {
                has_rows_in_range |= overlaps_rows(prefix, start, end);
                start
            }
        };
        if is_row(prefix, key) {
            return Err(Status::invalid_argument(format!(
                "such keys under \"{}\" are the data of etcd's API: use them only through that API",
                prefix.escape_ascii()
            )));
        }
    }
    if has_rows_in_range {
        let deletion = |(start, end)| Write::DeleteRange(KeyRange { start, end });
        for write in std::mem::take(writes) {
            match write {
                Write::DeleteRange(range) if !range.is_empty() => {
                    let parts = without_rows((range.start, range.end), prefixes);
                    writes.extend(parts.into_iter().map(deletion));
                }
                other => writes.push(other),
            }
        }
    }
    Ok(())
}

pub(super) fn cursor(client: &Client, timestamp: u64) -> String {
    Cursor { timestamp, cluster_id: client.cluster_id() }.to_string()
}

fn timestamp_of(client: &Client, at: &str) -> Result<Option<u64>, Status> {
    match Cursor::parse(at) {
        _ if at.is_empty() => Ok(None),
        Some(cursor) if cursor.cluster_id == client.cluster_id() => Ok(Some(cursor.timestamp)),
        Some(cursor) => Err(Status::out_of_range(format!(
            "the snapshot {cursor} is of another cluster than {}: read anew",
            client.cluster_id()
        ))),
        None => Err(Status::invalid_argument(
            "a snapshot has the form TIMESTAMP@CLUSTER: take the `at` of a response",
        )),
    }
}

fn keys_of(range: Range) -> Result<Keys, Status> {
    match range {
        Range { key: Some(key), prefix: None, start: None, end: None } if key.is_empty() => {
            Err(Status::invalid_argument("invalid key: it must not be empty"))
        }
        Range { key: Some(key), prefix: None, start: None, end: None } => Ok(Keys::One(key)),
        Range { key: None, prefix: Some(prefix), start: None, end: None } => {
            Ok(Keys::Range(KeyRange::prefix(prefix)))
        }
        Range { key: None, prefix: None, start, end } if start.is_some() || end.is_some() => {
            Ok(Keys::Range(
                match (first_key_from(start.unwrap_or_default()), end.and_then(first_key_from)) {
                    (Some(start), Some(end)) => (start..end).into(),
                    (Some(start), None) => (start..).into(),
                    (None, _) => (..Bytes::new()).into(),
                },
            ))
        }
        _ => Err(Status::invalid_argument(
            "a range has either a key, or a prefix, or a start and an end or one of these two",
        )),
    }
}

/// Shortens a bound that is longer than any key, such as the longest key with a zero byte, by which
/// a client says how far it has read. `None` if no key lies at or behind it.
fn first_key_from(bound: Bytes) -> Option<Bytes> {
    match bound.get(..=KEY_BYTES_MAX) {
        None => Some(bound),
        Some(_) => Some(prefix_end(&bound[..KEY_BYTES_MAX])).filter(|next| !next.is_empty()),
    }
}

pub(super) fn key_range(range: Range) -> Result<KeyRange, Status> {
    Ok(match keys_of(range)? {
        Keys::One(key) => KeyRange::key(key),
        Keys::Range(range) => range,
    })
}

fn range_message(keys: Keys) -> Range {
    match keys {
        Keys::One(key) => Range { key: Some(key), ..Range::default() },
        Keys::Range(KeyRange { start, end }) => {
            Range { start: Some(start), end: (!end.is_empty()).then_some(end), ..Range::default() }
        }
    }
}

fn write_of(mutation: Mutation) -> Result<Write, Status> {
    Ok(match mutation.kind {
        Some(Kind::Put(put)) => Write::Put(put.key, put.value),
        Some(Kind::Add(add)) => Write::Add(add.key, add.amount),
        Some(Kind::Delete(range)) => match keys_of(range)? {
            Keys::One(key) => Write::Delete(key),
            Keys::Range(range) => Write::DeleteRange(range),
        },
        None => return Err(Status::invalid_argument("a mutation is a put, a delete or an add")),
    })
}
