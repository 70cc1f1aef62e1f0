//! Client of the scheduler's admin service, `flotilla.Operations`.
//!
//! Calls go to the leader of the schedulers. A call that fails without an answer is retried at the
//! current leader until the timeout. An error returned by the scheduler is final; "not found" has
//! an exit code of its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::Error;
use client::scheduler::{CallError, HasHeader, Scheduler, get_members};
use proto::flotillapb::add_operator_request::Wish as OperatorRequest;
use proto::flotillapb::gc_request::Change;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{
    AddOperatorRequest, ConfigItem, ConfigRequest, GcRequest, GcResponse, ListOperatorsRequest,
    ListOperatorsResponse, ListRegionsRequest, ListStoresRequest, Operator, RegionView, StoreView,
};
use proto::metapb::{Peer, Region};
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{AskBatchSplitRequest, ErrorType, GetMembersResponse, RequestHeader, SplitId};
use security::{Security, host_port};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::failure::Failure;

/// Time limit of one call to one scheduler.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Limit of a response. Those that list all regions of a cluster or of a store are large.
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// A long call pings its server at this interval and waits as long for the answer, so it ends soon
/// if the server is frozen.
const PING_TIME: Duration = Duration::from_secs(5);

/// The schedulers of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Admin {
    /// This connection accepts responses of any cluster, because `scheduler recover` changes the
    /// id. The scheduler checks the id in each request.
    scheduler: Arc<Scheduler>,
    pub(crate) cluster_id: u64,
    timeout: Duration,
    /// The certificates for connections to schedulers and stores.
    pub(crate) security: Security,
}

/// A connection to the leader.
pub(crate) type Operations = OperationsClient<Channel>;

impl Admin {
    /// Gets the cluster id and all scheduler addresses from the first endpoint that answers.
    pub(crate) async fn connect(
        endpoints: &[String],
        timeout: Duration,
        security: &Security,
    ) -> Result<Admin, Failure> {
        // Pings keep the connection of an idle shell alive.
        let configure = |endpoint: Endpoint| endpoint.keep_alive_while_idle(true);
        let scheduler = Scheduler::new(endpoints, security, configure).map_err(failure)?;
        let members = scheduler.members(CALL_TIMEOUT).await.map_err(failure)?;
        let cluster_id = members.header.map_or(0, |header| header.cluster_id);
        Ok(Admin { scheduler: scheduler.into(), cluster_id, timeout, security: security.clone() })
    }

    /// The header of every request.
    pub(crate) fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id, sender_id: 0 })
    }

    /// The schedulers and their leader, as known by the first one that answers.
    pub(crate) async fn members(&self) -> Result<GetMembersResponse, Failure> {
        self.scheduler.members(CALL_TIMEOUT).await.map_err(failure)
    }

    /// Allocates the ids of `count` new regions with one peer each, 1024 at most, above `used`.
    pub(crate) async fn allocate_regions(
        &self,
        count: u32,
        used: u64,
    ) -> Result<Vec<SplitId>, Failure> {
        let region =
            Some(Region { id: used.max(1), peers: vec![Peer::default()], ..Region::default() });
        let request = &AskBatchSplitRequest {
            header: self.header(),
            region,
            split_count: count,
            any_boundary: false,
        };
        let rpc =
            |channel| async move { PdClient::new(channel).ask_batch_split(request.clone()).await };
        Ok(self.scheduler.call_within(self.timeout, CALL_TIMEOUT, rpc).await.map_err(failure)?.ids)
    }

    /// Asks for the state of garbage collection, and for a change if there is one.
    pub(crate) async fn gc(&self, change: Option<Change>) -> Result<GcResponse, Failure> {
        self.call(Operations::gc, GcRequest { header: self.header(), change, idle: false }).await
    }

    /// The same schedulers, with another time limit for the attempts of a call.
    pub(crate) fn with_time_limit(self, timeout: Duration) -> Admin {
        Admin { timeout, ..self }
    }

    /// Calls a method of the leader, such as `Operations::balance`. Retries while there is no
    /// leader or it does not answer.
    pub(crate) async fn call<Q: Clone, R: HasHeader>(
        &self,
        method: impl AsyncFn(&mut Operations, Q) -> Result<Response<R>, Status>,
        request: Q,
    ) -> Result<R, Failure> {
        let (method, request) = (&method, &request);
        let rpc = |channel| async move {
            let mut client = Operations::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            method(&mut client, request.clone()).await
        };
        self.scheduler.call_within(self.timeout, CALL_TIMEOUT, rpc).await.map_err(failure)
    }

    /// Changes the settings in `set`, and returns all settings.
    pub(crate) async fn config(&self, set: Vec<ConfigItem>) -> Result<Vec<ConfigItem>, Failure> {
        Ok(self.call(Operations::config, ConfigRequest { header: self.header(), set }).await?.items)
    }

    /// Lists the store with this id, or all stores if the id is 0.
    pub(crate) async fn stores(&self, store_id: u64) -> Result<Vec<StoreView>, Failure> {
        let request = ListStoresRequest { header: self.header(), store_id };
        Ok(self.call(Operations::list_stores, request).await?.stores)
    }

    /// Lists the regions that match a filter, in key order.
    pub(crate) async fn regions(
        &self,
        filter: ListRegionsRequest,
    ) -> Result<Vec<RegionView>, Failure> {
        let request = ListRegionsRequest { header: self.header(), ..filter };
        Ok(self.call(Operations::list_regions, request).await?.regions)
    }

    pub(crate) async fn region_by_id(&self, region_id: u64) -> Result<RegionView, Failure> {
        let found = self.regions(ListRegionsRequest { region_id, ..Default::default() }).await?;
        found
            .into_iter()
            .next()
            .ok_or_else(|| Failure::NotFound(format!("there is no region {region_id}")))
    }

    pub(crate) async fn region_by_key(&self, key: Bytes) -> Result<RegionView, Failure> {
        let filter = ListRegionsRequest { by_key: true, key, ..Default::default() };
        let missing = || "the scheduler knows no region that contains this key".to_owned();
        self.regions(filter).await?.into_iter().next().ok_or_else(|| Failure::NotFound(missing()))
    }

    /// Lists the running operators, or with `history` the finished ones. A `limit` of 0 lists all.
    pub(crate) async fn operators(
        &self,
        history: bool,
        limit: u32,
    ) -> Result<ListOperatorsResponse, Failure> {
        let request = ListOperatorsRequest { header: self.header(), history, limit };
        self.call(Operations::list_operators, request).await
    }

    /// Requests a change of regions, and returns the operators that carry it out.
    pub(crate) async fn add_operator(
        &self,
        wish: OperatorRequest,
    ) -> Result<Vec<Operator>, Failure> {
        let request = AddOperatorRequest { header: self.header(), wish: Some(wish) };
        Ok(self.call(Operations::add_operator, request).await?.operators)
    }
}

/// A setting for [`Admin::config`].
pub(crate) fn setting(name: &str, value: impl ToString) -> ConfigItem {
    ConfigItem { name: name.to_owned(), value: value.to_string(), ..ConfigItem::default() }
}

/// A connection to host:port that is made with the first call.
pub(crate) fn connect_lazily(address: &str, security: &Security) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(format!("http://{}", host_port(address)));
    let endpoint =
        endpoint.map_err(|error| format!("'{address}' is not a valid address: {error}"))?;
    let endpoint = endpoint.http2_keep_alive_interval(PING_TIME).keep_alive_timeout(PING_TIME);
    Ok(security.connect_lazy(&endpoint.connect_timeout(Duration::from_secs(1)).tcp_nodelay(true)))
}

/// Whether a server answers at this address that is not a scheduler.
pub(crate) async fn is_store(address: &str, security: &Security) -> bool {
    let members = async { get_members(connect_lazily(address, security).ok()?).await.err() };
    let status = tokio::time::timeout(CALL_TIMEOUT, members).await;
    matches!(status, Ok(Some(status)) if status.code() == Code::Unimplemented)
}

/// The error of the connection, else the message of a gRPC status, else its code.
pub(crate) fn describe(status: &Status) -> String {
    let causes =
        std::iter::successors(std::error::Error::source(status), |cause| (*cause).source());
    match causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>()).last() {
        Some(error) if error.kind() == std::io::ErrorKind::TimedOut => {
            return "no answer in time".to_owned();
        }
        Some(error) => return error.to_string(),
        None => {}
    }
    match status.message() {
        "" => format!("{:?}", status.code()),
        message => message.to_owned(),
    }
}

fn failure(error: CallError) -> Failure {
    Failure::Client(match error {
        CallError::Refused(error) => match error.r#type() {
            ErrorType::RegionNotFound | ErrorType::EntryNotFound => {
                return Failure::NotFound(error.message);
            }
            _ => Error::Refused(error.message),
        },
        CallError::Status(address, status) if status.code() == Code::Unimplemented => {
            Error::Refused(format!("the scheduler at {address} is too old for this command"))
        }
        CallError::Status(_, status) if status.code() == Code::PermissionDenied => {
            Error::Refused(describe(&status))
        }
        error => Error::Unreachable(error.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(kind: ErrorType) -> Failure {
        let error = proto::pdpb::Error { r#type: kind as i32, message: "no".to_owned() };
        failure(CallError::Refused(error))
    }

    #[test]
    fn not_found_has_its_own_exit_code() {
        assert_eq!(refused(ErrorType::RegionNotFound).code(), 3);
        assert_eq!(refused(ErrorType::EntryNotFound).code(), 3);
        assert_eq!(refused(ErrorType::InvalidValue).code(), 1);
        assert!(refused(ErrorType::Unknown).to_string().contains("no"));
    }
}
