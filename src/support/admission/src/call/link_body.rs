//! Limits the decoded size of the messages on a Raft link.
//!
//! A link never waits, and its frames pass unchanged. A large message is copied on its way, and
//! measured before the decoder gets its last frame.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;

use super::message_body::PREFIX_BYTES;
use super::schema::{Method, Rejected};
use crate::account::Account;
use crate::refusals::Exceeded;

/// Room for the heartbeats of half a million regions.
const DECODED_BYTES_MAX: usize = 64 << 20;
/// A message of up to this size cannot exceed [`DECODED_BYTES_MAX`].
const UNCHECKED_BYTES_MAX: usize = 128 << 10;

pub(crate) struct LinkBody {
    body: Body,
    account: Arc<Account>,
    method: Method,
    current: Current,
}

/// The message that is being received. The decoder limits its length.
#[derive(Default)]
struct Current {
    prefix: [u8; PREFIX_BYTES],
    /// The bytes received, including the prefix.
    received: usize,
    copy: Vec<u8>,
}

impl Current {
    fn check(&mut self, method: Method, mut data: &[u8]) -> Result<(), Rejected> {
        while let [byte, after @ ..] = data {
            if let Some(place) = self.prefix.get_mut(self.received) {
                *place = *byte;
                data = after;
                self.received += 1;
                continue;
            }
            let [_, length @ ..] = self.prefix;
            let length = u32::from_be_bytes(length) as usize;
            let missing = PREFIX_BYTES + length - self.received;
            let own;
            (own, data) = data.split_at(missing.min(data.len()));
            self.received += own.len();
            if length > UNCHECKED_BYTES_MAX {
                self.copy.extend_from_slice(own);
            }
            if own.len() == missing
                && method.measure(&std::mem::take(self).copy)?.bytes > DECODED_BYTES_MAX
            {
                return Err(Rejected::Exceeded(Exceeded::DecodedSize { max: DECODED_BYTES_MAX }));
            }
        }
        Ok(())
    }
}

impl LinkBody {
    pub(crate) fn wrap(body: Body, account: Arc<Account>, method: Method) -> Body {
        Body::new(LinkBody { body, account, method, current: Current::default() })
    }
}

impl http_body::Body for LinkBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let LinkBody { body, account, method, current } = self.get_mut();
        let frame = ready!(Pin::new(body).poll_frame(context)?);
        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            current.check(*method, data).map_err(|rejected| {
                rejected.status(|exceeded| {
                    account.refuse("Raft link", exceeded);
                    exceeded.status()
                })
            })?;
        }
        Poll::Ready(frame.map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use proto::raft_serverpb::RaftMessage;

    use super::*;

    #[test]
    fn a_batch_of_empty_messages_is_refused_at_its_last_byte_in_frames_of_any_size() {
        const { assert!(UNCHECKED_BYTES_MAX / 2 * size_of::<RaftMessage>() < DECODED_BYTES_MAX) };
        let method = Method::of(&crate::CLUSTER_SCHEMA, "/flotilla.Transport/Raft");
        let batch = |count: u32| {
            [&[0][..], &(2 * count).to_be_bytes(), &[0x22, 0].repeat(count as usize)].concat()
        };
        let stream = [0, 8192, 0, 1, 400_000].map(batch).concat();
        let (start, last) = stream.split_at(stream.len() - 1);
        for frame_bytes in [3, 16 << 10] {
            let mut current = Current::default();
            assert!(start.chunks(frame_bytes).all(|frame| current.check(method, frame).is_ok()));
            assert!(matches!(current.check(method, last), Err(Rejected::Exceeded(_))));
        }
    }
}
