//! The answer of a server to `/metrics`.

use metrics::Exposition;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Response, header};

/// Beside the text, the response carries the page itself, which a node merges with the others.
pub fn metrics_response(page: Exposition) -> Response<Body> {
    let mut response = Response::new(Body::new(page.clone().finish()));
    let content_type = HeaderValue::from_static(metrics::CONTENT_TYPE);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response.extensions_mut().insert(page);
    response
}
