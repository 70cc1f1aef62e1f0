//! Passes a connection on to another server of the cluster, for a caller that reaches no other.
//!
//! The caller has been admitted here like any other. Within the tunnel it makes its own TLS
//! handshake with the target, which therefore applies the caller's rights and limits.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use security::{Address, TUNNEL_OPENED};
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;
use tonic::codegen::http::StatusCode;

use super::{Connection, reply};
use crate::refusals::plain_response;

/// Decides where tunnels may lead.
pub trait TunnelTargets: Send + Sync {
    /// Connects to a server of the cluster, or says why it does not.
    fn connect<'a>(&'a self, target: &'a Address) -> BoxFuture<'a, Result<TcpStream, String>>;
}

pub(super) async fn serve(
    mut connection: Connection,
    request: Bytes,
    target: Address,
    targets: Option<Arc<dyn TunnelTargets>>,
) {
    let connected = match targets {
        Some(targets) => targets.connect(&target).await,
        None => Err("this server opens no tunnels now".to_owned()),
    };
    let mut target = match connected {
        Ok(target) => target,
        Err(reason) => {
            let respond = |_: &_| plain_response(StatusCode::BAD_GATEWAY, &reason);
            return reply::answer_request(connection.socket, request, &respond).await;
        }
    };
    let passing = async {
        connection.write_all(TUNNEL_OPENED).await?;
        connection.flush().await?;
        copy_bidirectional(&mut connection, &mut target).await
    };
    // After an error both connections are closed, which tells their other ends.
    let _ = passing.await;
}
