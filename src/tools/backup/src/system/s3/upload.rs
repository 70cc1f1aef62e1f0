//! Writes an object, which appears only when it is complete.
//!
//! A small object takes one request. A larger one is a multipart upload, of which one part is sent
//! while the next is filled. All parts but the last have one size, as some servers demand. An
//! upload that fails or is dropped is aborted.
//!
//! The size of the parts follows from the expected size of the object, because S3 limits their
//! number. So an upload holds 16 MiB in memory for up to 26 GiB of data, and about 300 MiB for a
//! terabyte. If two saves write one object, the one that ends last stays.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering};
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
pub(super) const PART_BYTES_MIN: usize = 8 << 20;
const PART_BYTES_MAX: u64 = 5 << 30;
/// An object may become this many times as large as was expected.
const SIZE_MARGIN: u64 = 3;
/// While a larger part is sent, no other is filled.
const OVERLAPPED_PART_BYTES_MAX: usize = 16 << 20;
/// A part is collected in allocations of this size.
const ALLOCATION_BYTES: usize = 256 << 10;
/// Joining many parts can take minutes.
const COMPLETION: Limits = Limits { attempt: Duration::from_secs(300), ..Limits::TRANSFER };

/// The size of the parts of an object of about this size.
pub(super) fn part_bytes_for(expected_bytes: u64) -> usize {
    let needed = (expected_bytes / PARTS_MAX as u64 * SIZE_MARGIN).next_multiple_of(1 << 20);
    PART_BYTES_MIN.max(needed.min(PART_BYTES_MAX) as usize)
}

pub(super) struct Upload {
    target: Target,
    part_bytes: AtomicUsize,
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
        Upload { target, part_bytes: PART_BYTES_MIN.into(), state: Mutex::new(Some(State::new())) }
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
        let count = state.append(&self.target, bytes, self.part_bytes.load(Ordering::Relaxed))?;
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

    fn expect_size(&self, bytes: u64) {
        assert!(matches!(self.size(), Ok(0)), "the size of the parts is chosen before the first");
        self.part_bytes.store(part_bytes_for(bytes), Ordering::Relaxed);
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

    /// A full part is sent only when more bytes follow, so the last part is not empty.
    fn append(&mut self, target: &Target, bytes: &[u8], part_bytes: usize) -> io::Result<usize> {
        if self.unsent.content_length() == part_bytes && !bytes.is_empty() {
            let multipart = match &mut self.multipart {
                Some(multipart) => multipart,
                none => none.insert(Multipart::begin(target)?),
            };
            multipart.send(std::mem::replace(&mut self.unsent, empty_part()).freeze())?;
        }
        let count = bytes.len().min(part_bytes - self.unsent.content_length());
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

    fn send(&mut self, part: PutPayload) -> io::Result<()> {
        self.wait()?;
        let index = self.sent.len();
        if index == PARTS_MAX {
            let reason = "the backup needs more than 10,000 parts, since it has outgrown the size of its regions";
            return Err(io::Error::new(ErrorKind::FileTooLarge, reason));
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
