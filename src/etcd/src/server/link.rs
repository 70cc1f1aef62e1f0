//! The links among gateways, over gRPC: the service `Writer`, and the connections to it.

use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use futures::channel::mpsc::UnboundedReceiver;
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use security::{Security, interface_to};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

use super::config::Config;
use super::encoding::{Frames, respond};
use super::service::Service;
use crate::api::Empty;
use crate::api::link::writer_client::WriterClient;
use crate::api::link::writer_server::Writer;
use crate::api::link::{FromWriter, Hello, ToWriter};
use crate::core::{ChannelResponses, Network, serve_channel};

pub(super) const STREAM_WINDOW_BYTES: u32 = 4 << 20;
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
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
        let (call, requests) = self.admit("Forward", request).await?;
        // The writer pushes its records, and believes the logins that it is told.
        call.caller.require_admin_or_gateway("Forward")?;
        // The channel ends with its first error.
        let requests = requests.scan((), |(), request| ready(request.ok()));
        let responses = self.stream(call, |service, call, responses| async move {
            serve_channel(&service.gateway, call.caller.rights(), requests, &responses).await
        });
        Ok(respond(responses.map_ok(|message| Frames::of_message(&message))))
    }

    async fn take_over(&self, request: Request<Hello>) -> Result<Response<Empty>, Status> {
        let (call, handover) = self.admit("TakeOver", request).await?;
        call.caller.require_admin_or_gateway("TakeOver")?;
        let taking_over = async {
            self.gateway.check_handover(call.caller.rights(), &handover).await?;
            if let Some(nodes) = &self.members.nodes {
                // The scheduler refuses if this node leads already. The gateway writes in any case.
                let _ = nodes.attract_log(&self.config.prefix).await;
            }
            self.gateway.appoint().await
        };
        self.finish(&call, Box::pin(taking_over).await).map(|_| Response::new(Empty {}))
    }
}

pub(super) async fn ask_to_take_over(
    address: &str,
    security: &Security,
    handover: Hello,
) -> Result<(), Status> {
    client_of(address, security)?.take_over(handover).await.map(drop)
}

fn client_of(address: &str, security: &Security) -> Result<WriterClient<Channel>, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Status::from_error(error.into()))?
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .tcp_nodelay(true);
    Ok(WriterClient::new(security.connect_lazy(&endpoint)))
}

pub(super) struct GrpcNetwork {
    address: String,
    security: Security,
}

impl GrpcNetwork {
    /// A gateway that listens on all interfaces names the one by which it reaches the cluster.
    pub(super) async fn new(config: &Config, at: SocketAddr) -> GrpcNetwork {
        let mut address = config.advertised(at);
        if config.has_only_client_port() {
            address.clear();
        } else if config.lacks_address(at) {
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
        let client = client_of(address, &self.security);
        let opening = async move {
            // The forwarding gateway has reserved the memory of each result before the call.
            let opened = client?.max_decoding_message_size(usize::MAX).forward(requests).await?;
            Ok(opened.into_inner())
        };
        opening.try_flatten_stream().map_err(|status: Status| status.message().to_owned()).boxed()
    }
}
