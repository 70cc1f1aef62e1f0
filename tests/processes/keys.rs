//! The API for transactional keys, in gRPC and JSON, and its calls in Rust and on the command line.
//! `tests/clients/api` runs it under faults, with the clients of other languages.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use client::Database;
use client::database::{ErrorKind, Writes};
use futures::future::join_all;
use futures::stream;
use proto::keyspb::keys_client::KeysClient;
use proto::keyspb::mutation::Kind;
use proto::keyspb::{
    Add, CommitRequest, Condition, Mutation, Put, Range, ReadRequest, ReadResponse, WatchRequest,
    WatchResponse,
};
use proto::pdpb::TsoRequest;
use proto::pdpb::pd_client::PdClient;
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use crate::harness::{Cluster, Commands, patient, wait_for_async};

type Stub = KeysClient<Channel>;

async fn stub(address: &str) -> Stub {
    let stub = KeysClient::connect(format!("http://{address}")).await.expect("connected");
    stub.max_decoding_message_size(16 << 20)
}

fn key(key: &str) -> Range {
    Range { key: Some(key.to_owned().into()), ..Range::default() }
}

fn prefix(prefix: &'static str) -> Range {
    Range { prefix: Some(prefix.into()), ..Range::default() }
}

fn put(key: &str, value: impl Into<Bytes>) -> Mutation {
    Mutation { kind: Some(Kind::Put(Put { key: key.to_owned().into(), value: value.into() })) }
}

fn add(key: &'static str, amount: i64) -> Mutation {
    Mutation { kind: Some(Kind::Add(Add { key: key.into(), amount })) }
}

fn delete(range: Range) -> Mutation {
    Mutation { kind: Some(Kind::Delete(range)) }
}

fn blind(mutations: impl IntoIterator<Item = Mutation>) -> CommitRequest {
    CommitRequest { mutations: mutations.into_iter().collect(), ..CommitRequest::default() }
}

async fn read(stub: &mut Stub, ranges: impl IntoIterator<Item = Range>) -> ReadResponse {
    let request = ReadRequest { ranges: ranges.into_iter().collect(), ..ReadRequest::default() };
    stub.read(request).await.expect("a page").into_inner()
}

async fn contents(stub: &mut Stub) -> Vec<String> {
    let rows = read(stub, [prefix("")]).await.rows;
    let show = |row: proto::keyspb::Row| {
        format!("{}={}", row.key.escape_ascii(), row.value().escape_ascii())
    };
    rows.into_iter().map(show).collect()
}

/// Returns the status of HTTP, and the reader of the body.
fn post(address: &str, path: &str, content_type: &str, body: &str) -> (u16, impl BufRead + use<>) {
    let mut socket = TcpStream::connect(address).expect("connected");
    let head = format!("Content-Type: {content_type}\r\nContent-Length: {}", body.len());
    write!(socket, "POST {path} HTTP/1.0\r\n{head}\r\n\r\n{body}").expect("sent");
    let mut reader = BufReader::new(socket);
    let head = reader.by_ref().lines().map(|line| line.expect("a header"));
    let head: Vec<String> = head.take_while(|line| !line.is_empty()).collect();
    (head[0][9..12].parse().expect("a status"), reader)
}

fn next_line(reader: &mut impl BufRead) -> Value {
    serde_json::from_str(&reader.lines().next().expect("a line").expect("text")).expect("JSON")
}

fn call(address: &str, path: &str, body: &Value) -> (u16, Value) {
    let (status, mut reader) = post(address, path, "application/json", &body.to_string());
    (status, next_line(&mut reader))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutations_apply_in_order_at_every_address_and_servers_stop_beside_watches() {
    let mut cluster = Cluster::start_separate(3).await;
    cluster.run("region split --txn m --wait").ends(0);
    let mut watches = Vec::new();
    for process in cluster.processes() {
        let stub = &mut stub(process.address()).await;
        stub.commit(blind([put("a", "1"), put("n", "5"), put("z", "1")])).await.unwrap();
        let all = delete(prefix(""));
        let mutations = [put("b", "1"), all, add("n", 2), add("n", 1), put("y", "4"), add("y", 1)];
        let version = stub.commit(blind(mutations)).await.unwrap().into_inner().version;
        assert_eq!(contents(stub).await, ["n=3", "y=5"]);
        let rows = read(stub, [key("y"), key("a"), key("n"), prefix("y")]).await.rows;
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.version)), [version; 3]);
        let watch = WatchRequest { range: Some(prefix("")), after: String::new() };
        watches.push(stub.watch(watch).await.unwrap().into_inner());
    }
    assert_eq!(cluster.stores[0].stop(), Some(0));
    assert_eq!(cluster.schedulers[0].stop(), Some(0));
    for stopped in [0, cluster.schedulers.len()] {
        await_stop_of_server(&mut watches[stopped]).await;
    }
}

async fn await_stop_of_server(watch: &mut Streaming<WatchResponse>) {
    let status = loop {
        match watch.message().await {
            Ok(message) => assert!(message.is_some(), "only a status ends a watch"),
            Err(status) => break status,
        }
    };
    assert!(
        status.code() == Code::Unavailable && status.message().contains("stopping"),
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_watch_sends_no_at_and_a_node_that_stops_says_so() {
    let mut cluster = Cluster::start(1).await;
    let stub = &mut stub(&cluster.endpoints[0]).await;
    let watch = |after| WatchRequest { range: Some(prefix("")), after };
    let collected = read(stub, []).await.at;
    for value in ["garbage", "kept"] {
        stub.commit(blind([put("k", value)])).await.unwrap();
    }
    cluster.run("gc run --safe-point now").ends(0);
    let refusal =
        wait_for_async("a refusal", async || stub.watch(watch(collected.clone())).await.err());
    assert_eq!(refusal.await.code(), Code::OutOfRange);

    let mut open = stub.watch(watch(String::new())).await.unwrap().into_inner();
    assert_eq!(cluster.stores[0].stop(), Some(0));
    await_stop_of_server(&mut open).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_a_commit_at_all_nodes_take_effect_once() {
    let mut cluster = Cluster::start(3).await;
    cluster.run("region split --txn m --wait").ends(0);
    let addresses = Vec::from_iter(cluster.processes().map(|node| node.address().to_owned()));
    let mut stubs = join_all(addresses.iter().map(|address| stub(address))).await;
    for round in 0..24 {
        let at = read(&mut stubs[0], []).await.at;
        let other = if round % 2 == 0 { "b" } else { "z" };
        let mut request = blind([add("a", 1), add(other, 1)]);
        // The second copy finds its own reads changed, or its condition false.
        match round % 3 {
            0 => request.reads = vec![prefix(other)],
            1 => {
                let order = format!("{other}/order");
                stubs[0].commit(blind([delete(key(&order))])).await.unwrap();
                request.mutations.push(put(&order, ""));
                request.conditions = vec![Condition { key: order.into(), version: 0 }];
            }
            _ => {}
        }
        request.at = if round % 3 == 1 { read(&mut stubs[0], []).await.at } else { at };
        request.id = format!("id-{round}");
        let copies = join_all(stubs.iter_mut().map(|stub| stub.commit(request.clone()))).await;
        let late = stubs[1].commit(request).await.unwrap().into_inner();
        for copy in copies {
            assert_eq!(copy.unwrap().into_inner(), late, "round {round}");
        }
    }
    let rows = contents(&mut stubs[2]).await;
    assert_eq!(rows, ["a=24", "b=12", "b/order=", "z=12", "z/order="]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_failure_is_a_status_that_names_its_cause() {
    let cluster = Cluster::start(1).await;
    let stub = &mut stub(&cluster.endpoints[0]).await;
    let at = read(stub, []).await.at;
    stub.commit(blind([put("text", "many")])).await.unwrap();
    let (_, cluster_id) = at.split_once('@').unwrap();
    let reading = |at: &str| CommitRequest {
        at: at.to_owned(),
        reads: vec![prefix("t")],
        ..blind([put("k", "v")])
    };
    let conditions = vec![Condition { key: "text".into(), version: 0 }];
    let too_many = (0..10_001).map(|number| put(&number.to_string(), ""));
    for (request, code, reason) in [
        (reading(&at), Code::Aborted, "\"text\" has changed"),
        (CommitRequest { conditions, ..blind([put("k", "v")]) }, Code::FailedPrecondition, "text"),
        (reading("5@1"), Code::OutOfRange, "another cluster"),
        (reading(&format!("{}@{cluster_id}", u64::MAX)), Code::InvalidArgument, "ahead"),
        (reading("yesterday"), Code::InvalidArgument, "TIMESTAMP@CLUSTER"),
        (reading(""), Code::InvalidArgument, "needs it"),
        (blind([]), Code::InvalidArgument, "at least one"),
        (blind([put("", "v")]), Code::InvalidArgument, "must not be empty"),
        (blind([delete(Range::default())]), Code::InvalidArgument, "a range has"),
        (blind([put("k", "v"), add("text", 1)]), Code::InvalidArgument, "not a decimal integer"),
        (blind(too_many), Code::InvalidArgument, "the limit is 10000"),
        (blind([put("k", vec![0; 65 << 20])]), Code::InvalidArgument, "send smaller requests"),
    ] {
        let status = stub.commit(request).await.unwrap_err();
        assert!(status.code() == code && status.message().contains(reason), "{reason}: {status}");
        let key = status.metadata().get_bin("flotilla-key-bin").map(|key| key.to_bytes().unwrap());
        let names_key = matches!(code, Code::Aborted | Code::FailedPrecondition);
        assert_eq!(key, names_key.then(|| "text".into()));
    }
    // The limit itself is allowed, also for a deleted range.
    stub.commit(blind((0..10_000).map(|number| put(&format!("n/{number}"), "")))).await.unwrap();
    stub.commit(blind([delete(prefix("n/"))])).await.unwrap();
    assert_eq!(contents(stub).await, ["text=many"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_waits_in_vain_says_that_it_was_not_written() {
    let cluster = Cluster::start(1).await;
    let stub = &mut stub(&cluster.endpoints[0]).await;
    let db = Database::from(cluster.client(patient()).await);
    let mut holder = db.begin(client::Mode::Pessimistic).await.unwrap();
    holder.put("k", "held").await.unwrap();
    // Without a deadline, the node gives up within ten seconds.
    let status = stub.commit(blind([put("k", "v")])).await.unwrap_err();
    assert!(status.code() == Code::Unavailable && status.message().contains("locked"), "{status}");
    assert!(status.metadata().contains_key("flotilla-not-written"), "{status}");
    holder.rollback().await.unwrap();
    assert_eq!(contents(stub).await, [""; 0]);
}

/// Without this news, a serializable transaction of Rust would take two writes instead of one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timestamps_of_a_new_cluster_allow_a_commit_with_reads_in_one_write() {
    let cluster = Cluster::start(1).await;
    let header = cluster.client(patient()).await.scheduler().header();
    let is_allowed = async || {
        let address = format!("http://{}", cluster.endpoints[0]);
        let request = TsoRequest { header, count: 1, ..TsoRequest::default() };
        let responses = PdClient::connect(address).await.ok()?.tso(stream::iter([request])).await;
        responses.ok()?.into_inner().message().await.ok()??.allows_bound_with_reads.then_some(())
    };
    wait_for_async("a timestamp that allows it", is_allowed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_cannot_destroy_the_data_of_etcds_api() {
    let cluster = Cluster::start(1).await;
    cluster.run("put k v --etcd").ends(0);
    let stub = &mut stub(&cluster.endpoints[0]).await;
    for mutation in [delete(prefix("etcd/k/")), put("etcd/k/k", "v")] {
        let status = stub.commit(blind([mutation])).await.unwrap_err();
        assert!(status.message().contains("are the data of etcd's API"), "{status}");
    }
    stub.commit(blind([delete(prefix("")), put("etcd", "v")])).await.unwrap();
    assert_eq!(contents(stub).await, ["etcd=v"]);
    cluster.run("get k --etcd").is(0, "v\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_changes_stored_keys_under_the_prefix_of_etcds_api_and_adds_none() {
    let cluster = Cluster::start(1).await;
    let stub = &mut stub(&cluster.endpoints[0]).await;
    cluster.run("put etcd/version 1 --txn").ends(0);
    for is_used in [false, true] {
        if is_used {
            cluster.run("put k v --etcd").ends(0);
        }
        let status = stub.commit(blind([put("etcd/new", "v")])).await.unwrap_err();
        assert!(status.message().contains("is reserved"), "{status}");
        stub.commit(blind([add("etcd/version", 1)])).await.unwrap();
    }
    assert_eq!(contents(stub).await, ["etcd/version=3"]);
    // Until the relay knows the new gateway, the store refuses the whole deletion.
    let delete_own = async || stub.commit(blind([delete(prefix("etcd/"))])).await.ok();
    wait_for_async("a deletion beside the rows", delete_own).await;
    assert!(contents(stub).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_and_messages_are_bounded_and_lose_no_row() {
    let cluster = Cluster::start(1).await;
    cluster.run("region split --txn k07 --wait").ends(0);
    let stub = &mut stub(&cluster.endpoints[0]).await;
    let after = read(stub, []).await.at;
    let keys = Vec::from_iter((0..14).map(|number| format!("k{number:02}")));
    let value = Bytes::from(vec![b'v'; 400 << 10]);
    let written = stub.commit(blind(keys.iter().map(|key| put(key, value.clone())))).await;
    let at = written.unwrap().into_inner().at;
    stub.commit(blind([delete(prefix(""))])).await.unwrap();

    let single_keys = Vec::from_iter(keys.iter().map(|name| key(name)));
    for (mut ranges, reverse, limit) in
        [(single_keys, false, 0), (vec![prefix("k")], false, 0), (vec![prefix("")], true, 2)]
    {
        let mut found = Vec::new();
        while !ranges.is_empty() {
            let request = ReadRequest { ranges, at: at.clone(), limit, reverse, keys_only: false };
            let page = stub.read(request).await.unwrap().into_inner();
            assert!(page.rows.len() <= if limit == 0 { 3 } else { 2 });
            found.extend(page.rows.into_iter().map(|row| row.key));
            ranges = page.rest;
        }
        if reverse {
            found.reverse();
        }
        assert_eq!(found, keys);
    }

    stub.commit(blind([put("large", vec![b'v'; 6 << 20])])).await.unwrap();
    let page = read(stub, vec![key("large"); 10_000]).await;
    assert_eq!((page.rows.len(), page.rest.len()), (1, 9_999));

    let watch = WatchRequest { range: Some(prefix("k")), after: after.clone() };
    let mut watch = stub.watch(watch).await.unwrap().into_inner();
    let mut messages = Vec::new();
    for _ in 0..6 {
        let message = watch.message().await.unwrap().unwrap();
        messages.push((message.changes.len(), message.at));
    }
    let partial = (3, String::new());
    assert_eq!(messages[0], (0, after));
    assert_eq!(messages[1..5], [partial.clone(), partial.clone(), partial.clone(), partial]);
    assert!(messages[5].0 >= 2 && !messages[5].1.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_has_text_and_base64_and_refuses_what_it_does_not_know() {
    let cluster = Cluster::start(1).await;
    let address = &cluster.endpoints[0];
    let (_, mut watch) = post(address, "/v1/watch", "application/json", r#"{"range":{"key":"n"}}"#);
    assert_eq!(next_line(&mut watch)["changes"], json!([]));

    let put = json!({"put": {"key": "é", "value_b64": "/w=="}});
    let mutations = json!([put, {"add": {"key": "n", "amount": -2}}]);
    let (status, commit) = call(address, "/v1/commit", &json!({ "mutations": mutations }));
    assert_eq!(status, 200, "{commit}");
    let counter = json!({"key": "n", "value": "-2", "version": commit["version"]});
    assert_eq!(next_line(&mut watch)["changes"], json!([counter]));
    let read = json!({"ranges": [{"prefix": ""}], "at": commit["at"], "limit": 1, "reverse": true});
    let row = json!({"key": "é", "value_b64": "/w==", "version": commit["version"]});
    let page = json!({"rows": [row], "rest": [{"start": "", "end": "é"}], "at": commit["at"]});
    assert_eq!(call(address, "/v1/read", &read), (200, page));

    let (_, cluster_id) = commit["at"].as_str().unwrap().split_once('@').unwrap();
    let future = json!({"range": {"key": "n"}, "after": format!("{}@{cluster_id}", u64::MAX / 2)});
    let (status, error) = call(address, "/v1/watch", &future);
    assert!(status == 400 && error["message"].to_string().contains("invalid after"), "{error}");

    let stale = json!({"conditions": [{"key": "n", "version": "1"}], "mutations": mutations});
    let (status, error) = call(address, "/v1/commit", &stale);
    assert_eq!(
        (status, &error["code"], &error["key"]),
        (400, &json!("failed_precondition"), &json!("n"))
    );
    for (request, reason) in [
        (json!({"condition": [], "mutations": mutations}), "unknown field `condition`"),
        (json!({"conditions": [{"key": "n"}], "mutations": mutations}), "missing field `version`"),
        (json!({"mutations": [{"put": {"key": "k"}}]}), "value or value_b64 is missing"),
        (json!({"mutations": [{"add": {"key": "n", "amount": 1.5}}]}), "an integer of 64 bits"),
        (json!({"mutations": [{"delete": {}}]}), "a range has"),
        (json!({"mutations": [{"delete": {"key_b64": "?"}}]}), "not base64"),
    ] {
        let (status, error) = call(address, "/v1/commit", &request);
        assert!(status == 400 && error["message"].as_str().unwrap().contains(reason), "{error}");
    }
    let (status, mut body) = post(address, "/v1/commit", "text/plain", &stale.to_string());
    assert!(status == 400 && next_line(&mut body).to_string().contains("curl --json"));
    assert_null_and_arrays_are_refused(address);

    let mut socket = TcpStream::connect(address).expect("connected");
    let head = "Content-Type: application/json\r\nContent-Length: 2\r\ngrpc-timeout: 5s";
    write!(socket, "POST /v1/read HTTP/1.0\r\n{head}\r\n\r\n{{}}").expect("sent");
    let response = std::io::read_to_string(socket).expect("a response");
    assert!(response.contains(" 400 ") && response.contains("such as 5S"), "{response}");
}

fn assert_null_and_arrays_are_refused(address: &str) {
    let assert_refused = |path: &str, request: Value, reason: &str| {
        let (status, error) = call(address, path, &request);
        assert!(status == 400 && error.to_string().contains(reason), "{request}: {error}");
    };
    let mutations = json!([{"put": {"key": "k", "value": ""}}]);
    for (range, reason) in [
        (json!({"start": "a", "end": null}), "end must not be null"),
        (json!({"start": null, "end": "z"}), "start must not be null"),
        (json!({"start": "a", "end_b64": null}), "end_b64 must not be null"),
        (json!({"key": null, "prefix": ""}), "key must not be null"),
        (json!({"prefix": null, "start": "a"}), "prefix must not be null"),
        (json!({"start": "a", "stop": "b"}), "unknown field `stop`"),
        (json!([null, null, "", null, null, null, null, null]), "expected a range"),
    ] {
        assert_refused("/v1/commit", json!({"mutations": [{"delete": range}]}), reason);
        assert_refused("/v1/commit", json!({"reads": [range], "mutations": mutations}), reason);
        assert_refused("/v1/read", json!({"ranges": [range]}), reason);
        assert_refused("/v1/watch", json!({"range": range}), reason);
    }
    for (request, reason) in [
        (json!(["", [], [], mutations]), "expected an object"),
        (json!({"conditions": null, "mutations": mutations}), "expected a list"),
        (json!({"conditions": [["k", null, 0]], "mutations": mutations}), "expected a condition"),
        (json!({"conditions": [{"key": null, "version": 0}]}), "key must not be null"),
        (json!({"mutations": [{"put": ["k", null, "v", null]}]}), "expected a put"),
        (json!({"mutations": [{"put": {"key": "k", "value": null}}]}), "value must not be null"),
        (json!({"mutations": [{"add": ["n", null, 1]}]}), "expected an add"),
    ] {
        assert_refused("/v1/commit", request, reason);
    }
    assert_refused("/v1/read", json!([]), "expected an object");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_tells_nginx_not_to_buffer_a_watch_and_a_passed_deadline_is_no_success() {
    let cluster = Cluster::start(1).await;
    let mut watch = TcpStream::connect(&cluster.endpoints[0]).expect("connected");
    let body = r#"{"range":{"key":"k"}}"#;
    let head = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
    write!(watch, "POST /v1/watch HTTP/1.0\r\n{head}\r\n\r\n{body}").expect("sent");
    let lines = BufReader::new(watch).lines().map(|line| line.expect("a header"));
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    assert!(head.iter().any(|header| header == "x-accel-buffering: no"), "{head:?}");

    cluster.run("put k v --etcd").ends(0);
    for path in ["/v1/commit", "/v3/kv/put"] {
        let mut socket = TcpStream::connect(&cluster.endpoints[0]).expect("connected");
        // The body never comes.
        let head = "Content-Type: application/json\r\nContent-Length: 2\r\ngrpc-timeout: 1m";
        write!(socket, "POST {path} HTTP/1.0\r\n{head}\r\n\r\n").expect("sent");
        let status = BufReader::new(socket).lines().next().expect("a line").expect("text");
        assert_eq!(status, "HTTP/1.0 504 Gateway Timeout", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_and_the_command_line_have_versions_conditions_and_adds() {
    let cluster = Cluster::start(3).await;
    let db = Database::from(cluster.client(patient()).await);
    let mut add = Writes::new();
    add.add("n", 1);
    let mut versions = join_all((0..50).map(|_| db.commit(&add))).await;
    let last = versions.drain(..).map(Result::unwrap).max().unwrap();
    let row = db.get("n").await.unwrap().unwrap();
    assert_eq!((&row.value[..], row.version), (&b"50"[..], last));
    let refusal = db.commit(add.if_version("n", last - 1)).await.unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::ConditionFailed);

    cluster.run("get n --with-version").is(0, &format!("{last}\t50\n"));
    cluster.run("put n 7 --if-version 0").is(6, "").says(&format!("has the version {last}"));
    let version = cluster.run(&format!("put n 7 --if-version {last}")).ends(0).text();
    cluster.run(&format!("get n --at {last}@{}", db.cluster_id())).is(0, "50\n");
    cluster.run(&format!("get n --at {last}@1")).ends(2).says("another cluster");
    cluster.run(&format!("del n --if-version {last}")).ends(6);
    cluster.run(&format!("del n --if-version {}", version.trim())).ends(0);
    cluster.run("get n --with-version").ends(3);
}

/// A store believes the timestamps of a relay if they are less than a second ahead of its estimate.
/// So the relay itself must check those of its callers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_is_served_at_a_moment_just_ahead_of_the_cluster() {
    const AHEAD: u64 = 800 << proto::limits::LOGICAL_BITS;
    let cluster = Cluster::start(1).await;
    let stub = &mut stub(&cluster.endpoints[0]).await;
    let timestamp_of = |at: &str| at.split_once('@').unwrap().0.parse::<u64>().unwrap();
    for name in ["read", "commit", "watch"] {
        let now = read(stub, []).await.at;
        let ahead = timestamp_of(&now) + AHEAD;
        let at = format!("{ahead}@{}", now.split_once('@').unwrap().1);
        let ranges = vec![prefix("")];
        let outcome = match name {
            "read" => stub.read(ReadRequest { ranges, at, ..Default::default() }).await.map(drop),
            "commit" => {
                let request = CommitRequest { at, reads: ranges, ..blind([put("k", "v")]) };
                stub.commit(request).await.map(drop)
            }
            _ => stub.watch(WatchRequest { range: Some(prefix("")), after: at }).await.map(drop),
        };
        match outcome {
            Err(status) => assert!(status.message().contains("ahead"), "{name}: {status}"),
            // On a slow machine, that moment has come meanwhile.
            Ok(()) => assert!(timestamp_of(&read(stub, []).await.at) >= ahead, "{name}"),
        }
    }
}
