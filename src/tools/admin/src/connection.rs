//! Connections to single servers, and the description of their failures.

use std::time::Duration;

use client::scheduler::get_members;
use security::{Security, host_port};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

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
    Ok(security.connect_lazy(&endpoint.connect_timeout(Duration::from_secs(1)).tcp_nodelay(true)))
}

/// Whether a server answers at this address that is not a scheduler.
pub async fn is_store(address: &str, security: &Security) -> bool {
    let members = async { get_members(connect_lazily(address, security).ok()?).await.err() };
    let status = tokio::time::timeout(CALL_TIMEOUT, members).await;
    matches!(status, Ok(Some(status)) if status.code() == Code::Unimplemented)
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
