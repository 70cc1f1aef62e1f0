//! Keeps the memory of a large response reserved until it is written to the socket.
//!
//! A handler cannot reach the body that tonic makes of its response. So it puts the reservation
//! ([`keep_until_sent`]), or a body of its own ([`replace_body`]), into the extensions, where this
//! layer finds it. The reservation then belongs to the encoded bytes: hyper drops a body as soon as
//! it has queued its frames.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::{Response, Status};

use crate::response_memory::ReservedMemory;

pub(crate) fn keep_until_sent<R>(response: &mut Response<R>, memory: ReservedMemory) {
    response.extensions_mut().insert(Arc::new(memory));
}

pub(crate) fn replace_body<R>(response: &mut Response<R>, body: Body) {
    response.extensions_mut().insert(Arc::new(Mutex::new(body)));
}

/// Keeps `memory` as long as any part of `data`.
pub(crate) fn with_memory(data: Bytes, memory: impl Send + 'static) -> Bytes {
    struct Owner<M>(Bytes, M);
    impl<M> AsRef<[u8]> for Owner<M> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Owner(data, memory))
}

#[derive(Clone)]
pub(crate) struct KeepMemory<S>(pub(crate) S);

impl<S: NamedService> NamedService for KeepMemory<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<http::Request<B>> for KeepMemory<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>>,
    S::Future: Unpin,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = KeepMemoryFuture<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        KeepMemoryFuture(self.0.call(request))
    }
}

pub(crate) struct KeepMemoryFuture<F>(F);

impl<F, E> Future for KeepMemoryFuture<F>
where
    F: Future<Output = Result<http::Response<Body>, E>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        Pin::new(&mut self.0).poll(cx).map_ok(move_memory)
    }
}

fn move_memory(mut response: http::Response<Body>) -> http::Response<Body> {
    if let Some(body) = response.extensions_mut().remove::<Arc<Mutex<Body>>>() {
        *response.body_mut() = std::mem::take(&mut *body.lock());
    }
    match response.extensions_mut().remove::<Arc<ReservedMemory>>() {
        None => response,
        Some(memory) => response.map(|body| Body::new(BodyWithMemory { body, memory })),
    }
}

struct BodyWithMemory {
    body: Body,
    memory: Arc<ReservedMemory>,
}

impl http_body::Body for BodyWithMemory {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        frame.map_ok(|frame| frame.map_data(|data| with_memory(data, self.memory.clone())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::{Ready, poll_fn, ready};

    use super::*;
    use crate::response_memory::ResponseMemory;

    #[derive(Clone)]
    struct Large(Arc<ResponseMemory>);

    impl Service<http::Request<()>> for Large {
        type Response = http::Response<Body>;
        type Error = Infallible;
        type Future = Ready<Result<http::Response<Body>, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: http::Request<()>) -> Self::Future {
            let mut response = Response::new(());
            keep_until_sent(&mut response, self.0.count(10));
            let (_, (), extensions) = response.into_parts();
            let body = Body::new(axum::body::Body::from("large"));
            let mut response = http::Response::new(body);
            *response.extensions_mut() = extensions;
            ready(Ok(response))
        }
    }

    #[tokio::test]
    async fn memory_is_released_with_the_encoded_bytes() {
        let memory = Arc::new(ResponseMemory::new(10));
        let response = KeepMemory(Large(memory.clone())).call(http::Request::new(())).await;
        let mut body = response.unwrap().into_body();
        let frame = poll_fn(|cx| http_body::Body::poll_frame(Pin::new(&mut body), cx)).await;
        drop(body);
        assert!(memory.is_used_up());
        drop(frame);
        assert!(!memory.is_used_up());
    }
}
