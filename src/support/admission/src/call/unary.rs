//! Lets a service in front of the routes see the message of a unary call.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, request};

use super::message_body::PREFIX_BYTES;

/// A unary call whose request has been read.
pub struct UnaryCall {
    pub parts: request::Parts,
    /// The message with its prefix.
    frame: Bytes,
}

impl UnaryCall {
    /// Takes a request that has passed [`crate::Limit`], whose body has a frame for each message.
    pub async fn read(request: Request<Body>) -> Result<UnaryCall, Status> {
        let (parts, mut body) = request.into_parts();
        let first = body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok());
        while body.frame().await.transpose()?.is_some() {}
        Ok(UnaryCall { parts, frame: first.unwrap_or_default() })
    }

    pub fn decode<M: prost::Message + Default>(&self) -> Result<M, Status> {
        if self.frame.len() < PREFIX_BYTES {
            return Err(Status::internal("the call has no request"));
        }
        let message = self.frame.slice(PREFIX_BYTES..);
        M::decode(message).map_err(|error| Status::internal(error.to_string()))
    }

    pub fn into_request(self) -> Request<Body> {
        Request::from_parts(self.parts, Body::new(Full::new(self.frame)))
    }
}
