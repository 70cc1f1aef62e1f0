//! etcd's API as JSON over HTTP.
//!
//! A request becomes a call of the gateway's own gRPC services, within the process, so both kinds
//! of clients pass the same checks. `routes` finds the method, and `messages` translates by its
//! descriptors. Each response of a stream is one line and one chunk, as some clients require.

mod messages;
pub(super) mod routes;

use admission::{etcd_json_route, map_sent_body, streamed_lines};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use futures::{StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use tonic::body::Body;
use tonic::{Status, Streaming};

use self::messages::{JsonDecoder, error_of, request_of, requests_of};
use self::routes::{ROUTES, Route};

const JSON: &str = "application/json";
/// A header of HTTP with this prefix becomes metadata of the call.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// An extension of a call that has arrived as JSON.
#[derive(Clone, Copy)]
pub(super) struct FromJson;

/// `call` executes a call of gRPC.
pub(super) async fn serve<F: Future<Output = Response<Body>>>(
    request: Request<Body>,
    call: impl FnOnce(Request<Body>) -> F,
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let route = match find_route(&parts) {
        Ok(route) => route,
        Err(status) => return refusal(&status, false),
    };
    let answering = async {
        let request = as_grpc(route, parts, body).await?;
        as_json(route, call(request).await).await
    };
    answering.await.unwrap_or_else(|status| refusal(&status, route.method.is_server_streaming()))
}

fn find_route(request: &Parts) -> Result<&'static Route, Status> {
    let upgrade = request.headers.get(header::UPGRADE);
    if upgrade.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket")) {
        return Err(Status::unimplemented(
            "Flotilla has no WebSocket: send a POST to this path and read its response line by \
             line, or use gRPC",
        ));
    }
    let route = etcd_json_route(request.uri.path()).and_then(|path| ROUTES.get(path));
    let route = route.ok_or_else(|| Status::not_found("Not Found"))?;
    if request.method != Method::POST {
        return Err(Status::unimplemented("Method Not Allowed"));
    }
    Ok(route)
}

async fn as_grpc(route: &Route, mut parts: Parts, body: Body) -> Result<Request<Body>, Status> {
    let input = route.method.input();
    let body = match route.method.is_client_streaming() {
        true => Body::new(StreamBody::new(requests_of(body, input).map_ok(Frame::data))),
        false => Body::new(Full::new(request_of(&body.collect().await?.to_bytes(), input)?)),
    };
    parts.uri = route.uri.clone();
    parts.headers = metadata_of(&parts.headers);
    parts.extensions.insert(FromJson);
    Ok(Request::from_parts(parts, body))
}

fn metadata_of(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = name.as_str();
        let name = name.strip_prefix(METADATA_PREFIX).unwrap_or(name);
        let known = ["authorization", "token", "hasleader", "host"];
        if let Some(known) = known.into_iter().find(|known| *known == name) {
            metadata.insert(known, value.clone());
        }
    }
    metadata
}

/// A stream that fails before its first response gets the HTTP status of its error.
async fn as_json(route: &Route, mut answer: Response<Body>) -> Result<Response<Body>, Status> {
    if let Some(failure) = Status::from_header_map(answer.headers()) {
        return Err(failure);
    }
    let mut body = Body::empty();
    map_sent_body(&mut answer, |sent| std::mem::replace(&mut body, sent));
    let is_stream = route.method.is_server_streaming();
    let decoder = JsonDecoder { output: route.method.output(), is_stream };
    let mut texts = Streaming::new_response(decoder, body, StatusCode::OK, None, Some(usize::MAX));
    let first = texts.message().await?.unwrap_or_default();
    if !is_stream {
        let mut response = response_with(Body::new(Full::new(first)));
        // The memory of the result stays reserved until it is sent.
        *response.extensions_mut() = std::mem::take(answer.extensions_mut());
        return Ok(response);
    }
    let later = texts.map(|text| text.unwrap_or_else(|status| error_of(&status, true)));
    Ok(streamed_lines(JSON, stream::iter([first]).chain(later)))
}

pub(super) fn refusal(status: &Status, is_stream: bool) -> Response<Body> {
    let mut response = response_with(Body::new(Full::new(error_of(status, is_stream))));
    *response.status_mut() = admission::http_status(status.code());
    response
}

fn response_with(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let content_type = HeaderValue::from_static(JSON);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
