//! Reads a stream of small requests ahead of its handler.
//!
//! h2 charges each small frame that waits for its handler with up to 256 bytes, and closes the
//! connection when they add up to half of its window. Flow control does not prevent that, because
//! it counts only their content. etcd's clients send one frame for each lease that is due.
//!
//! So a task moves the content of such frames into one buffer as they arrive. Until the buffer is
//! full, the connection waits for that task (`account/traffic.rs`), and few frames are ever in h2.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tonic::Status;

use crate::account::memory::Reservation;
use crate::account::traffic::{CountedBody, UNREAD_BYTES_FREE};

/// The buffer has room for two million renewals of leases. etcd's client for Go repeats each one
/// twice a second until it has an answer.
const BUFFER_BYTES_MAX: usize = 32 << 20;
/// Frames are joined up to this size.
const CHUNK_BYTES: usize = 16 << 10;

pub(super) enum RequestBody {
    OnDemand(CountedBody),
    ReadAhead(ReadAhead),
}

impl RequestBody {
    /// Returns `None` at the end of the body.
    pub(super) fn poll_data(&mut self, task: &Waker) -> Poll<Result<Option<Bytes>, Status>> {
        match self {
            RequestBody::OnDemand(body) => body.poll_data(task),
            RequestBody::ReadAhead(body) => body.buffer.lock().poll_take(task),
        }
    }
}

pub(super) struct ReadAhead {
    buffer: Arc<Mutex<Buffer>>,
    filler: JoinHandle<()>,
}

impl ReadAhead {
    /// `memory` is an empty reservation in the pool of unread bytes.
    pub(super) fn start(body: CountedBody, memory: Reservation) -> ReadAhead {
        let buffer = Arc::new(Mutex::new(Buffer {
            chunks: VecDeque::new(),
            memory,
            end: None,
            handler: AtomicWaker::new(),
            filler: AtomicWaker::new(),
        }));
        body.set_eager(true);
        let filler = tokio::spawn(fill(body, Arc::clone(&buffer)));
        ReadAhead { buffer, filler }
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.filler.abort();
    }
}

struct Buffer {
    chunks: VecDeque<Vec<u8>>,
    /// It has the size of all chunks.
    memory: Reservation,
    /// How the body has ended, if it has.
    end: Option<Result<(), Status>>,
    /// The handler waits for data.
    handler: AtomicWaker,
    /// The task waits for room.
    filler: AtomicWaker,
}

impl Buffer {
    fn poll_room(&self, task: &Waker) -> Poll<()> {
        let bytes_max = if self.memory.is_used_up() { UNREAD_BYTES_FREE } else { BUFFER_BYTES_MAX };
        if self.memory.bytes() < bytes_max {
            return Poll::Ready(());
        }
        self.filler.register(task);
        Poll::Pending
    }

    fn add(&mut self, data: &[u8]) {
        match self.chunks.back_mut() {
            Some(last) if last.len() + data.len() <= CHUNK_BYTES => last.extend_from_slice(data),
            Some(full) => {
                full.shrink_to_fit();
                self.chunks.push_back(data.to_vec());
            }
            None => self.chunks.push_back(data.to_vec()),
        }
        self.memory.resize(self.memory.bytes() + data.len());
        self.handler.wake();
    }

    fn poll_take(&mut self, task: &Waker) -> Poll<Result<Option<Bytes>, Status>> {
        let Some(chunk) = self.chunks.pop_front() else {
            self.handler.register(task);
            return self.end.clone().map_or(Poll::Pending, |end| Poll::Ready(end.map(|()| None)));
        };
        self.memory.resize(self.memory.bytes() - chunk.len());
        self.filler.wake();
        Poll::Ready(Ok(Some(chunk.into())))
    }
}

async fn fill(mut body: CountedBody, buffer: Arc<Mutex<Buffer>>) {
    let end = loop {
        let next = poll_fn(|context| {
            let room = buffer.lock().poll_room(context.waker());
            body.set_eager(room.is_ready());
            ready!(room);
            body.poll_data(context.waker())
        });
        match next.await {
            Ok(Some(data)) => buffer.lock().add(&data),
            Ok(None) => break Ok(()),
            Err(status) => break Err(status),
        }
    };
    let mut buffer = buffer.lock();
    buffer.end = Some(end);
    buffer.handler.wake();
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Context;

    use http_body::Frame;
    use tonic::body::Body;

    use super::*;
    use crate::account::memory::Pool;
    use crate::account::traffic::Unread;
    use crate::account::traffic::tests::traffic;

    const FRAME: &[u8] = &[7; 1024];

    /// A body that has this many frames waiting.
    struct Frames(usize);

    impl http_body::Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            let Some(left) = self.0.checked_sub(1) else { return Poll::Ready(None) };
            self.0 = left;
            Poll::Ready(Some(Ok(Frame::data(FRAME.into()))))
        }
    }

    #[tokio::test]
    async fn a_connection_waits_for_the_task_but_not_for_the_handler() {
        let sent = BUFFER_BYTES_MAX + (1 << 20);
        let pool = Pool::new(4 * sent);
        let traffic = traffic();
        let frames = CountedBody::new(Body::new(Frames(sent / FRAME.len())), traffic.clone());
        let body = ReadAhead::start(frames, pool.share().count(0));
        traffic.count_read(2 * UNREAD_BYTES_FREE);
        assert_eq!(traffic.unread(Waker::noop()), Unread::TooMany);

        tokio::spawn(async {}).await.unwrap();
        assert_eq!(pool.used(), BUFFER_BYTES_MAX);
        traffic.count_read(2 * UNREAD_BYTES_FREE);
        assert_eq!(traffic.unread(Waker::noop()), Unread::Allowed);

        let take = || poll_fn(|context| body.buffer.lock().poll_take(context.waker()));
        let mut received = 0;
        while let Some(data) = take().await.unwrap() {
            received += data.len();
        }
        assert_eq!(received, sent);
        assert_eq!(pool.used(), 0);
    }
}
