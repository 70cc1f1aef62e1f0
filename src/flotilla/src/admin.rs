//! Client of the scheduler's admin service, `flotilla.Operations`.
//!
//! Calls go to the leader of the schedulers. A call that fails without an answer is retried at the
//! current leader until the timeout. An error returned by the scheduler is final; "not found" has
//! an exit code of its own.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use client::Error;
use proto::flotillapb::gc_request::Change;
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{
    AddOperatorResponse, BalanceResponse, CancelOperatorResponse, ChangeStoreResponse,
    ConfigResponse, GcRequest, GcResponse, ListOperatorsResponse, ListRegionsResponse,
    ListStoresResponse, RecoverSchedulerResponse, RemoveMemberResponse,
};
use proto::metapb::{Peer, Region};
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    AskBatchSplitRequest, ErrorType, GetMembersRequest, GetMembersResponse, RequestHeader,
    ResponseHeader, SplitId,
};
use security::{Security, host_port};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::failure::Failure;

const RETRY_DELAY: Duration = Duration::from_millis(150);
/// Time limit of one call to one scheduler.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A list of many regions is large.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The schedulers of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Admin {
    /// Grows with every list of members: a shell may outlive the members that it began with.
    endpoints: Arc<Mutex<Vec<String>>>,
    cluster_id: u64,
    timeout: Duration,
    /// Also for connections to stores.
    pub(crate) security: Security,
}

/// A connection to the leader.
pub(crate) type Operations = OperationsClient<Channel>;

/// A response with a header.
pub(crate) trait HasHeader {
    fn take_header(&mut self) -> Option<ResponseHeader>;
}

macro_rules! has_header {
    ($($response:ty),+ $(,)?) => {
        $(impl HasHeader for $response {
            fn take_header(&mut self) -> Option<ResponseHeader> {
                self.header.take()
            }
        })+
    };
}

has_header!(
    AddOperatorResponse,
    BalanceResponse,
    CancelOperatorResponse,
    ChangeStoreResponse,
    ConfigResponse,
    GcResponse,
    ListOperatorsResponse,
    ListRegionsResponse,
    ListStoresResponse,
    RecoverSchedulerResponse,
    RemoveMemberResponse,
);

impl Admin {
    /// Gets the cluster id and all scheduler addresses from the first endpoint that answers.
    pub(crate) async fn connect(
        endpoints: &[String],
        timeout: Duration,
        security: &Security,
    ) -> Result<Admin, Failure> {
        let endpoints = Arc::new(Mutex::new(endpoints.to_vec()));
        let mut admin = Admin { endpoints, cluster_id: 0, timeout, security: security.clone() };
        let members = admin.members().await?;
        admin.cluster_id = members.header.as_ref().map_or(0, |header| header.cluster_id);
        Ok(admin)
    }

    /// The header of every request.
    pub(crate) fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id, sender_id: 0 })
    }

    /// The schedulers and their leader, as known by the first one that answers.
    pub(crate) async fn members(&self) -> Result<GetMembersResponse, Failure> {
        let mut failures = Vec::new();
        let endpoints = self.endpoints().clone();
        for endpoint in &endpoints {
            let members = async {
                let mut client = PdClient::new(connect_lazily(endpoint, &self.security)?);
                let answer = client.get_members(GetMembersRequest::default()).await;
                match answer {
                    Ok(answer) => Ok(answer.into_inner()),
                    Err(status) => {
                        let cause = self.security.diagnose(endpoint, &status).await;
                        Err(cause.unwrap_or_else(|| describe(&status)))
                    }
                }
            };
            match with_timeout(members).await {
                Ok(members) => {
                    check(members.header.as_ref())?;
                    self.learn(&members);
                    return Ok(members);
                }
                Err(reason) => failures.push(format!("{endpoint}: {reason}")),
            }
        }
        Err(Failure::Client(Error::Unreachable(failures.join("; "))))
    }

    /// Allocates the ids of `count` new regions with one peer each, 1024 at most, above `used`.
    pub(crate) async fn allocate_regions(
        &self,
        count: u32,
        used: u64,
    ) -> Result<Vec<SplitId>, Failure> {
        let leader = self.members().await?.leader.unwrap_or_default();
        let region =
            Some(Region { id: used.max(1), peers: vec![Peer::default()], ..Region::default() });
        let request = AskBatchSplitRequest { header: self.header(), region, split_count: count };
        let answer = with_timeout(async {
            let url = leader.client_urls.first().ok_or("the schedulers have no leader")?;
            let answer =
                PdClient::new(connect_lazily(url, &self.security)?).ask_batch_split(request).await;
            answer.map_err(|status| describe(&status))
        });
        let answer = answer.await.map_err(Error::Unreachable)?.into_inner();
        check(answer.header.as_ref())?;
        Ok(answer.ids)
    }

    /// Asks for the state of garbage collection, and for a change if there is one.
    pub(crate) async fn gc(&self, change: Option<Change>) -> Result<GcResponse, Failure> {
        let request = &GcRequest { header: self.header(), change, idle: false };
        self.call(|mut client: Operations| async move { client.gc(request.clone()).await }).await
    }

    /// The same schedulers, with another time limit for the attempts of a call.
    pub(crate) fn with_time_limit(self, timeout: Duration) -> Admin {
        Admin { timeout, ..self }
    }

    fn endpoints(&self) -> MutexGuard<'_, Vec<String>> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn learn(&self, members: &GetMembersResponse) {
        let mut endpoints = self.endpoints();
        for url in members.members.iter().flat_map(|member| &member.client_urls) {
            let address = host_port(url);
            if !endpoints.contains(&address) {
                endpoints.push(address);
            }
        }
    }

    /// Calls the leader; retries while there is none or it does not answer.
    pub(crate) async fn call<R, F>(&self, call: impl Fn(Operations) -> F) -> Result<R, Failure>
    where
        R: HasHeader,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        #[expect(clippy::disallowed_methods, reason = "the user's timeout in real time")]
        let started = Instant::now();
        loop {
            let reason = match self.attempt(&call).await {
                Ok(answer) => return Ok(answer),
                Err(Failure::Client(Error::Unreachable(reason))) => reason,
                Err(other) => return Err(other),
            };
            if started.elapsed() + RETRY_DELAY >= self.timeout {
                return Err(Failure::Client(Error::Unreachable(reason)));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt<R, F>(&self, call: impl Fn(Operations) -> F) -> Result<R, Failure>
    where
        R: HasHeader,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let members = self.members().await?;
        let leader = members.leader.iter().flat_map(|leader| &leader.client_urls).next();
        let unreachable = |reason| Failure::Client(Error::Unreachable(reason));
        let leader =
            leader.ok_or_else(|| unreachable("the schedulers have no leader".to_owned()))?;
        let address = host_port(leader);
        let channel = connect_lazily(&address, &self.security).map_err(unreachable)?;
        let client = OperationsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let answer = tokio::time::timeout(CALL_TIMEOUT, call(client)).await;
        let mut answer = match answer {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                let reason = format!("the scheduler at {address} is too old for this command");
                return Err(Failure::Client(Error::Refused(reason)));
            }
            Ok(Err(status)) if status.code() == Code::PermissionDenied => {
                return Err(Failure::Client(Error::Refused(describe(&status))));
            }
            Ok(Err(status)) => {
                return Err(unreachable(format!("{address}: {}", describe(&status))));
            }
            Err(_) => {
                return Err(unreachable(format!("{address}: no answer within {CALL_TIMEOUT:?}")));
            }
        };
        check(answer.take_header().as_ref())?;
        Ok(answer)
    }
}

/// A connection to host:port that is made with the first call.
pub(crate) fn connect_lazily(address: &str, security: &Security) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(format!("http://{}", host_port(address)));
    let endpoint =
        endpoint.map_err(|error| format!("'{address}' is not a valid address: {error}"))?;
    Ok(security.connect_lazy(&endpoint.connect_timeout(Duration::from_secs(1)).tcp_nodelay(true)))
}

/// Whether a server answers at this address that is not a scheduler.
pub(crate) async fn is_store(address: &str, security: &Security) -> bool {
    let members = async {
        let mut client = PdClient::new(connect_lazily(address, security).ok()?);
        client.get_members(GetMembersRequest::default()).await.err()
    };
    let status = tokio::time::timeout(CALL_TIMEOUT, members).await;
    matches!(status, Ok(Some(status)) if status.code() == Code::Unimplemented)
}

/// The message of a gRPC status, or its code if it has none.
pub(crate) fn describe(status: &Status) -> String {
    match status.message() {
        "" => format!("{:?}", status.code()),
        message => message.to_owned(),
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(answer) => answer,
        Err(_) => Err(format!("no answer within {CALL_TIMEOUT:?}")),
    }
}

/// Turns an error in a response header into a failure.
fn check(header: Option<&ResponseHeader>) -> Result<(), Failure> {
    let Some(error) = header.and_then(|header| header.error.as_ref()) else { return Ok(()) };
    Err(match error.r#type() {
        ErrorType::RegionNotFound | ErrorType::EntryNotFound => {
            Failure::NotFound(error.message.clone())
        }
        _ => Failure::Client(Error::Refused(error.message.clone())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(kind: ErrorType) -> Failure {
        let error = proto::pdpb::Error { r#type: kind as i32, message: "no".to_owned() };
        let header = ResponseHeader { cluster_id: 1, error: Some(error) };
        check(Some(&header)).expect_err("an error")
    }

    #[test]
    fn not_found_has_its_own_exit_code() {
        assert_eq!(refused(ErrorType::RegionNotFound).code(), 3);
        assert_eq!(refused(ErrorType::EntryNotFound).code(), 3);
        assert_eq!(refused(ErrorType::InvalidValue).code(), 1);
        assert!(refused(ErrorType::Unknown).to_string().contains("no"));
        assert!(check(Some(&ResponseHeader::default())).is_ok());
    }
}
