//! What one caller can use of a store or scheduler, and what is left for the others.
#![cfg(feature = "rocksdb")]

use std::io::Write;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Security};
use futures::future::join_all;
use prost::Message;
use proto::kvrpcpb::*;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{GetMembersRequest, RequestHeader, TsoRequest};
use proto::tikvpb::BatchCommandsRequest;
use proto::tikvpb::batch_commands_request::Request;
use proto::tikvpb::batch_commands_request::request::Cmd;
use proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use proto::tikvpb::tikv_client::TikvClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::access::only_region;
use crate::harness::certificates::Certificates;
use crate::harness::http2::{Http2, OpenCall, framed, prefix};
use crate::harness::{Cluster, Layout, ServerProcess, command, patient, wait_for, wait_for_async};

pub(crate) const MIB: usize = 1 << 20;
pub(crate) const WINDOW: u32 = 1 << 20;
/// Marks a connection as a Raft link.
const LINK_WINDOW: u32 = (16 << 20) - 61;
pub(crate) const BATCH: &str = "/tikvpb.Tikv/BatchCommands";
const GET: &str = "/tikvpb.Tikv/RawGet";
const PUT: &str = "/tikvpb.Tikv/RawPut";
const TSO: &str = "/pdpb.PD/Tso";
const REGION: &str = "/pdpb.PD/GetRegion";
/// An access file that admits the certificates of the tests.
const NAMES: &str = "servers = ['store']\nadmins = ['admin']\nread_write = ['client']";

/// A cluster whose only region does not split, and the context of that region.
pub(crate) async fn start(schedulers: usize) -> (Cluster, Client, Option<Context>) {
    let store_args = &["--region-max-bytes=10GiB"];
    let layout = Layout { stores: 1, schedulers, store_args, ..Layout::separate() };
    let cluster = Cluster::start_with(layout).await;
    let client = cluster.client(patient()).await;
    let (_, context) = only_region(&client).await;
    (cluster, client, context)
}

/// Sends bytes, and reads until the server closes the connection.
async fn http(process: &ServerProcess, request: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(process.address()).await.expect("it listens");
    let mut response = Vec::new();
    // Both fail if the server closes the connection with unread bytes.
    let _ = stream.write_all(request.as_bytes()).await;
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

pub(crate) async fn metric(process: &ServerProcess, name: &str) -> usize {
    wait_for_async(name, async || {
        let page = Security::default().get(process.address(), "/metrics").await.ok()?;
        page.lines().find_map(|line| line.split_once(&format!("_{name} "))?.1.parse().ok())
    })
    .await
}

fn wait_for_log(process: &ServerProcess, text: &str) {
    wait_for(text, || process.log().contains(text).then_some(()));
}

#[track_caller]
fn assert_refused(status: &Status, reason: &str) {
    assert!(status.message().contains(reason), "{reason}: {status}");
    assert_eq!(status.code(), Code::ResourceExhausted);
}

/// Checks the peak of the resident memory, and that the reservations are released.
#[expect(clippy::print_stdout, reason = "`--nocapture` shows the figures")]
pub(crate) async fn assert_memory(process: &ServerProcess, peak_mib_max: u64) {
    let peak = process.peak_memory_bytes() >> 20;
    println!("peak memory of {}: {peak} MiB", process.name);
    assert!(peak <= peak_mib_max, "{}: {peak} MiB", process.name);
    let is_released = async || (metric(process, "call_memory_bytes").await < MIB).then_some(());
    wait_for_async("the release of all memory", is_released).await;
}

pub(crate) fn batch(commands: Vec<Cmd>) -> Bytes {
    let request_ids = (0..commands.len() as u64).collect();
    let requests = commands.into_iter().map(|cmd| Request { cmd: Some(cmd) }).collect();
    framed(&BatchCommandsRequest { requests, request_ids }.encode_to_vec())
}

pub(crate) fn put(context: &Option<Context>, bytes: usize) -> RawPutRequest {
    let context = context.clone();
    let value = vec![7; bytes].into();
    RawPutRequest { context, key: "k".into(), value, ..Default::default() }
}

fn timestamp_request(client: &Client) -> Bytes {
    let header = Some(RequestHeader { cluster_id: client.cluster_id(), ..Default::default() });
    framed(&TsoRequest { header, count: 1, ..Default::default() }.encode_to_vec())
}

/// A compressed message that claims to have `length` bytes.
fn gzip(content: &[u8], length: usize) -> Bytes {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content).expect("memory");
    let mut data = encoder.finish().expect("memory");
    *data.last_chunk_mut().expect("a trailer") = (length as u32).to_le_bytes();
    [prefix(true, data.len()), data].concat().into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_are_too_large_or_too_deep_are_refused_before_they_take_memory() {
    let (mut cluster, client, _) = start(1).await;
    let store = &cluster.stores[0];
    let scheduler = &cluster.schedulers[0];
    let commands = [0x0a, 0].repeat(MIB);
    let nested = framed(&[0x7b; 40]);
    let huge_command = [&prefix(false, 1 << 30), &b"\x0a\xff\xff\xff\x7f"[..], &[0; 99]].concat();
    for (process, path, data, reason) in [
        (store, BATCH, prefix(false, 1025 * MIB).into(), "the limit is 1073741824"),
        (store, BATCH, gzip(&[0; 99], 1 << 30), "the limit is 142606336"),
        (store, BATCH, huge_command.into(), "the limit is 142606336"),
        (store, PUT, prefix(false, 65 * MIB).into(), "the limit is 67108864"),
        (store, PUT, gzip(&[0; 99], 1 << 30), "has 1073741824 bytes"),
        (store, BATCH, framed(&commands), "the decoded request needs"),
        (store, BATCH, gzip(&commands, 2 * MIB), "the decoded request needs"),
        (store, "/tikvpb.Tikv/KvPrewrite", framed(&[0x12, 0].repeat(5 * MIB)), "elements"),
        (store, GET, nested.clone(), "nested"),
        (scheduler, REGION, prefix(false, 5 * MIB).into(), "the limit is 4194304"),
        (scheduler, "/pdpb.PD/QueryRegion", framed(&[0x22, 0].repeat(2 * MIB)), "elements"),
        (scheduler, TSO, nested, "nested"),
    ] {
        let before = metric(process, "limit_refused_total").await;
        let connection = Http2::connect(process.address(), 2, WINDOW).await;
        assert_refused(&connection.open(path, data, false).await.status().await, reason);
        assert_eq!(metric(process, "limit_refused_total").await, before + 1);
        wait_for_log(process, reason);
    }
    let connection = Http2::connect(store.address(), 2, WINDOW).await;
    let understated = connection.call(BATCH, gzip(&commands, 10)).await;
    assert_eq!(understated.message(), "the request is not valid gzip");
    let head = format!("POST /pd/api/v1/stores HTTP/1.0\r\ncontent-length: {}\r\n\r\n", 5 * MIB);
    let response = http(scheduler, &(head + &"x".repeat(4 * MIB + 1))).await;
    assert!(response.contains(" 413 "), "{response}");
    client.put("k", "v").await.unwrap();
    for process in cluster.processes() {
        let response = http(process, &format!("GET / HTTP/1.1\r\na: {}", "x".repeat(65_536))).await;
        assert!(response.contains(" 431 "), "{response}");
        assert!(process.log().contains("127.0.0.2"));
        let link = Http2::connect(process.address(), 2, LINK_WINDOW).await;
        let empty_messages = framed(&[0x22, 0].repeat(MIB));
        let status = link.call("/flotilla.Transport/Raft", empty_messages).await;
        assert_refused(&status, "the decoded request needs");
        assert_memory(process, 128).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_usual_requests_are_served() {
    let (cluster, client, context) = start(1).await;
    let connection = Http2::connect(cluster.stores[0].address(), 2, WINDOW).await;
    // A full batch of client-go.
    let data = batch(vec![Cmd::RawPut(put(&context, MIB)); 128]);
    let stream = connection.open(BATCH, data, false).await;
    wait_for_async("the puts", async || client.get("k").await.unwrap()).await;
    assert_memory(&cluster.stores[0], 384).await;
    drop(stream);

    let mut call = connection.open(PUT, Bytes::new(), false).await;
    for byte in framed(&put(&context, 3).encode_to_vec()) {
        call.body.send_data(vec![byte].into(), false).unwrap();
    }
    call.body.send_data(Bytes::new(), true).unwrap();
    assert_eq!(call.status().await.code(), Code::Ok);
    assert_eq!(client.get("k").await.unwrap().unwrap(), [7; 3][..]);

    let url = format!("http://{}", cluster.stores[0].address());
    let mut store = TikvClient::connect(url).await.unwrap();
    let pair = |key| KvPair { key: format!("{key:0128}").into(), ..KvPair::default() };
    let pairs = (0..8 * MIB / 128).map(pair).collect();
    let request = RawBatchPutRequest { context, pairs, ..Default::default() };
    assert_eq!(store.raw_batch_put(request).await.unwrap().into_inner(), Default::default());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_repeats_a_key_has_a_bounded_result() {
    let (mut cluster, client, context) = start(1).await;
    client.put("k", vec![7; MIB]).await.unwrap();
    let mut txn = client.begin(client::TxnOptions::optimistic()).await.unwrap();
    txn.put("k", vec![7; MIB]).await.unwrap();
    txn.commit().await.unwrap();
    let keys = || vec![Bytes::from("k"); 500];
    let context = || context.clone();
    let ranges = vec![KeyRange::default(); 500];
    let version = client.timestamp().await.unwrap();
    let get = RawBatchGetRequest { context: context(), keys: keys(), cf: String::new() };
    let scan =
        RawBatchScanRequest { context: context(), ranges, each_limit: 1, ..Default::default() };
    let txn_get =
        BatchGetRequest { context: context(), keys: keys(), version, need_commit_ts: false };
    for read in 0..3 {
        // The allocator keeps what the last read has freed.
        cluster.stores[0].kill();
        cluster.stores[0].start();
        client.get("k").await.unwrap();
        let url = format!("http://{}", cluster.stores[0].address());
        let mut store = TikvClient::connect(url).await.unwrap();
        let response = match read {
            0 => format!("{:?}", store.raw_batch_get(get.clone()).await),
            1 => format!("{:?}", store.raw_batch_scan(scan.clone()).await),
            _ => format!("{:?}", store.kv_batch_get(txn_get.clone()).await),
        };
        assert!(response.contains("the result exceeds 134217728 bytes"), "{response:.999}");
        assert_memory(&cluster.stores[0], 384).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_writes_wait_on_streams_and_are_repeated_as_unary_calls() {
    let (cluster, _, context) = start(1).await;
    let store = &cluster.stores[0];
    let request = put(&context, 5 * MIB);
    let data = batch(vec![Cmd::RawPut(request.clone())]);
    let unary = framed(&request.encode_to_vec());
    let streams = (0..120).map(async |_| {
        Http2::connect(store.address(), 2, WINDOW).await.call(BATCH, data.clone()).await
    });
    // Fewer than 10 fit at once. On a slow machine the last ones may wait too long.
    let ends = join_all(streams).await;
    assert!(ends.iter().filter(|end| end.code() == Code::Ok).count() >= 60, "{ends:?}");
    let connection = Http2::connect(store.address(), 2, WINDOW).await;
    let attempt = async || {
        let status = connection.call(PUT, unary.clone()).await;
        assert!([Code::Ok, Code::ResourceExhausted].contains(&status.code()), "{status}");
        (status.code() == Code::Ok).then_some(())
    };
    join_all((0..30).map(|_| wait_for_async("a put", attempt))).await;
    wait_for_log(store, "its share of the server's memory");
    assert_memory(store, 384).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_exceeds_the_memory_for_calls_is_served() {
    let (cluster, _, context) = start(1).await;
    let url = format!("http://{}", cluster.stores[0].address());
    let mut store = TikvClient::connect(url).await.unwrap();
    let get = RawGetRequest { context: context.clone(), key: "none".into(), ..Default::default() };
    let commands = [Cmd::RawGet(get), Cmd::RawPut(put(&context, 5 * MIB))];
    let messages = [0..80, 80..82].map(|ids| {
        let request = |id| Request { cmd: Some(commands[id as usize % 2].clone()) };
        let requests = ids.clone().map(request).collect();
        BatchCommandsRequest { requests, request_ids: ids.collect() }
    });
    let call = store.batch_commands(futures::stream::iter(messages)).await;
    let mut responses = call.unwrap().into_inner();
    let mut answered = Vec::new();
    while let Some(message) = responses.message().await.unwrap() {
        for (id, response) in message.request_ids.into_iter().zip(message.responses) {
            match (id % 2, response.cmd) {
                (0, Some(Answer::RawGet(get))) => assert!(get.not_found, "{get:?}"),
                (1, Some(Answer::RawPut(put))) => assert_eq!(put, Default::default()),
                other => panic!("{other:?}"),
            }
            answered.push(id);
        }
    }
    answered.sort_unstable();
    assert_eq!(answered, Vec::from_iter(0..82));
    assert_memory(&cluster.stores[0], 384).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_compressed_request_waits_for_the_memory_of_its_content() {
    let (cluster, _, context) = start(1).await;
    let store = &cluster.stores[0];
    let request = put(&context, 5 * MIB).encode_to_vec();
    let compressed = gzip(&request, request.len());
    assert!(compressed.len() < 64 << 10);
    // An unfinished batch and an unfinished put leave less than 10 MiB of the caller's share.
    let holder = Http2::connect(store.address(), 2, WINDOW).await;
    let begin = |bytes| Bytes::from([prefix(false, bytes), vec![0; MIB]].concat());
    let _put = holder.open(PUT, begin(60 * MIB), false).await;
    let _batch = holder.open(BATCH, begin(7 * MIB), false).await;
    let reaches = async |name: &str, value: usize| {
        wait_for_async(name, async || (metric(store, name).await >= value).then_some(())).await;
    };
    reaches("call_memory_bytes", 140 * MIB).await;
    let connection = Http2::connect(store.address(), 2, WINDOW).await;
    let call = connection.open(PUT, compressed, true).await;
    reaches("limit_delayed_total", 1).await;
    drop(holder);
    assert_eq!(call.status().await.code(), Code::Ok);
}

/// The writers behave as TiKV's client for Rust: one connection, and eleven attempts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unary_writers_that_do_not_fit_at_once_take_turns() {
    const WRITERS: usize = 64;
    let (cluster, _, context) = start(1).await;
    let connection = Http2::connect(cluster.stores[0].address(), 2, WINDOW).await;
    let request = put(&context, 5 * MIB);
    let served = AtomicUsize::new(0);
    let write = async |data: &Bytes| {
        for attempt in 0..11 {
            let status = connection.call(PUT, data.clone()).await;
            if status.code() == Code::Ok {
                return;
            }
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
            tokio::time::sleep(Duration::from_millis(500.min(2 << attempt))).await;
        }
        panic!("a write was refused eleven times");
    };
    let writer = async |number: usize| {
        let request = RawPutRequest { key: number.to_string().into(), ..request.clone() };
        let data = framed(&request.encode_to_vec());
        write(&data).await;
        served.fetch_add(1, Relaxed);
        while served.load(Relaxed) < WRITERS {
            write(&data).await;
        }
    };
    join_all((0..WRITERS).map(writer)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_handshakes_and_headers_are_ended_and_counted() {
    let (cluster, _, _) = start(1).await;
    let check = async |process: &ServerProcess| {
        join_all(["", "PRI * HT", "GET / HTTP/1.1\r\na:"].map(|start| http(process, start))).await;
        // A connection is closed before it is counted.
        let is_counted = async || (metric(process, "limit_refused_total").await == 3).then_some(());
        wait_for_async("three refusals", is_counted).await;
        wait_for_log(process, "the first bytes take too long");
        wait_for_log(process, "the headers arrive too slowly");
    };
    tokio::join!(check(&cluster.stores[0]), check(&cluster.schedulers[0]));
}

/// Opens a call on each of 150 connections that sends all but the end of a message of 4 MiB.
async fn half_sent(process: &ServerProcess, paths: [&str; 2]) -> (Vec<Http2>, Vec<OpenCall>) {
    let data = framed(&vec![7; 4 * MIB]).slice(..4 * MIB);
    let open = async |number: usize| {
        let connection = Http2::connect(process.address(), 2, WINDOW).await;
        let call = connection.open(paths[usize::from(number > 20)], data.clone(), false).await;
        (connection, call)
    };
    join_all((0..150).map(open)).await.into_iter().unzip()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_sent_requests_take_bounded_memory_and_are_ended() {
    let (cluster, client, _) = start(1).await;
    let check = async |process: &ServerProcess, paths| {
        let (connections, mut calls) = half_sent(process, paths).await;
        let is_full = async || (metric(process, "limit_delayed_total").await > 0).then_some(());
        wait_for_async("streams that wait", is_full).await;
        let other = Http2::connect(process.address(), 3, WINDOW).await;
        // A key, and one unknown field of 2 MiB.
        let large =
            framed(&[&[0x12, 1, b'k', 0x7a, 0x80, 0x80, 0x80, 1][..], &vec![0; 2 * MIB]].concat());
        let status = other.call(paths[0], large).await;
        assert_eq!(status.code(), Code::Ok, "{status}");
        client.put("k", "v").await.unwrap();
        for status in join_all(calls.drain(..20).map(OpenCall::status)).await {
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        }
        wait_for_log(process, "the request arrives too slowly");
        drop((connections, calls));
        assert_memory(process, 320).await;
    };
    tokio::join!(
        check(&cluster.stores[0], [PUT, BATCH]),
        check(&cluster.schedulers[0], [REGION, TSO])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_that_do_not_read_take_bounded_memory_and_are_disconnected() {
    let (mut cluster, client, context) = start(3).await;
    client.put("large", vec![7; MIB]).await.unwrap();
    client.put("small", vec![7; 60_000]).await.unwrap();
    let get = |key: &'static str| RawGetRequest {
        context: context.clone(),
        key: key.into(),
        ..Default::default()
    };
    let timestamp = timestamp_request(&client);
    let mut loads = vec![
        (&cluster.stores[0], GET, framed(&get("large").encode_to_vec()), 500),
        (&cluster.stores[0], BATCH, batch(vec![Cmd::RawGet(get("small")); 100]), 200),
    ];
    for scheduler in &cluster.schedulers {
        loads.push((scheduler, TSO, timestamp.repeat(20_000).into(), 3));
        loads.push((scheduler, "/pdpb.PD/RegionHeartbeat", framed(&[]).repeat(20_000).into(), 3));
    }
    let mut connections = Vec::new();
    let mut calls = Vec::new();
    for (process, path, data, count) in loads {
        let connection = Http2::connect(process.address(), 10 + connections.len() as u8, 0).await;
        calls.extend(
            join_all((0..count).map(|_| connection.open(path, data.clone(), path == GET))).await,
        );
        connections.push(connection);
    }
    let half_body = "POST /pd/api/v1/stores HTTP/1.0\r\ncontent-length: 9\r\n\r\nx";
    let others_are_served = wait_for_async("disconnections", async || {
        for scheduler in &cluster.schedulers {
            let other = Http2::connect(scheduler.address(), 3, WINDOW).await;
            // The call is unavailable during an election.
            let code = other.call(TSO, timestamp.clone()).await.code();
            assert!([Code::Ok, Code::Unavailable].contains(&code), "{code}");
        }
        assert_eq!(client.get("large").await.unwrap().unwrap().len(), MIB);
        tokio::time::sleep(Duration::from_millis(200)).await;
        connections.iter().all(Http2::is_closed).then_some(())
    });
    let (response, ()) = tokio::join!(http(&cluster.schedulers[0], half_body), others_are_served);
    assert!(response.contains(" 408 "), "{response}");
    for process in cluster.processes() {
        assert_memory(process, if process.name == "store-1" { 448 } else { 128 }).await;
    }
    wait_for_log(&cluster.schedulers[0], "reads its responses too slowly");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_starts_beside_a_client_on_its_host_that_has_used_up_its_streams() {
    let (mut cluster, client, _) = start(1).await;
    drop(client);
    cluster.stores[0].kill();
    let scheduler = &cluster.schedulers[0];
    let mut held = Vec::new();
    for _ in 0..4 {
        let connection = Http2::connect(scheduler.address(), 1, WINDOW).await;
        let calls = join_all((0..3000).map(|_| connection.open(TSO, Bytes::new(), false))).await;
        held.push((connection, calls));
    }
    wait_for_log(scheduler, "its share of the server's memory");
    assert!(!scheduler.log().contains("calls_max"), "only the memory limits a caller");
    assert_refused(&held[0].0.call(REGION, framed(&[])).await, "memory");
    let response = http(scheduler, "GET /readyz HTTP/1.0\r\n\r\n").await;
    assert!(!response.contains(" 429 "), "{response}");
    let response = http(scheduler, "GET /metrics HTTP/1.0\r\n\r\n").await;
    assert!(response.contains(" 429 ") && response.contains("retry-after"), "{response}");
    let other = Http2::connect(scheduler.address(), 2, WINDOW).await;
    assert_eq!(other.call(REGION, framed(&[])).await.code(), Code::Ok);

    // A new store cannot start without the calls that clients make too.
    let store = &mut cluster.stores[0];
    store.data_dir.set_file_name("new");
    store.set_address(&format!("127.0.0.1:{}", crate::harness::free_ports(1)[0]));
    let earlier_bytes = store.log().len();
    store.start();
    // Its `/readyz` fails, because the only copies are on the store that was killed.
    wait_for("a store that has joined", || store.log()[earlier_bytes..].find("the store is ready"));
    drop(held);
    assert_memory(scheduler, 256).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_forward_bursts_of_small_messages_and_name_their_refusals() {
    let (cluster, client, _) = start(3).await;
    let burst = Bytes::from(timestamp_request(&client).repeat(20_000));
    for scheduler in &cluster.schedulers {
        let connection = Http2::connect(scheduler.address(), 2, WINDOW).await;
        let call = async |data: Bytes| {
            let attempt = async || {
                Some(connection.call(TSO, data.clone()).await)
                    .filter(|end| end.code() != Code::Unavailable)
            };
            wait_for_async("a leader", attempt).await
        };
        let end = call(burst.clone()).await;
        assert_eq!(end.code(), Code::Ok, "{end}");
        assert_refused(&call(framed(&[0x7b; 40])).await, "nested");
    }
}

fn with_certificates(rules: &str) -> (Cluster, Certificates) {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::separate() });
    let certs = Certificates::for_cluster(&mut cluster, rules);
    (cluster, certs)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_and_connections_are_limited_by_the_name_in_the_certificate() {
    let limits = "limits.client.requests_per_second = 20\nlimits.admin.connections_max = 2";
    let (mut cluster, certs) = with_certificates(&format!("{NAMES}\n{limits}"));
    cluster.processes().for_each(ServerProcess::start);
    let client = certs.client("client", &cluster.endpoints).await;
    client.put("k", "v").await.unwrap();
    let started = Instant::now();
    assert!(join_all((0..40).map(|_| client.get("k"))).await.iter().all(Result::is_ok));
    client.get("k").await.unwrap();
    assert!(started.elapsed() >= Duration::from_secs(1), "a stream is slowed down");

    let refusals = async |name, address: &str| {
        let server = PdClient::new(certs.channel(name, address));
        let call = async |_| server.clone().get_members(GetMembersRequest::default()).await.err();
        let errors = join_all((0..500).map(call)).await.into_iter().flatten();
        errors.filter(|status| status.message().contains("requests_per_second")).count()
    };
    for process in cluster.processes() {
        let address = process.address();
        let (limited, other) =
            tokio::join!(refusals("client", address), refusals("admin", address));
        assert!((1..=460).contains(&limited) && other == 0, "{limited}, {other}");
        let admin = certs.security("admin");
        let held = [(); 2].map(|()| certs.channel("admin", address));
        wait_for_async("a refused connection", async || {
            for channel in &held {
                let _ =
                    PdClient::new(channel.clone()).get_members(GetMembersRequest::default()).await;
            }
            admin
                .get(address, "/livez")
                .await
                .err()
                .filter(|e| e.to_string().contains("does not serve"))
        })
        .await;
    }
    std::fs::write(certs.0.join("access.toml"), NAMES).unwrap();
    wait_for_log(&cluster.schedulers[0], "were read again");
    assert_eq!(refusals("client", &cluster.endpoints[0]).await, 0);
}

#[test]
fn a_server_says_that_the_environment_has_given_it_the_certificate_of_an_admin() {
    let (_cluster, certs) = with_certificates("servers = ['store']");
    let file = "ca_path = 'ca.pem'\ncert_path = 'store.pem'\nkey_path = 'store.key'\n\
                access_path = 'access.toml'";
    std::fs::write(certs.0.join("server.toml"), file).unwrap();
    for (verb, name, reason) in [
        ("store", "admin", "\"admin\" is for a client or admin"),
        ("scheduler", "client", "\"client\" is for a client or admin"),
        ("store", "scheduler", "\"scheduler\" is not among the servers"),
    ] {
        let mut server = command(&certs.0);
        server.args([verb, "--config=server.toml", "--with-parent"]).current_dir(&certs.0);
        server.env("FLOTILLA_CERT_PATH", format!("{name}.pem"));
        let output = server.env("FLOTILLA_KEY_PATH", format!("{name}.key")).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        let hint = "FLOTILLA_CERT_PATH in the environment overrides server.toml: line 2";
        assert!(text.contains(reason) && text.contains(hint), "{text}");
        assert_eq!(output.status.code(), Some(2));
    }
}
