//! Tests of `BatchCommands` streams.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use futures::stream;
use proto::tikvpb::batch_commands_request as request;
use proto::tikvpb::{BatchCommandsEmptyRequest, BatchCommandsRequest, BatchCommandsResponse};
use tonic::Status;

use super::super::response_queue::ResponseCmd;
use super::*;
use proto::tikvpb::batch_commands_request::request::Cmd;

fn batch(commands: Vec<(u64, Cmd)>) -> BatchCommandsRequest {
    let (request_ids, requests) =
        commands.into_iter().map(|(id, cmd)| (id, request::Request { cmd: Some(cmd) })).unzip();
    BatchCommandsRequest { requests, request_ids }
}

fn put(key: &str, value: &str) -> Cmd {
    Cmd::RawPut(RawPutRequest { key: bytes(key), value: bytes(value), ..Default::default() })
}

fn get(key: &str) -> Cmd {
    Cmd::RawGet(RawGetRequest { key: bytes(key), ..Default::default() })
}

/// The responses as (id, command) in the order of arrival, and the status that ended the stream.
async fn serve(
    store: &Store,
    batches: Vec<BatchCommandsRequest>,
) -> (Vec<(u64, ResponseCmd)>, Option<Status>) {
    let requests = stream::iter(batches.into_iter().map(Ok));
    let responses = store.stream(ClientKind::Tikv, requests);
    collect(responses).await
}

/// Sends one command and returns its response.
async fn ask(store: &Store, cmd: Cmd) -> ResponseCmd {
    let (mut responses, end) = serve(store, vec![batch(vec![(1, cmd)])]).await;
    assert!(end.is_none() && responses.len() == 1, "{responses:?}, {end:?}");
    responses.remove(0).1
}

async fn collect(
    responses: impl futures::Stream<Item = Result<BatchCommandsResponse, Status>>,
) -> (Vec<(u64, ResponseCmd)>, Option<Status>) {
    let mut commands = Vec::new();
    let mut responses = std::pin::pin!(responses);
    let deadline = Duration::from_secs(120);
    while let Some(response) =
        tokio::time::timeout(deadline, responses.next()).await.expect("the stream makes progress")
    {
        let BatchCommandsResponse { responses, request_ids, .. } = match response {
            Ok(response) => response,
            Err(status) => return (commands, Some(status)),
        };
        assert_eq!(responses.len(), request_ids.len());
        let message = responses.into_iter().map(|response| response.cmd.expect("a command"));
        commands.extend(request_ids.into_iter().zip(message));
    }
    (commands, None)
}

#[tokio::test]
async fn every_request_is_answered_once_under_its_id() {
    let store = Store::new();
    store.put("k", "old").await;
    let writes = (0..500).map(|id| (id, put(&format!("key{id}"), "v"))).collect();
    let reads = (500..1000).map(|id| (id, get("k"))).collect();
    let (responses, end) = serve(&store, vec![batch(writes), batch(reads)]).await;
    assert!(end.is_none(), "{end:?}");
    let mut ids: Vec<u64> = responses.iter().map(|(id, _)| *id).collect();
    ids.sort_unstable();
    assert_eq!(ids, (0..1000).collect::<Vec<_>>());
    for (id, answer) in responses {
        match answer {
            ResponseCmd::RawPut(response) => {
                assert!(id < 500);
                assert_eq!(response, RawPutResponse::default());
            }
            ResponseCmd::RawGet(response) => {
                assert!(id >= 500);
                assert_eq!(text(&response.value), "old");
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(store.get("key499").await.as_deref(), Some("v"));
}

#[tokio::test]
async fn lease_reads_are_answered_in_parts_while_the_rest_is_read() {
    let store = Store::new();
    let reads: Vec<_> = (0..300).map(|id| (id, get("k"))).collect();
    let requests = stream::iter([Ok(batch(reads))]);
    let mut responses = store.stream(ClientKind::Tikv, requests);
    let mut parts = Vec::new();
    while let Some(message) = responses.next().await {
        parts.push(message.unwrap().request_ids);
        if parts.concat().len() < 300 {
            let next = std::future::poll_fn(|cx| Poll::Ready(responses.poll_next_unpin(cx))).await;
            assert!(next.is_pending(), "the connection cannot write in between");
        }
    }
    assert_eq!(parts.concat(), (0..300).collect::<Vec<_>>());
    assert_eq!(parts.len(), 10);
}

#[tokio::test]
async fn a_stream_keeps_its_turn_between_the_parts() {
    let store = Store::new();
    // With responses of this size, a stream gives way after each.
    store.put("large", &"x".repeat(300 << 10)).await;
    let large = stream::repeat_with(|| Ok(batch(vec![(1, get("large"))])));
    let mut other = store.stream(ClientKind::Tikv, large);
    let turns = Arc::new(AtomicUsize::new(0));
    let counted = turns.clone();
    let other = tokio::spawn(async move {
        while other.next().await.is_some() {
            counted.fetch_add(1, Ordering::SeqCst);
            wake_as_h2_does().await;
        }
    });
    let reads = batch((0..480).map(|id| (id, get("k"))).collect());
    let responses = store.stream(ClientKind::Tikv, stream::iter([Ok(reads)]));
    let read = tokio::spawn(async move { (responses.count().await, turns.load(Ordering::SeqCst)) });
    let (parts, turns) = read.await.unwrap();
    other.abort();
    assert!(parts >= 15 && turns <= 2, "{turns} turns of the other stream in {parts} parts");
}

#[tokio::test]
async fn an_invalid_request_does_not_affect_others() {
    let store = Store::new();
    let cf = "nope".to_owned();
    let scan = Cmd::RawScan(RawScanRequest { cf, ..Default::default() });
    let long_key = put(&"k".repeat(10_000), "v");
    let (responses, end) = serve(&store, vec![batch(vec![(7, long_key), (8, scan)])]).await;
    assert!(end.is_none(), "{end:?}");
    for (id, answer) in responses {
        match (id, answer) {
            (7, ResponseCmd::RawPut(response)) => assert!(response.error.contains("KEY_BYTES_MAX")),
            (8, ResponseCmd::RawScan(response)) => assert!(response.region_error.is_some()),
            other => panic!("{other:?}"),
        }
    }
}

/// Go's client takes a page with fewer rows than asked for as the end of the region.
#[tokio::test]
async fn a_large_scan_is_truncated_only_for_our_own_client() {
    let store = Store::new();
    let value = "x".repeat(1 << 20);
    for key in ["a", "b", "c", "d", "e"] {
        store.put(key, &value).await;
    }
    let scan = || Cmd::RawScan(RawScanRequest { limit: 5, ..Default::default() });
    let keys = |response| match response {
        ResponseCmd::RawScan(RawScanResponse { region_error: None, kvs, .. }) => {
            kvs.iter().map(|pair| text(&pair.key)).collect::<String>()
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(keys(ask(&store, scan()).await), "abcde");
    let requests = stream::iter([Ok(batch(vec![(1, scan())]))]);
    let responses = store.stream(ClientKind::Flotilla, requests);
    let (mut responses, _) = collect(responses).await;
    assert_eq!(keys(responses.remove(0).1), "abc");
}

#[tokio::test]
async fn a_malformed_batch_ends_the_stream() {
    let store = Store::new();
    let mut uneven = batch(vec![(1, get("k"))]);
    uneven.request_ids.push(2);
    let (_, end) = serve(&store, vec![uneven]).await;
    assert_eq!(end.expect("refused").message(), "request_ids has 2 entries for 1 requests");
}

#[tokio::test]
async fn an_unknown_command_gets_an_empty_response_of_its_own() {
    let store = Store::new();
    let mut requests = batch(vec![(3, get("k"))]);
    requests.requests.push(request::Request { cmd: None });
    requests.request_ids.push(4);
    let requests = stream::iter([Ok(requests)]);
    let mut responses = store.stream(ClientKind::Tikv, requests);
    let message = responses.next().await.expect("a response").unwrap();
    assert_eq!(message.request_ids, [3, 4]);
    assert!(matches!(message.responses[0].cmd, Some(ResponseCmd::RawGet(_))));
    assert_eq!(message.responses[1].cmd, None);
    assert!(responses.next().await.is_none());
}

#[tokio::test]
async fn commands_that_are_not_executed_get_an_error_in_their_own_response() {
    let store = Store::new();
    let cases = [
        (Cmd::Coprocessor(Default::default()), "Coprocessor is not supported"),
        (Cmd::Gc(GcRequest {}), "KvGC is not supported"),
        (Cmd::Flush(FlushRequest {}), "KvFlush is not supported"),
        (Cmd::BufferBatchGet(BufferBatchGetRequest {}), "KvBufferBatchGet is not supported"),
        (
            Cmd::FlashbackToVersion(FlashbackToVersionRequest {}),
            "KvFlashbackToVersion is not supported",
        ),
        (
            Cmd::PrepareFlashbackToVersion(PrepareFlashbackToVersionRequest {}),
            "KvPrepareFlashbackToVersion is not supported",
        ),
    ];
    for (cmd, expected) in cases {
        let kind = format!("{cmd:?}").split('(').next().unwrap().to_owned();
        let response = format!("{:?}", ask(&store, cmd).await);
        assert!(response.starts_with(&kind) && response.contains(expected), "{response}");
        assert!(response.contains("region_error: None"), "{response}");
    }
    let status = ask(&store, Cmd::BroadcastTxnStatus(BroadcastTxnStatusRequest {})).await;
    assert!(matches!(status, ResponseCmd::BroadcastTxnStatus(_)));
}

#[tokio::test]
async fn health_feedback_is_attached_to_the_message() {
    let store = Store::new();
    let ask = Cmd::GetHealthFeedback(GetHealthFeedbackRequest::default());
    let requests = stream::iter([Ok(batch(vec![(1, ask)]))]);
    let mut responses = store.stream(ClientKind::Tikv, requests);
    let message = responses.next().await.expect("a response").unwrap();
    assert_eq!(message.health_feedback.expect("attached").slow_score, 1);
}

/// Go's client sends up to 128 commands in one message, each of up to 8 MiB.
#[tokio::test]
async fn one_message_may_hold_more_bytes_than_are_started_at_once() {
    let store = Store::new();
    let value = "x".repeat(1 << 20);
    let puts = (0..100).map(|id| (id, put(&format!("key{id}"), &value))).collect();
    let (responses, end) = serve(&store, vec![batch(puts), batch(vec![(100, get("key99"))])]).await;
    assert!(end.is_none(), "{end:?}");
    assert_eq!(responses.len(), 101);
}

/// 128 scans of one message take long; requests on other streams do not wait for all of them.
#[tokio::test]
async fn a_message_of_scans_gives_way_to_other_streams() {
    let store = Store::new();
    let value = "x".repeat(1 << 20);
    for key in ["a", "b", "c"] {
        store.put(key, &value).await;
    }
    let scan = || Cmd::RawScan(RawScanRequest { limit: 3, ..Default::default() });
    let scans = batch((0..128).map(|id| (id, scan())).collect());
    let handlers = store.handlers.clone();
    let scans = tokio::spawn(async move {
        let requests = stream::iter([Ok(scans)]);
        collect(BatchStream::new(handlers, origin(ClientKind::Tikv), requests)).await.0.len()
    });
    tokio::task::yield_now().await;
    ask(&store, get("a")).await;
    assert!(!scans.is_finished(), "the get is answered before the last scan");
    assert_eq!(scans.await.unwrap(), 128);
}

/// h2 wakes the running task when it grants the capacity for the next message.
async fn wake_as_h2_does() {
    std::future::poll_fn(|cx| {
        cx.waker().wake_by_ref();
        Poll::Ready(())
    })
    .await;
}

/// The runtime looks for events of sockets only now and then while a task wakes itself.
#[tokio::test]
async fn a_busy_stream_lets_the_runtime_poll_sockets() {
    let store = Store::new();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let requests = stream::repeat_with(|| Ok(batch((0..512).map(|id| (id, get("k"))).collect())));
    let mut responses = store.stream(ClientKind::Tikv, requests);
    let answered = Arc::new(AtomicUsize::new(0));
    let counted = answered.clone();
    let busy = tokio::spawn(async move {
        while let Some(message) = responses.next().await {
            counted.fetch_add(message.unwrap().request_ids.len(), Ordering::Relaxed);
            wake_as_h2_does().await;
        }
    });
    listener.accept().await.unwrap();
    let answered = answered.load(Ordering::Relaxed);
    busy.abort();
    // The bound is three turns; 61 polls of the task would answer more.
    assert!(answered < 1600, "the connection was accepted after {answered} requests");
}

#[tokio::test]
async fn a_failed_request_stream_ends_with_its_status() {
    let store = Store::new();
    let requests =
        stream::iter([Err::<BatchCommandsRequest, _>(Status::internal("connection lost"))]);
    let (responses, end) = collect(store.stream(ClientKind::Tikv, requests)).await;
    assert_eq!((responses.len(), end.expect("ended").message()), (0, "connection lost"));
}

#[tokio::test]
async fn an_empty_command_is_answered_at_once() {
    let store = Store::new();
    let empty = BatchCommandsEmptyRequest { test_id: 9, delay_time: 60_000 };
    let (responses, _) = serve(&store, vec![batch(vec![(3, Cmd::Empty(empty))])]).await;
    assert!(
        matches!(&responses[..], [(3, ResponseCmd::Empty(e))] if e.test_id == 9),
        "{responses:?}"
    );
}
