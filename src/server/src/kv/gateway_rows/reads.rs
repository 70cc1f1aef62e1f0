//! Refuses reads of rows, and lets reads of ranges skip them.
//!
//! A client clips a range to each region, so a page of a scan of all keys may lie within a prefix.
//! The client library therefore states in `shared_prefix_bytes` what its whole range names. Without
//! that field, its request is that of a backup, or of a release whose backups cannot be told from
//! its scans. Such a request is served whole or refused, so that no backup lacks the rows.

use std::slice;

use bytes::Bytes;
use proto::escape::show;
use proto::flotillapb::ChangesRequest;
use proto::gateway_rows::{shared_prefix_bytes, without_rows};
use proto::kvrpcpb::{
    BatchGetRequest, GetRequest, MvccGetByKeyRequest, ScanLockRequest, ScanRequest,
};
use txn::read::VisibleKeys;

use super::{is_anonymous_client_of_tikv, may_read_rows, refusal, row_refusal};
use crate::kv::access::DataAccess;
use crate::kv::handlers::KvHandlers;
use crate::kv::origin::{ClientKind, Origin};
use crate::kv::sink::{KvResponse, ResponseSink};
use crate::kv::txn_requests::TxnRequest;
use crate::limits::InvalidRequest;

/// A read of single keys.
pub(crate) trait KeyRead: TxnRequest + DataAccess {
    fn keys(&self) -> &[Bytes];
}

impl KeyRead for GetRequest {
    fn keys(&self) -> &[Bytes] {
        slice::from_ref(&self.key)
    }
}

impl KeyRead for MvccGetByKeyRequest {
    fn keys(&self) -> &[Bytes] {
        slice::from_ref(&self.key)
    }
}

impl KeyRead for BatchGetRequest {
    fn keys(&self) -> &[Bytes] {
        &self.keys
    }
}

/// What a read of a range asks for.
pub(crate) enum Extent {
    /// The keys of programs, and the rows of the prefixes of at most this length.
    Named { prefix_bytes: u32 },
    /// Every key of the range.
    Whole,
}

/// A read of a range.
pub(crate) trait RangeRead: TxnRequest + DataAccess {
    /// The lower and the upper bound.
    fn bounds(&self) -> (&Bytes, &Bytes);

    fn extent(&self, origin: &Origin) -> Extent;

    /// The extent that the request's own range names.
    fn extent_of_bounds(&self) -> Extent {
        let (start, end) = self.bounds();
        Extent::Named { prefix_bytes: shared_prefix_bytes(start, end) }
    }
}

/// Whether a request that states no extent may be that of a backup.
fn may_be_backup(origin: &Origin) -> bool {
    origin.client == ClientKind::Flotilla && !origin.is_relay_or_gateway()
}

impl RangeRead for ScanRequest {
    fn bounds(&self) -> (&Bytes, &Bytes) {
        let ScanRequest { start_key, end_key, .. } = self;
        if self.reverse { (end_key, start_key) } else { (start_key, end_key) }
    }

    fn extent(&self, origin: &Origin) -> Extent {
        match self.shared_prefix_bytes {
            Some(prefix_bytes) => Extent::Named { prefix_bytes },
            None if may_be_backup(origin) => Extent::Whole,
            None if is_anonymous_client_of_tikv(origin) => Extent::Named { prefix_bytes: 0 },
            None => self.extent_of_bounds(),
        }
    }
}

impl RangeRead for ChangesRequest {
    fn bounds(&self) -> (&Bytes, &Bytes) {
        (&self.start_key, &self.end_key)
    }

    fn extent(&self, origin: &Origin) -> Extent {
        match self.shared_prefix_bytes {
            Some(prefix_bytes) => Extent::Named { prefix_bytes },
            None if may_be_backup(origin) && !self.is_validation => Extent::Whole,
            None => self.extent_of_bounds(),
        }
    }
}

impl RangeRead for ScanLockRequest {
    fn bounds(&self) -> (&Bytes, &Bytes) {
        (&self.start_key, &self.end_key)
    }

    /// Garbage collection must find every lock. The stores search for them by themselves, also
    /// after a program has moved the safe point.
    fn extent(&self, origin: &Origin) -> Extent {
        if may_read_rows(origin) { Extent::Whole } else { self.extent_of_bounds() }
    }
}

impl KvHandlers {
    pub(crate) fn read_keys<R: KeyRead>(&self, request: R, sink: ResponseSink<R::Response>)
    where
        R::Response: KvResponse,
    {
        if let Some(prefix) = request.keys().iter().find_map(|key| self.gateways.of_row(key))
            && !may_read_rows(sink.origin())
        {
            let refusal = row_refusal::<R>(sink.origin(), &prefix);
            return sink.send(self.reject(refusal));
        }
        self.txn_read(request, sink);
    }

    pub(crate) fn read_range<R: RangeRead>(&self, request: R, sink: ResponseSink<R::Response>)
    where
        R::Response: KvResponse,
    {
        match self.visible_keys(&request, sink.origin()) {
            Ok(visible) => self.txn_read_visible(request, visible, sink),
            Err(refusal) => sink.send(self.reject(refusal)),
        }
    }

    /// `None` if the read skips nothing.
    fn visible_keys<R: RangeRead>(
        &self,
        request: &R,
        origin: &Origin,
    ) -> Result<Option<VisibleKeys>, InvalidRequest> {
        let (start, end) = request.bounds();
        let is_hidden = |prefix: &[u8]| match request.extent(origin) {
            _ if !may_read_rows(origin) => true,
            Extent::Named { prefix_bytes } => (prefix_bytes as usize) < prefix.len(),
            Extent::Whole => false,
        };
        let hidden = self.gateways.with_rows_in((start, end), is_hidden);
        let Some(prefix) = hidden.first() else { return Ok(None) };
        if let Extent::Whole = request.extent(origin) {
            let reason = format!(
                "only an admin may read the data of etcd's API under \"{}\". A backup, or a Rust \
                 client before version 0.3.0, does not leave them out",
                show(prefix)
            );
            return Err(refusal::<R>(origin, reason));
        }
        Ok(Some(VisibleKeys::new(without_rows((start.clone(), end.clone()), &hidden))))
    }
}
