//! Answers the one read that TiKV's client for Go makes through etcd's API.
//!
//! A node lists all gateways as members, and that client then asks them in turn. It ends all its
//! transactions if it cannot read the safe point, so a restricted client may read it too.

use proto::SAFE_POINT_KEY;
use proto::pdpb::GetGcSafePointRequest;
use tonic::{Response, Status};

use super::service::Service;
use crate::api::{KeyValue, RangeRequest, RangeResponse};

pub(super) fn is_read_by(request: &RangeRequest) -> bool {
    request.key == SAFE_POINT_KEY && request.range_end.is_empty()
}

impl Service {
    pub(super) async fn read_safe_point(&self) -> Result<Response<RangeResponse>, Status> {
        let answer = self.client.scheduler().call(GetGcSafePointRequest::default()).await;
        let safe_point = answer.map_err(|error| Status::unavailable(error.to_string()))?.safe_point;
        let pair = KeyValue {
            key: SAFE_POINT_KEY.into(),
            value: safe_point.to_string().into(),
            ..KeyValue::default()
        };
        let header = self.known_header();
        Ok(Response::new(RangeResponse { header, kvs: vec![pair], count: 1, more: false }))
    }
}
