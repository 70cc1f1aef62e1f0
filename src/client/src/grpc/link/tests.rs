//! A link against a server in this process.

use std::sync::atomic::{AtomicUsize, Ordering};

use proto::kvrpcpb::{RawGetRequest, RawGetResponse};
use proto::tikvpb::batch_commands_response::Response as BatchedResponse;

use super::*;
use crate::test_server::{self, Call, listen, not_served, streaming};

/// How the server handles the stream.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    /// Returns the key of each request as the value, in reverse order.
    Echo,
    /// Ends the stream after the first message.
    HangUp,
    /// Reads requests and never responds.
    NoResponse,
    /// Does not implement the stream.
    NoStream,
}

fn echo(get: RawGetRequest) -> RawGetResponse {
    RawGetResponse { value: get.key, ..RawGetResponse::default() }
}

fn echo_batch(batch: BatchCommandsRequest) -> BatchCommandsResponse {
    let responses = batch.requests.into_iter().map(|request| {
        let Some(RequestCmd::RawGet(get)) = request.cmd else { panic!("only gets are sent here") };
        BatchedResponse { cmd: Some(ResponseCmd::RawGet(echo(get))) }
    });
    let request_ids = batch.request_ids.into_iter().rev().collect();
    BatchCommandsResponse {
        responses: responses.rev().collect(),
        request_ids,
        ..Default::default()
    }
}

/// Starts a server that runs as long as the runtime. Returns its address and the number of
/// stream messages it has read.
async fn serve(behavior: Behavior) -> (String, Arc<AtomicUsize>) {
    let messages = Arc::new(AtomicUsize::new(0));
    let (listener, address) = listen().await;
    let counted = Arc::clone(&messages);
    let respond = move |batch: Result<BatchCommandsRequest, Status>| {
        counted.fetch_add(1, Ordering::SeqCst);
        std::future::ready(match behavior {
            Behavior::Echo | Behavior::NoStream => Some(batch.map(echo_batch)),
            Behavior::HangUp => Some(Err(Status::unavailable("enough"))),
            Behavior::NoResponse => None,
        })
    };
    test_server::serve(listener, move |call: Call| match call.uri().path() {
        "/tikvpb.Tikv/BatchCommands" if behavior != Behavior::NoStream => {
            assert!(call.headers().contains_key(CLIENT_METADATA_KEY), "the library names itself");
            let respond = respond.clone();
            // The first message is the greeting.
            streaming(call, move |batches| batches.skip(1).filter_map(respond.clone()))
        }
        _ => not_served(&call),
    });
    (address, messages)
}

const TIMEOUT: Duration = Duration::from_secs(120);

async fn get(link: &Link, key: String, timeout: Duration) -> Result<String, NoResponse> {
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
async fn a_server_without_the_stream_breaks_the_link() {
    let (address, _) = serve(Behavior::NoStream).await;
    let link = Link::open(&address, &Security::default());
    let refused = get(&link, "key".to_owned(), TIMEOUT).await.unwrap_err();
    assert_eq!(refused.reason, "Unimplemented: /tikvpb.Tikv/BatchCommands");
    assert!(!refused.sent && link.is_broken(), "{refused:?}");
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
    let (listener, address) = listen().await;
    drop(listener);
    let broken = get(&Link::open(&address, &Security::default()), "key".to_owned(), TIMEOUT)
        .await
        .unwrap_err();
    assert!(!broken.sent && broken.reason.contains("refused"), "{broken:?}");
}

#[tokio::test]
async fn nothing_is_sent_on_a_connection_that_is_never_served() {
    let (listener, address) = listen().await;
    let link = Link::open(&address, &Security::default());
    let silent = get(&link, "key".to_owned(), Duration::from_millis(300)).await.unwrap_err();
    assert!(!silent.sent, "{silent:?}");
    drop(listener);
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

#[tokio::test]
async fn a_request_that_is_dropped_while_it_waits_is_never_sent() {
    let (_never_accepting, address) = listen().await;
    let link = Link::open(&address, &Security::default());
    drop(link.clone().start(RequestCmd::RawGet(RawGetRequest::default()), 64));
    assert!(link.0.0.0.lock().waiting.is_empty());
}

#[tokio::test]
async fn a_connection_that_only_acknowledges_packets_breaks() {
    let (_never_accepting, address) = listen().await;
    let link = Link::open(&address, &Security::default());
    let dead = get(&link, "key".to_owned(), TIMEOUT).await.unwrap_err();
    assert_eq!(dead.reason, "the connection has been silent for 7s");
}
