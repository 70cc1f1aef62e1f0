//! The link against a server in this process, which works, fails, or does not implement the stream.

use std::convert::Infallible;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use proto::kvrpcpb::{RawGetRequest, RawGetResponse};
use proto::tikvpb::batch_commands_response::Response as BatchedResponse;
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService, StreamingService, UnaryService};
use tonic::{Request as GrpcRequest, Response, Status};
use tonic_prost::ProstCodec;

use super::*;

/// How the server handles the stream.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    /// Returns the key of each request as the value, in reverse order.
    Echo,
    /// Ends the stream after the first message.
    HangUp,
    /// Reads requests and never responds.
    NoResponse,
    /// Only implements unary calls.
    NoStream,
}

#[derive(Clone)]
struct FakeStore {
    behavior: Behavior,
    messages: Arc<AtomicUsize>,
}

type ResponseStream = Pin<Box<dyn Stream<Item = Result<BatchCommandsResponse, Status>> + Send>>;
type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

fn echo(cmd: RequestCmd) -> RawGetResponse {
    let RequestCmd::RawGet(get) = cmd else { panic!("only gets are sent here") };
    RawGetResponse { value: get.key, ..RawGetResponse::default() }
}

impl StreamingService<BatchCommandsRequest> for FakeStore {
    type Response = BatchCommandsResponse;
    type ResponseStream = ResponseStream;
    type Future = BoxFuture<Result<Response<ResponseStream>, Status>>;

    fn call(&mut self, request: GrpcRequest<Streaming<BatchCommandsRequest>>) -> Self::Future {
        let FakeStore { behavior, messages } = self.clone();
        assert!(request.metadata().contains_key(CLIENT_METADATA_KEY), "the library says who it is");
        let requests = request.into_inner();
        let answers = requests.filter_map(move |batch| {
            messages.fetch_add(1, Ordering::SeqCst);
            let answer = batch.map(|BatchCommandsRequest { requests, request_ids }| {
                let answered = requests.into_iter().map(|request| BatchedResponse {
                    cmd: Some(ResponseCmd::RawGet(echo(request.cmd.expect("a command")))),
                });
                BatchCommandsResponse {
                    responses: answered.rev().collect(),
                    request_ids: request_ids.into_iter().rev().collect(),
                    ..BatchCommandsResponse::default()
                }
            });
            let answer = match behavior {
                Behavior::Echo | Behavior::NoStream => Some(answer),
                Behavior::HangUp => Some(Err(Status::unavailable("enough"))),
                Behavior::NoResponse => None,
            };
            std::future::ready(answer)
        });
        Box::pin(std::future::ready(Ok(Response::new(Box::pin(answers) as ResponseStream))))
    }
}

impl UnaryService<RawGetRequest> for FakeStore {
    type Response = RawGetResponse;
    type Future = BoxFuture<Result<Response<RawGetResponse>, Status>>;

    fn call(&mut self, request: GrpcRequest<RawGetRequest>) -> Self::Future {
        let answer = echo(RequestCmd::RawGet(request.into_inner()));
        Box::pin(std::future::ready(Ok(Response::new(answer))))
    }
}

impl NamedService for FakeStore {
    const NAME: &'static str = "tikvpb.Tikv";
}

impl Service<http::Request<Body>> for FakeStore {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let fake = self.clone();
        Box::pin(async move {
            let answer = match request.uri().path() {
                "/tikvpb.Tikv/BatchCommands" if fake.behavior != Behavior::NoStream => {
                    let codec =
                        ProstCodec::<BatchCommandsResponse, BatchCommandsRequest>::default();
                    Grpc::new(codec).streaming(fake, request).await
                }
                "/tikvpb.Tikv/RawGet" => {
                    let codec = ProstCodec::<RawGetResponse, RawGetRequest>::default();
                    Grpc::new(codec).unary(fake, request).await
                }
                path => Status::unimplemented(path.to_owned()).into_http(),
            };
            Ok(answer)
        })
    }
}

/// Starts a server that runs as long as the runtime. Returns its address and the number of stream
/// messages it has read.
async fn serve(behavior: Behavior) -> (String, Arc<AtomicUsize>) {
    let messages = Arc::new(AtomicUsize::new(0));
    let fake = FakeStore { behavior, messages: Arc::clone(&messages) };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let incoming = tonic::transport::server::TcpIncoming::from(listener);
    let server = tonic::transport::Server::builder().add_service(fake);
    tokio::spawn(server.serve_with_incoming(incoming));
    (address, messages)
}

const TIMEOUT: Duration = Duration::from_secs(120);

async fn get(link: &Link, key: String, timeout: Duration) -> Result<String, LinkError> {
    let request = RawGetRequest { key: key.into(), ..RawGetRequest::default() };
    match link.send(RequestCmd::RawGet(request), 64, timeout).await? {
        ResponseCmd::RawGet(r) => Ok(String::from_utf8(r.value.to_vec()).expect("ours")),
        other => panic!("unexpected response {other:?}"),
    }
}

#[tokio::test]
async fn concurrent_requests_share_messages() {
    let (address, messages) = serve(Behavior::Echo).await;
    let link = Link::open(&address, &Security::default());
    let gets = (0..1_000).map(|n| get(&link, format!("key{n}"), TIMEOUT));
    let answers = futures::future::join_all(gets).await;
    for (n, answer) in answers.into_iter().enumerate() {
        assert_eq!(answer, Ok(format!("key{n}")));
    }
    let messages = messages.load(Ordering::SeqCst);
    assert!(messages < 100, "{messages} messages for a thousand requests");
    assert!(!link.is_broken());
}

#[tokio::test]
async fn stores_without_the_stream_get_unary_calls() {
    let (address, messages) = serve(Behavior::NoStream).await;
    let link = Link::open(&address, &Security::default());
    // The refused stream may have taken the first request, which then fails as not sent.
    if let Err(refused) = get(&link, "first".to_owned(), TIMEOUT).await {
        assert!(!refused.sent, "{refused:?}");
    }
    for n in 0..3 {
        assert_eq!(get(&link, format!("key{n}"), TIMEOUT).await, Ok(format!("key{n}")));
    }
    assert!(!link.is_broken());
    assert_eq!(messages.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_broken_link_reports_whether_a_request_may_have_been_sent() {
    let (address, _) = serve(Behavior::HangUp).await;
    let link = Link::open(&address, &Security::default());
    let lost = get(&link, "key".to_owned(), TIMEOUT).await.unwrap_err();
    assert!(lost.sent && lost.reason.contains("enough"), "{lost:?}");
    let late = get(&link, "key".to_owned(), TIMEOUT).await.unwrap_err();
    assert!(!late.sent && link.is_broken(), "{late:?}");
}

#[tokio::test]
async fn a_refused_connection_means_that_nothing_was_sent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    drop(listener);
    let broken = get(&Link::open(&address, &Security::default()), "key".to_owned(), TIMEOUT)
        .await
        .unwrap_err();
    assert!(!broken.sent && broken.reason.contains("refused"), "{broken:?}");
}

#[tokio::test]
async fn a_timeout_removes_the_request() {
    let (address, messages) = serve(Behavior::NoResponse).await;
    let link = Link::open(&address, &Security::default());
    let silent = get(&link, "key".to_owned(), Duration::from_millis(300)).await.unwrap_err();
    // The server may count a message after the timeout.
    assert!(silent.sent || messages.load(Ordering::SeqCst) == 0);
    let outbox = link.0.0.0.lock();
    assert!(outbox.in_flight.is_empty() && outbox.waiting.is_empty());
}
