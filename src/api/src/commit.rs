//! `Commit`: applies mutations if their reads and conditions still hold.

use std::iter::repeat;

use bytes::Bytes;
use client::txn::request::{Request, Write};
use client::{KeyRange, Keys};
use prost::Message;
use proto::gateway_rows::{is_row, overlaps_rows, without_rows};
use proto::keyspb::mutation::Kind;
use proto::keyspb::{CommitRequest, CommitResponse, Mutation};
use ring::digest::{SHA256, digest};
use tonic::Status;

use crate::call::{Call, Server};
use crate::failure::mark_if_not_written;
use crate::ranges::{key_range, keys_of};

/// Serves one `Commit`. If the future is dropped, an attempt that has begun goes on.
pub async fn commit(
    server: &impl Server,
    request: CommitRequest,
) -> Result<CommitResponse, Status> {
    serve(server, request).await.map_err(mark_if_not_written)
}

async fn serve(server: &impl Server, request: CommitRequest) -> Result<CommitResponse, Status> {
    let identity = identity_of(&request);
    let CommitRequest { at, reads, conditions, mutations, id: _ } = request;
    let call = Call::begin(server).await?;
    let mut request = Request {
        at: call.timestamp_of(&at)?,
        reads: reads.into_iter().map(key_range).collect::<Result<_, _>>()?,
        conditions: conditions.into_iter().map(|one| (one.key, one.version)).collect(),
        writes: mutations.into_iter().map(write_of).collect::<Result<_, _>>()?,
        identity,
    };
    let prefixes = server.gateway_prefixes().await.map_err(|error| call.failure(&error))?;
    spare_gateway_rows(&mut request.writes, &prefixes)?;

    let version = call.client_in_time().commit(request).await;
    let version = version.map_err(|error| call.failure(&error))?;
    Ok(CommitResponse { version, at: call.cursor(version) })
}

/// The hash by which copies of a request find each other. Different requests with one id are
/// different commits.
fn identity_of(request: &CommitRequest) -> Option<[u8; 16]> {
    if request.id.is_empty() {
        return None;
    }
    let hash = digest(&SHA256, &request.encode_to_vec());
    Some(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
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
