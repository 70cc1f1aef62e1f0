//! Checks that each call is [declared](crate::call_table), that the role of its caller suffices,
//! that it is a call of gRPC, and that no web page has caused it.

use std::future::{Ready, ready};
use std::task::{Context, Poll};

use futures::future::Either;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::members_only;
use crate::call_table::declaration;
use crate::connection::caller::Caller;
use crate::connection::web_pages;
use crate::declaration::Declaration;
use crate::refusals::{is_grpc, plain_response};

fn check<B>(request: &http::Request<B>, declared: Declaration) -> Result<(), Status> {
    let caller = request.extensions().get::<Caller>();
    let caller = caller.ok_or_else(|| Status::unauthenticated("the caller is unknown"))?;
    let path = request.uri().path();
    members_only::check(caller, path, declared)?;
    caller.require(declared.right, path)
}

/// A refusal of gRPC has the HTTP status 200, which the reader of a page would take for success.
fn refuse<B>(request: &http::Request<B>, refusal: Status) -> http::Response<Body> {
    if is_grpc(request.headers()) {
        return refusal.into_http();
    }
    plain_response(http::StatusCode::FORBIDDEN, refusal.message())
}

/// Any web page can make a browser send such a request, with the certificate that the browser
/// holds. It cannot make it send the content type of gRPC.
fn calls_method_without_grpc<B>(request: &http::Request<B>) -> bool {
    if is_grpc(request.headers()) {
        return false;
    }
    let path = request.uri().path();
    let service = path.trim_start_matches('/').split_once('/').map(|(service, _)| service);
    service.is_some_and(|service| service.contains('.'))
}

/// A service in front of all routes of a server.
#[derive(Clone)]
pub struct Authorize<S>(pub S);

impl<S, B> Service<http::Request<B>> for Authorize<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        if let Some(caller) = request.extensions().get()
            && let Err(text) = web_pages::check(caller, request.method(), request.headers())
        {
            return Either::Right(ready(Ok(plain_response(http::StatusCode::FORBIDDEN, &text))));
        }
        let Some(declared) = declaration(request.uri().path()) else {
            // `Limit` adds the text, or makes it a missing page.
            return Either::Right(ready(Ok(Status::unimplemented("").into_http())));
        };
        if calls_method_without_grpc(&request) {
            let text = "this is a method of gRPC, and needs the content type application/grpc";
            let status = http::StatusCode::UNSUPPORTED_MEDIA_TYPE;
            return Either::Right(ready(Ok(plain_response(status, text))));
        }
        match check(&request, declared) {
            Ok(()) => Either::Left(self.0.call(request)),
            Err(refusal) => Either::Right(ready(Ok(refuse(&request, refusal)))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::call::limit::is_unimplemented;

    #[test]
    fn only_methods_need_the_content_type_of_grpc() {
        let is_refused = |path, content_type| {
            let request = http::Request::post(path).header("content-type", content_type);
            calls_method_without_grpc(&request.body(()).unwrap())
        };
        for path in ["/tikvpb.Tikv/RawDeleteRange", "/flotilla.Operations/Config"] {
            assert!(is_refused(path, "text/plain") && is_refused(path, ""));
            assert!(is_refused(path, "text/plain; application/grpc"));
            assert!(!is_refused(path, "application/grpc"));
            assert!(!is_refused(path, "application/grpc+proto"));
        }
        for path in ["/", "/page.css", "/api/v1/status", "/metrics"] {
            assert!(!is_refused(path, "text/plain"), "{path}");
        }
    }

    struct Unreached;

    impl Service<http::Request<()>> for Unreached {
        type Response = http::Response<Body>;
        type Error = Infallible;
        type Future = Ready<Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: http::Request<()>) -> Self::Future {
            panic!("{} has reached the routes", request.uri());
        }
    }

    #[tokio::test]
    async fn an_undeclared_call_reaches_no_route() {
        for path in ["/tikvpb.Tikv/Coprocessor", "/pdpb.PD/GetSecret", "/api/v1/other", "/livezz"] {
            let request = http::Request::post(path).header("content-type", "application/grpc");
            let Ok(response) = Authorize(Unreached).call(request.body(()).unwrap()).await;
            assert!(is_unimplemented(&response), "{path}");
        }
    }
}
