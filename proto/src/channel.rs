//! What a generated client sends its calls to: a connection, or a server in the same process.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};

/// Makes one call of a server in this process.
pub type InProcess = dyn Fn(Request<Body>) -> BoxFuture<Response<Body>, Status> + Send + Sync;

/// The way to one server. Clones share it.
#[derive(Clone)]
pub enum Channel {
    /// A connection with HTTP/2.
    Network(tonic::transport::Channel),
    /// Calls that pass no socket.
    InProcess(Arc<InProcess>),
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Response<Body>, Status>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        match self {
            Channel::Network(channel) => channel.poll_ready(context).map_err(status_of),
            Channel::InProcess(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Channel::Network(channel) => {
                let response = channel.call(request);
                Box::pin(async { response.await.map_err(status_of) })
            }
            Channel::InProcess(call) => call(request),
        }
    }
}

fn status_of(error: tonic::transport::Error) -> Status {
    Status::from_error(error.into())
}

impl fmt::Debug for Channel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Channel::Network(channel) => channel.fmt(formatter),
            Channel::InProcess(_) => formatter.write_str("InProcess"),
        }
    }
}
