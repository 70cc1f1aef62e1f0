//! Sends the frames of HTTP/2 that are ready together in one system call.
//!
//! h2 does not copy a payload of 256 bytes or more. It writes it as a second slice behind its own
//! buffer, and flushes before it takes the next frame. So each response would cost a system call
//! and a packet, and its trailers another. That flush is skipped here: h2 always flushes once more
//! when it has no frame left.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

const HELD_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct GatheredFrames {
    held: Vec<u8>,
    skips_next_flush: bool,
}

impl GatheredFrames {
    pub(super) fn poll_write<W: AsyncWrite + ?Sized>(
        &mut self,
        mut socket: Pin<&mut W>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.skips_next_flush = false;
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        if self.held.len() + bytes > HELD_BYTES_MAX {
            ready!(self.poll_send(socket.as_mut(), context))?;
        }
        let has_payload = slices.len() > 1;
        if bytes > HELD_BYTES_MAX || (self.held.is_empty() && !has_payload) {
            return socket.poll_write_vectored(context, slices);
        }
        self.held.reserve(bytes);
        for slice in slices {
            self.held.extend_from_slice(slice);
        }
        self.skips_next_flush = has_payload;
        Poll::Ready(Ok(bytes))
    }

    pub(super) fn poll_flush<W: AsyncWrite + ?Sized>(
        &mut self,
        mut socket: Pin<&mut W>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.skips_next_flush) {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_send(socket.as_mut(), context))?;
        // An idle connection keeps no buffer.
        self.held = Vec::new();
        socket.poll_flush(context)
    }

    /// Writes all that is held.
    pub(super) fn poll_send<W: AsyncWrite + ?Sized>(
        &mut self,
        mut socket: Pin<&mut W>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            let written = ready!(socket.as_mut().poll_write(context, &self.held))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.held.drain(..written);
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use bytes::Buf;
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Writes and flushes as h2 does.
    async fn send(
        frames: &mut GatheredFrames,
        socket: &mut (impl AsyncWrite + Unpin),
        head: &[u8],
        payload: &[u8],
    ) {
        let mut socket = Pin::new(socket);
        let mut rest = Buf::chain(head, payload);
        while rest.has_remaining() {
            let mut slices = [IoSlice::new(&[]); 2];
            let count = rest.chunks_vectored(&mut slices);
            let write = poll_fn(|cx| frames.poll_write(socket.as_mut(), cx, &slices[..count]));
            let written = write.await.unwrap();
            rest.advance(written);
        }
        poll_fn(|cx| frames.poll_flush(socket.as_mut(), cx)).await.unwrap();
    }

    #[tokio::test]
    async fn payloads_wait_for_the_last_flush_with_or_without_trailers() {
        for trailers in [&b"t"[..], b""] {
            let mut frames = GatheredFrames::default();
            let mut socket = Vec::new();
            send(&mut frames, &mut socket, b"h", b"1").await;
            send(&mut frames, &mut socket, b"h", b"2").await;
            assert_eq!(socket, b"");
            send(&mut frames, &mut socket, trailers, b"").await;
            assert_eq!(socket, [b"h1h2", trailers].concat());
        }
    }

    #[tokio::test]
    async fn a_slow_reader_gets_frames_of_all_sizes_in_their_order() {
        let (mut socket, mut reader) = tokio::io::duplex(1000);
        let write = async move {
            let mut frames = GatheredFrames::default();
            let mut sent = Vec::new();
            for (number, bytes) in (0..).zip([300, 40_000, 40_000, 100_000, 0, 300, 0]) {
                send(&mut frames, &mut socket, &[number], &vec![number; bytes]).await;
                assert!(frames.held.len() <= HELD_BYTES_MAX);
                sent.extend(vec![number; 1 + bytes]);
            }
            sent
        };
        let mut received = Vec::new();
        let (sent, _) = tokio::join!(write, reader.read_to_end(&mut received));
        assert!(received == sent);
    }
}
