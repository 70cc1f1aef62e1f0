//! The links among gateways, over gRPC: the service `Writer`, and the connections to it.

use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use futures::channel::mpsc::UnboundedReceiver;
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use security::{Security, interface_to};
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status, Streaming};

use super::config::Config;
use super::encoding::{Frames, respond};
use super::service::Service;
use super::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use crate::api::link::writer_client::WriterClient;
use crate::api::link::writer_server::Writer;
use crate::api::link::{FromWriter, ToWriter};
use crate::core::{ChannelResponses, Network, serve_channel};

/// These pings end a broken bulk channel, which the gateways only stop using.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

#[tonic::async_trait]
impl Writer for Service {
    type ForwardStream = BoxStream<'static, Result<FromWriter, Status>>;

    async fn forward(
        &self,
        request: Request<Streaming<ToWriter>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let (call, requests) = self.admit("Forward", request)?;
        // The channel ends with its first error.
        let requests = requests.scan((), |(), request| ready(request.ok()));
        let responses = self.stream(call, |service, caller, responses| async move {
            serve_channel(&service.gateway, caller.rights(), requests, &responses).await
        });
        Ok(respond(responses.map_ok(|message| Frames::of_message(&message))))
    }
}

pub(super) struct GrpcNetwork {
    address: String,
    security: Security,
}

impl GrpcNetwork {
    /// A gateway that listens on all interfaces names the one by which it reaches the cluster.
    pub(super) async fn new(config: &Config, at: SocketAddr) -> GrpcNetwork {
        let mut address = config.advertised(at);
        if config.lacks_address(at) {
            let found = interface_to(&config.schedulers, at.ip()).await;
            address =
                found.map(|ip| SocketAddr::new(ip, at.port()).to_string()).unwrap_or_default();
        }
        GrpcNetwork { address, security: config.security.clone() }
    }
}

impl Network for GrpcNetwork {
    fn address(&self) -> String {
        self.address.clone()
    }

    fn connect(&self, address: &str, requests: UnboundedReceiver<ToWriter>) -> ChannelResponses {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let security = self.security.clone();
        let opening = async move {
            let endpoint = endpoint
                .map_err(|error| Status::from_error(error.into()))?
                .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
                .keep_alive_timeout(KEEPALIVE_TIMEOUT)
                .keep_alive_while_idle(true)
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .tcp_nodelay(true);
            let client = WriterClient::new(security.connect_lazy(&endpoint));
            // The follower has reserved the memory of each result before it has sent the call.
            let opened = client.max_decoding_message_size(usize::MAX).forward(requests).await?;
            Ok(opened.into_inner())
        };
        opening.try_flatten_stream().map_err(|status: Status| status.message().to_owned()).boxed()
    }
}
