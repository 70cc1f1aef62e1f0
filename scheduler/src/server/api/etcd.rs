//! The part of etcd's interface that TiKV's clients use: client-go reads the safe point from a key
//! of the etcd that is embedded in PD, every ten seconds, and ends all transactions if it cannot.
//! Its etcd client sends each request to another member, and updates its list of members.

use bytes::Bytes;
use proto::SAFE_POINT_KEY;
use proto::etcdserverpb::cluster_server::Cluster;
use proto::etcdserverpb::kv_server::Kv;
use proto::etcdserverpb::{
    KeyValue, Member, MemberListRequest, MemberListResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use tonic::{Request, Response, Status};

use super::Service;
use crate::server::driver::Role;
use crate::server::error_map::status;
use crate::server::middleware::used_address::reachable;

/// TiKV's clients read only keys with these prefixes. All but the safe point are absent.
const PREFIXES_OF_TIKV: [&[u8]; 5] =
    [b"/tidb/", b"/keyspaces/", b"/tiflash/", b"/client/url-mapping", b"/pd/"];

fn contains(range: &RangeRequest, key: &[u8]) -> bool {
    match &range.range_end[..] {
        b"" => range.key == key,
        b"\0" => range.key <= key,
        end => range.key <= key && key < end,
    }
}

/// The result of a read. The revision changes with the safe point, as a watcher expects.
fn read(range: &RangeRequest, safe_point: u64, header: ResponseHeader) -> RangeResponse {
    let found = contains(range, SAFE_POINT_KEY);
    let revision = i64::try_from(safe_point).unwrap_or(i64::MAX).max(1);
    let value = if range.keys_only { Bytes::new() } else { safe_point.to_string().into() };
    let pair = KeyValue {
        key: Bytes::from_static(SAFE_POINT_KEY),
        create_revision: 1,
        mod_revision: revision,
        version: 1,
        value,
    };
    RangeResponse {
        header: Some(ResponseHeader { revision, ..header }),
        kvs: if found && !range.count_only { vec![pair] } else { vec![] },
        more: false,
        count: found.into(),
    }
}

impl Service {
    /// The answer to a client of etcd, which must not take a scheduler for a healthy, empty etcd.
    async fn not_etcd(&self) -> Status {
        let gateways = self.driver.with_core(|core, _| core.running_gateways()).await;
        let advice = match gateways.unwrap_or_default().first() {
            Some(address) => format!("the gateway at {address} serves etcd's API"),
            None => "`flotilla etcd` serves etcd's API, by default on port 23790".to_owned(),
        };
        Status::unimplemented(format!(
            "the scheduler is not an etcd server: it only answers reads of the safe point; {advice}"
        ))
    }

    fn etcd_header(&self) -> ResponseHeader {
        let raft_term = match *self.driver.role().borrow() {
            Role::Serving(term) | Role::Loading(term) => term.0,
            _ => 0,
        };
        ResponseHeader {
            cluster_id: self.driver.known_cluster_id(),
            member_id: self.driver.members.me().get(),
            revision: 1,
            raft_term,
        }
    }
}

#[tonic::async_trait]
impl Kv for Service {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        if !PREFIXES_OF_TIKV.iter().any(|prefix| request.get_ref().key.starts_with(prefix)) {
            return Err(self.not_etcd().await);
        }
        self.driver.await_stores().await;
        let safe_point =
            self.driver.with_core(|core, _| core.safe_point()).await.map_err(status)?;
        Ok(Response::new(read(request.get_ref(), safe_point, self.etcd_header())))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        Err(self.not_etcd().await)
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        Err(self.not_etcd().await)
    }
}

#[tonic::async_trait]
impl Cluster for Service {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let members = self.driver.members.all_to_proto().map(|member| {
            let member = reachable(member, &request);
            let peer_ur_ls = member.peer_urls;
            let client_ur_ls = member.client_urls;
            Member { id: member.member_id, name: member.name, peer_ur_ls, client_ur_ls }
        });
        let header = Some(self.etcd_header());
        let members = members.collect();
        Ok(Response::new(MemberListResponse { header, members }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(key: &'static str, range_end: &'static [u8]) -> i64 {
        let key = key.into();
        let range_end = Bytes::from_static(range_end);
        let range = RangeRequest { key, range_end, ..Default::default() };
        let response = read(&range, 7, ResponseHeader::default());
        assert!(response.kvs.iter().all(|pair| pair.value == "7"));
        assert_eq!(response.kvs.len() as i64, response.count);
        response.count
    }

    #[test]
    fn a_range_holds_the_safe_point_or_nothing() {
        assert_eq!(count("/tidb/store/gcworker/saved_safe_point", b""), 1);
        assert_eq!(count("/tidb/store/gcworker/", b"/tidb/store/gcworker0"), 1, "a prefix");
        assert_eq!(count("\0", b"\0"), 1, "all keys");
        assert_eq!(count("/tidb/store/gcworker", b""), 0);
        assert_eq!(count("/tidb/server/minstartts", b"/tidb/server/minstarttt"), 0);
        assert_eq!(count("/tidb/z", b"\0"), 0);
    }
}
