//! Connections to single servers, and the description of their failures.

use std::time::Duration;

use client::scheduler::get_members;
use proto::flotillapb::StoreStatusRequest;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use security::{Security, host_port};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

/// Time limit of one call to one scheduler.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Limit of a response. Those that list all regions of a cluster or of a store are large.
pub const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// A long call pings its server at this interval and waits as long for the answer, so it ends soon
/// if the server is frozen.
const PING_TIME: Duration = Duration::from_secs(5);

/// A connection to host:port that is made with the first call.
pub fn connect_lazily(address: &str, security: &Security) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(format!("http://{}", host_port(address)));
    let endpoint =
        endpoint.map_err(|error| format!("'{address}' is not a valid address: {error}"))?;
    let endpoint = endpoint.http2_keep_alive_interval(PING_TIME).keep_alive_timeout(PING_TIME);
    Ok(security.connect_lazy(&endpoint))
}

/// Whether a server answers at this address that is not a scheduler.
pub async fn is_store(address: &str, security: &Security) -> bool {
    let members = async {
        let channel = connect_lazily(address, security).ok()?;
        get_members(proto::channel::Channel::Network(channel)).await.err()
    };
    let status = tokio::time::timeout(CALL_TIMEOUT, members).await;
    matches!(status, Ok(Some(status)) if status.code() == Code::Unimplemented)
}

/// Whether this store of this cluster, and no other, answers at an address.
pub async fn is_store_at(
    address: &str,
    cluster_id: u64,
    store_id: u64,
    security: &Security,
) -> bool {
    let Ok(channel) = connect_lazily(address, security) else { return false };
    let mut client = DiagnosticsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let status = within(CALL_TIMEOUT, client.store_status(StoreStatusRequest {})).await;
    status.is_ok_and(|own| own.cluster_id == cluster_id && own.store_id == store_id)
}

/// The error of the connection, else the message of a gRPC status, else its code.
pub fn describe(status: &Status) -> String {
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

/// The answer to a call that has a time limit.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(answer) => answer.map(Response::into_inner),
        Err(_) => Err(Status::unavailable(format!("no answer within {limit:?}"))),
    }
}
