//! Reads a request's `Context`: the region it is addressed to and the encoding of its keys.
//!
//! Keys of API version 1 are stored as they are. Clients of version 2 prefix their keys with a
//! keyspace and route by their memcomparable encoding, which region boundaries use as well. So the
//! store keeps the encoded key, and range checks compare bytes for both. Responses contain the keys
//! as the client wrote them. Both encodings share one key space: clients of both versions can use
//! one cluster, but a V1 scan shows V2 keys encoded.

use bytes::Bytes;
use proto::boundary::View;
use proto::codec;
use proto::kvrpcpb::{ApiVersion, Context, DiskFullOpt};
use proto::metapb::Peer;
use raftstore::RequestHeader;
use tonic::Status;

use crate::limits::{InvalidRequest, check_key, check_v2_key};

pub(super) fn parse_context(
    context: Option<Context>,
) -> Result<(RequestHeader, KeyEncoding), InvalidRequest> {
    let context = context.unwrap_or_default();
    let encoding = KeyEncoding::for_api_version(context.api_version)?;
    let mut header =
        RequestHeader::new(context.region_id.into(), context.region_epoch.unwrap_or_default());
    let peer = named_peer(&context);
    header.peer = (peer.id != 0).then(|| peer.id.into());
    header.store = (peer.store_id != 0).then(|| peer.store_id.into());
    if context.term != 0 {
        header.term = Some(raft::Term(context.term));
    }
    header.support_id = context.support_id;
    if encoding == KeyEncoding::Memcomparable {
        header.view = View::Rounded;
    }
    Ok((header, encoding))
}

/// The peer that must serve a request; an id of 0 means any. A replica read is served by the
/// leader, so its peer does not count: TiKV's client for Java keeps naming the follower.
pub(super) fn named_peer(context: &Context) -> Peer {
    context.peer.filter(|_| !context.replica_read).unwrap_or_default()
}

/// Transactional keys are always stored encoded; a keyspace prefix is part of the key.
pub(super) fn parse_txn_context(context: Option<Context>) -> Result<RequestHeader, InvalidRequest> {
    Ok(RequestHeader { view: View::Rounded, ..parse_context(context)?.0 })
}

/// Fails a unary call that names no region. Its caller is a program with generated stubs, which
/// would overlook a region error.
pub(super) fn require_region(method: &str, context: Option<&Context>) -> Result<(), Status> {
    if context.is_some_and(|context| context.region_id != 0) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "{method} needs a context that names its region; use a client library, or etcd's API for \
         transactions with generated stubs"
    )))
}

/// A request with a context. The table of requests implements this trait.
pub(crate) trait KvRequest {
    const NEEDS_REGION: bool = true;

    fn context(&self) -> Option<&Context>;

    fn disk_full_opt(&self) -> DiskFullOpt {
        self.context().map(Context::disk_full_opt).unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyEncoding {
    Plain,
    Memcomparable,
}

impl KeyEncoding {
    pub(crate) fn for_api_version(api_version: i32) -> Result<KeyEncoding, InvalidRequest> {
        match ApiVersion::try_from(api_version) {
            Ok(ApiVersion::V1 | ApiVersion::V1ttl) => Ok(KeyEncoding::Plain),
            Ok(ApiVersion::V2) => Ok(KeyEncoding::Memcomparable),
            Err(_) => Err(InvalidRequest::UnknownApiVersion { got: api_version }),
        }
    }

    /// Encodes a key to write.
    pub(crate) fn encode_key(
        self,
        field: &'static str,
        key: Bytes,
    ) -> Result<Bytes, InvalidRequest> {
        match self {
            KeyEncoding::Plain => check_key(field, &key)?,
            KeyEncoding::Memcomparable => check_v2_key(field, &key)?,
        }
        self.encode_read_key(field, key)
    }

    /// Encodes a key to read. One that is too long to be written is merely absent. A key of version
    /// 2 begins with its keyspace, so it cannot be empty.
    pub(crate) fn encode_read_key(
        self,
        field: &'static str,
        key: Bytes,
    ) -> Result<Bytes, InvalidRequest> {
        if key.is_empty() && self == KeyEncoding::Memcomparable {
            Err(InvalidRequest::EmptyField { field })
        } else {
            Ok(self.encode(key))
        }
    }

    /// Encodes a bound of a range. An empty one is unbounded; clients also send bounds that are
    /// longer than any key.
    pub(crate) fn encode_bound(self, key: Bytes) -> Bytes {
        if key.is_empty() { key } else { self.encode(key) }
    }

    fn encode(self, key: Bytes) -> Bytes {
        match self {
            KeyEncoding::Plain => key,
            KeyEncoding::Memcomparable => codec::encode(&key),
        }
    }

    /// Decodes a key for a response. `None` for a key of the other API version.
    pub(crate) fn decode(self, stored: &[u8]) -> Option<Bytes> {
        match self {
            KeyEncoding::Plain => Some(Bytes::copy_from_slice(stored)),
            KeyEncoding::Memcomparable => codec::decode(stored).ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_keys_keep_their_order_and_decode() {
        let encoding = KeyEncoding::for_api_version(2).unwrap();
        let keys = [&b"r\0\0\0a"[..], b"r\0\0\0a\0", b"r\0\0\0ab", b"r\0\0\x01"];
        let stored: Vec<Bytes> = keys
            .iter()
            .map(|key| encoding.encode_key("key", Bytes::copy_from_slice(key)).unwrap())
            .collect();
        assert!(stored.is_sorted(), "{stored:?}");
        for (key, stored) in keys.iter().zip(&stored) {
            assert_eq!(encoding.decode(stored).as_deref(), Some(*key));
        }
        assert_eq!(
            encoding.encode_bound(Bytes::new()),
            Bytes::new(),
            "an unbounded end stays unbounded"
        );
        assert_eq!(encoding.decode(b"plain"), None);
    }

    #[test]
    fn an_unknown_api_version_is_rejected() {
        assert_eq!(KeyEncoding::for_api_version(0), Ok(KeyEncoding::Plain));
        assert_eq!(
            KeyEncoding::for_api_version(9),
            Err(InvalidRequest::UnknownApiVersion { got: 9 })
        );
    }
}
