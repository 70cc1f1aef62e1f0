//! Reads an object in ranges, each by a request of its own.
//!
//! So a reader that pauses holds no connection, and a broken connection costs one range. The open
//! objects share [`SHARED_BYTES`] in proportion to their sizes, which is also the proportion in
//! which a merge consumes them. After a large range, the next one is read ahead.

use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use object_store::path::Path as Key;
use object_store::{GetOptions, ObjectMeta};
use parking_lot::Mutex;

use super::bucket::{Bucket, Limits, Task, block_on};
use super::errors::{explain, unavailable};
use crate::files::File;

const RANGE_BYTES_MIN: u64 = 64 << 10;
const RANGE_BYTES_MAX: u64 = 4 << 20;
const SHARED_BYTES: u64 = 8 << 20;
/// A range of at least this size is followed by reading ahead.
const LARGE_RANGE_BYTES: usize = 1 << 20;

/// The sum of the sizes of all open objects.
pub(super) type OpenBytes = Arc<AtomicU64>;

pub(super) struct Download {
    bucket: Bucket,
    /// The object as it was when it was opened.
    object: ObjectMeta,
    open_bytes: OpenBytes,
    window: Mutex<Window>,
}

/// The range that was read last.
struct Window {
    start: u64,
    bytes: Bytes,
    /// The request for the range that follows.
    next: Option<Task<Bytes>>,
}

impl Window {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl Download {
    /// Also reads the first range, so a small object takes one request and is read atomically.
    pub(super) fn open(bucket: &Bucket, key: Key, open_bytes: &OpenBytes) -> io::Result<Download> {
        let first = bucket.call(Limits::SMALL, || get(bucket, &key, 0..RANGE_BYTES_MIN, None));
        let (object, bytes) = match block_on(first) {
            // An empty object has no range. Servers differ in how they say that.
            Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Other) => {
                match block_on(bucket.head(&key)) {
                    Ok(object) if object.size == 0 => (object, Bytes::new()),
                    _ => return Err(error),
                }
            }
            outcome => outcome?,
        };
        open_bytes.fetch_add(object.size, Ordering::Relaxed);
        let window = Mutex::new(Window { start: 0, bytes, next: None });
        Ok(Download { bucket: bucket.clone(), object, open_bytes: Arc::clone(open_bytes), window })
    }

    /// Starts to read a range that begins at `start`, which is within the object.
    fn request(&self, start: u64) -> Task<Bytes> {
        let bucket = self.bucket.clone();
        let object = self.object.clone();
        let share = SHARED_BYTES / self.open_bytes.load(Ordering::Relaxed).div_ceil(object.size);
        // The ranges begin small, because some readers want only the beginning.
        let length = share.min(start).clamp(RANGE_BYTES_MIN, RANGE_BYTES_MAX);
        let end = object.size.min(start + length);
        Task::start(async move {
            let attempt = || get(&bucket, &object.location, start..end, object.e_tag.clone());
            match bucket.call(Limits::TRANSFER.with_bytes(length), attempt).await {
                Ok((now, bytes)) if now.e_tag == object.e_tag && now.size == object.size => {
                    Ok(bytes)
                }
                Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
                _ => {
                    // Some servers also answer a removed object with an unmet condition.
                    bucket.head(&object.location).await?;
                    Err(io::Error::other("the object was replaced while it was read"))
                }
            }
        })
    }

    fn move_window(&self, window: &mut Window, start: u64) -> io::Result<()> {
        let read_ahead = window.next.take().filter(|_| start == window.end());
        // The old range is freed before the new one is awaited.
        window.bytes = Bytes::new();
        window.bytes = read_ahead.unwrap_or_else(|| self.request(start)).wait()?;
        window.start = start;
        if window.bytes.len() >= LARGE_RANGE_BYTES && window.end() < self.object.size {
            window.next = Some(self.request(window.end()));
        }
        Ok(())
    }
}

impl File for Download {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset >= self.object.size {
            return Ok(0);
        }
        let mut window = self.window.lock();
        if !(window.start..window.end()).contains(&offset) {
            self.move_window(&mut window, offset)?;
        }
        (&window.bytes[(offset - window.start) as usize..]).read(buffer)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.object.size)
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.open_bytes.fetch_sub(self.object.size, Ordering::Relaxed);
    }
}

async fn get(
    bucket: &Bucket,
    key: &Key,
    range: Range<u64>,
    if_match: Option<String>,
) -> io::Result<(ObjectMeta, Bytes)> {
    let options = GetOptions { range: Some(range.into()), if_match, ..GetOptions::default() };
    let answer = bucket.store.get_opts(key, options).await.map_err(explain)?;
    let object = answer.meta.clone();
    let length = answer.range.end - answer.range.start;
    let bytes = answer.bytes().await.map_err(explain)?;
    if bytes.len() as u64 != length {
        return Err(unavailable("its answer was cut off"));
    }
    // The copy does not keep the larger buffer of the connection alive.
    let is_small = bytes.len() < LARGE_RANGE_BYTES;
    Ok((object, if is_small { Bytes::copy_from_slice(&bytes) } else { bytes }))
}
