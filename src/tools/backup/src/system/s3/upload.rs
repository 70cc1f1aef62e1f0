//! Writes an object, which appears only when it is complete.
//!
//! A small object takes one request. A larger one is a multipart upload, of which one part is sent
//! while the next is filled. An upload that fails or is dropped is aborted.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures::TryFutureExt;
use object_store::multipart::PartId;
use object_store::path::Path as Key;
use object_store::{Attribute, Attributes, GetOptions, ObjectStoreExt, PutPayload, PutPayloadMut};
use parking_lot::Mutex;

use super::bucket::{Bucket, Limits, Task, block_on, unique_token};
use super::errors::explain;
use super::lease::Fence;
use crate::files::File;

/// S3 allows this many parts, of 5 MiB to 5 GiB.
pub(super) const PARTS_MAX: usize = 10_000;
/// While a larger part is sent, no other is filled.
const OVERLAPPED_PART_BYTES_MAX: usize = 16 << 20;
/// A part is collected in allocations of this size.
const ALLOCATION_BYTES: usize = 256 << 10;
/// Joining many parts can take minutes.
const COMPLETION: Limits = Limits { attempt: Duration::from_secs(300), ..Limits::TRANSFER };

/// The size of the part with this index. Parts grow, because the size of the object is not known
/// in advance. An upload holds at most 32 MiB for its first 171 GiB, and can reach 2 TiB.
pub(super) fn part_bytes(index: usize) -> usize {
    let mebibytes = match index {
        0..2000 => 8,
        2000..4000 => 16,
        4000..8000 => 32,
        _ => 64 << ((index - 8000) / 300),
    };
    mebibytes << 20
}

pub(super) struct Upload {
    target: Target,
    /// `None` once the upload has failed or is complete.
    state: Mutex<Option<State>>,
}

#[derive(Clone)]
struct Target {
    bucket: Bucket,
    key: Key,
    fence: Fence,
}

struct State {
    size: u64,
    unsent: PutPayloadMut,
    multipart: Option<Multipart>,
}

impl Upload {
    pub(super) fn new(bucket: &Bucket, key: Key, fence: Fence) -> Upload {
        let target = Target { bucket: bucket.clone(), key, fence };
        Upload { target, state: Mutex::new(Some(State::new())) }
    }
}

impl File for Upload {
    fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut slot = self.state.lock();
        let mut state = slot.take().ok_or_else(ended)?;
        if offset != state.size {
            return Err(ErrorKind::NotSeekable.into());
        }
        let count = state.append(&self.target, bytes)?;
        *slot = Some(state);
        Ok(count)
    }

    fn size(&self) -> io::Result<u64> {
        self.state.lock().as_ref().map(|state| state.size).ok_or_else(ended)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        if size > 0 {
            return Err(ErrorKind::NotSeekable.into());
        }
        *self.state.lock() = Some(State::new());
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let state = self.state.lock().take().ok_or_else(ended)?;
        let rest = state.unsent.freeze();
        if let Some(mut multipart) = state.multipart {
            multipart.send(rest)?;
            return multipart.complete();
        }
        let Target { bucket, key, fence } = &self.target;
        block_on(bucket.call(Limits::SMALL.with_bytes(state.size), || async {
            fence.check().await?;
            bucket.store.put(key, rest.clone()).await.map(drop).map_err(explain)
        }))
    }
}

fn ended() -> io::Error {
    io::Error::other("the upload has ended")
}

fn empty_part() -> PutPayloadMut {
    PutPayloadMut::new().with_block_size(ALLOCATION_BYTES)
}

impl State {
    fn new() -> State {
        State { size: 0, unsent: empty_part(), multipart: None }
    }

    /// The bytes that the current part still lacks.
    fn room(&self) -> usize {
        let index = self.multipart.as_ref().map_or(0, Multipart::next_index);
        part_bytes(index) - self.unsent.content_length()
    }

    /// A full part is sent only when more bytes follow, so the last part is not empty.
    fn append(&mut self, target: &Target, bytes: &[u8]) -> io::Result<usize> {
        if self.room() == 0 && !bytes.is_empty() {
            let multipart = match &mut self.multipart {
                Some(multipart) => multipart,
                none => none.insert(Multipart::begin(target)?),
            };
            multipart.send(std::mem::replace(&mut self.unsent, empty_part()).freeze())?;
        }
        let count = bytes.len().min(self.room());
        self.unsent.extend_from_slice(&bytes[..count]);
        self.size += count as u64;
        Ok(count)
    }
}

struct Multipart {
    target: Target,
    id: String,
    /// This is in the metadata of the object, and tells it from an earlier one of the same name.
    token: String,
    sent: Vec<PartId>,
    sending: Option<Task<PartId>>,
    is_complete: bool,
}

impl Multipart {
    fn begin(target: &Target) -> io::Result<Multipart> {
        let Target { bucket, key, fence } = target;
        let token = unique_token()?;
        let attributes = Attributes::from_iter([(token_attribute(), token.clone())]);
        let id = block_on(bucket.call(Limits::SMALL, || {
            bucket.store.create_multipart_opts(key, attributes.clone().into()).map_err(explain)
        }))?;
        let multipart = Multipart {
            target: target.clone(),
            id,
            token,
            sent: Vec::new(),
            sending: None,
            is_complete: false,
        };
        block_on(bucket.call(Limits::TRANSFER, || fence.record_upload(key, &multipart.id)))?;
        Ok(multipart)
    }

    fn next_index(&self) -> usize {
        self.sent.len() + usize::from(self.sending.is_some())
    }

    fn send(&mut self, part: PutPayload) -> io::Result<()> {
        self.wait()?;
        let index = self.next_index();
        if index == PARTS_MAX {
            return Err(io::Error::new(ErrorKind::FileTooLarge, "an object holds at most 2 TiB"));
        }
        let length = part.content_length();
        let Target { bucket, key, fence } = self.target.clone();
        let id = self.id.clone();
        self.sending = Some(Task::start(async move {
            let attempt = || async {
                fence.check().await?;
                bucket.store.put_part(&key, &id, index, part.clone()).await.map_err(explain)
            };
            bucket.call(Limits::TRANSFER.with_bytes(length as u64), attempt).await
        }));
        if length > OVERLAPPED_PART_BYTES_MAX { self.wait() } else { Ok(()) }
    }

    fn wait(&mut self) -> io::Result<()> {
        if let Some(sending) = self.sending.take() {
            self.sent.push(sending.wait()?);
        }
        Ok(())
    }

    fn complete(mut self) -> io::Result<()> {
        self.wait()?;
        let Target { bucket, key, fence } = &self.target;
        block_on(bucket.call(COMPLETION, || async {
            fence.check().await?;
            match bucket.store.complete_multipart(key, &self.id, self.sent.clone()).await {
                // An earlier attempt may have succeeded, and its answer was lost.
                Err(error) if !self.has_appeared().await? => Err(explain(error)),
                _ => Ok(()),
            }
        }))?;
        self.is_complete = true;
        Ok(())
    }

    async fn has_appeared(&self) -> io::Result<bool> {
        let Target { bucket, key, .. } = &self.target;
        let options = GetOptions { head: true, ..GetOptions::default() };
        match bucket.store.get_opts(key, options).await.map_err(explain) {
            Ok(object) => {
                let token = object.attributes.get(&token_attribute());
                Ok(token.is_some_and(|token| **token == *self.token))
            }
            Err(error) if error.kind() == ErrorKind::HostUnreachable => Err(error),
            Err(_) => Ok(false),
        }
    }
}

impl Drop for Multipart {
    fn drop(&mut self) {
        self.sending = None;
        let Target { bucket, key, fence } = &self.target;
        if self.is_complete || block_on(bucket.abort(key, &self.id)) {
            fence.forget_upload(&self.id);
        }
    }
}

fn token_attribute() -> Attribute {
    Attribute::Metadata("flotilla-upload".into())
}
