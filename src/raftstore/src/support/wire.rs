//! Pings as messages between stores.
//!
//! `RaftMessage` is frozen, so the content of a ping is encoded into its `start_key`. The previous
//! release does not read that field of a ping, and sends it empty.

use prost::Message;
use proto::ids::StoreId;
use proto::internalpb::store_ping::Content;
use proto::internalpb::{StorePing, SupportRequest, SupportResponse};
use proto::metapb;
use proto::raft_serverpb::{ExtraMessage, ExtraMessageType, RaftMessage};

/// The values of [`ExtraMessage::index`].
const REQUEST: u64 = 0;
const RESPONSE: u64 = 1;
const SLOW_WRITE: u64 = 2;

#[derive(Clone, Debug, PartialEq)]
pub enum Ping {
    /// If `urgent` is set, the sender suspects the receiver and needs a ping from it at once.
    Request {
        request: SupportRequest,
        urgent: bool,
    },
    Response(SupportResponse),
    /// Responses of the sender's peers wait for a slow log write. It is not answered.
    SlowWrite,
}

impl Ping {
    /// Returns `None` if the message is no ping, or is malformed.
    pub fn read_from(message: &RaftMessage) -> Option<Ping> {
        let ExtraMessage { index, urgent, .. } = message.extra_msg.filter(|_| is_ping(message))?;
        match (index, StorePing::decode(&message.start_key[..]).ok()?.content) {
            (REQUEST, Some(Content::Request(request))) => Some(Ping::Request { request, urgent }),
            (RESPONSE, Some(Content::Response(response))) => Some(Ping::Response(response)),
            (SLOW_WRITE, None) => Some(Ping::SlowWrite),
            _ => None,
        }
    }

    pub fn into_message(self, from: StoreId, to: StoreId) -> RaftMessage {
        let urgent = matches!(self, Ping::Request { urgent: true, .. });
        let (index, content) = match self {
            Ping::Request { request, .. } => (REQUEST, Some(Content::Request(request))),
            Ping::Response(response) => (RESPONSE, Some(Content::Response(response))),
            Ping::SlowWrite => (SLOW_WRITE, None),
        };
        let r#type = ExtraMessageType::MsgStorePing.into();
        RaftMessage {
            extra_msg: Some(ExtraMessage { r#type, index, urgent, ..ExtraMessage::default() }),
            start_key: StorePing { content }.encode_to_vec().into(),
            ..between_stores(from, to)
        }
    }
}

pub fn is_ping(message: &RaftMessage) -> bool {
    message.extra_msg.is_some_and(|extra| extra.r#type() == ExtraMessageType::MsgStorePing)
}

/// An envelope that belongs to no region.
pub(crate) fn between_stores(from: StoreId, to: StoreId) -> RaftMessage {
    let peer = |store: StoreId| metapb::Peer { store_id: store.get(), ..Default::default() };
    RaftMessage { from_peer: Some(peer(from)), to_peer: Some(peer(to)), ..RaftMessage::default() }
}
