//! What NAT gateways, load balancers, proxies and networks with IPv6 need of a server's ports.
#![cfg(feature = "rocksdb")]

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use etcd::api::watch_client::WatchClient;
use etcd::api::watch_request::Kind;
use etcd::api::{WatchCancel, WatchCreate, WatchRequest};
use futures::channel::mpsc;
use tempfile::TempDir;

use crate::harness::background::Background;
use crate::harness::{Cluster, DEADLINE, command, free_ports, wait_for};

/// A node that was started with etcd's flags.
struct Member {
    _process: Background,
    _dir: TempDir,
    /// The ports for clients, peers and metrics.
    ports: [u16; 3],
}

impl Member {
    fn start(host: &str) -> Member {
        let ports = [(); 3].map(|()| free_ports(1)[0]);
        let [clients, peers, metrics] = ports;
        let dir = tempfile::tempdir().expect("a directory");
        let flags = format!(
            "as-etcd --listen-client-urls=http://{host}:{clients} \
             --advertise-client-urls=http://127.0.0.1:{clients} \
             --listen-peer-urls=http://{host}:{peers} --listen-metrics-urls=http://{host}:{metrics}"
        );
        let mut node = command(dir.path());
        node.args(flags.split(' ')).arg("--data-dir").arg(dir.path().join("data"));
        node.env("FLOTILLA_MEMORY_BUDGET_BYTES", "384MiB");
        let mut process = Background::spawn(node);
        process.prints("ready to serve client requests", 1);
        Member { _process: process, _dir: dir, ports }
    }

    fn addresses(&self) -> [String; 3] {
        self.ports.map(|port| format!("127.0.0.1:{port}"))
    }
}

/// Sends a request of HTTP/1. Returns the connection, and the head of the response.
fn send(address: &str, request: &str) -> (BufReader<TcpStream>, String) {
    let mut connection = TcpStream::connect(address).expect(address);
    connection.set_read_timeout(Some(DEADLINE)).expect("it is not zero");
    connection.write_all(request.as_bytes()).expect("it is open");
    let mut connection = BufReader::new(connection);
    let mut head = String::new();
    while connection.read_line(&mut head).expect("a response") > "\r\n".len() {}
    (connection, head)
}

/// The seconds until the server's kernel probes this connection, if its keepalive timer runs.
fn seconds_until_probe(connection: &TcpStream) -> Option<u64> {
    const KEEPALIVE_TIMER: &str = "02:";
    const TICKS_PER_SECOND: u64 = 100;
    let ends = [connection.peer_addr().ok()?, connection.local_addr().ok()?];
    let [server, client] = ends.map(|end| format!(":{:04X}", end.port()));
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let ticks = table.lines().find_map(|line| {
        let [_, local, remote, _, _, timer, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let is_own = local.ends_with(&server) && remote.ends_with(&client);
        timer.strip_prefix(KEEPALIVE_TIMER).filter(|_| is_own)
    })?;
    Some(u64::from_str_radix(ticks, 16).ok()? / TICKS_PER_SECOND)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_port_keeps_quiet_connections_alive() {
    let member = Member::start("127.0.0.1");
    let mut cluster = Cluster::start_separate(1).await;
    let separate = cluster.processes().map(|process| process.address().to_owned());
    for address in separate.chain(member.addresses()) {
        let (quiet, _) = send(&address, "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let seconds = wait_for("a keepalive timer", || seconds_until_probe(quiet.get_ref()));
        assert!(seconds <= 30, "{address}: {seconds} s");
    }
}

#[test]
fn with_etcds_flags_the_wildcard_of_ipv4_serves_ipv6_too() {
    if TcpListener::bind("[::1]:0").is_err() {
        println!("skipped: this machine has no IPv6");
        return;
    }
    let member = Member::start("0.0.0.0");
    for port in member.ports {
        for host in ["127.0.0.1", "[::1]"] {
            let (_, head) = send(&format!("{host}:{port}"), "GET /livez HTTP/1.0\r\n\r\n");
            assert!(head.contains(" 200 "), "{host}:{port}: {head}");
        }
    }
}

#[test]
fn the_default_check_of_haproxy_passes() {
    let member = Member::start("127.0.0.1");
    for address in member.addresses() {
        for path in ["/", "/health"] {
            let (_, head) = send(&address, &format!("OPTIONS {path} HTTP/1.0\r\n\r\n"));
            assert!(head.contains(" 200 "), "{address}{path}: {head}");
        }
        let (_, head) = send(&address, "OPTIONS / HTTP/1.0\r\nOrigin: http://a.example\r\n\r\n");
        assert!(head.contains(" 403 "), "a web page gains no right at {address}: {head}");
    }
}

#[test]
fn a_watch_in_json_is_not_buffered_by_nginx_and_is_offered_in_place_of_a_websocket() {
    let member = Member::start("127.0.0.1");
    let [address, ..] = member.addresses();
    let body = r#"{"create_request": {"key": "a2V5"}}"#;
    let watch = format!("POST /v3/watch HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (_, head) = send(&address, &watch);
    assert!(head.contains(" 200 ") && head.contains("x-accel-buffering: no"), "{head}");

    let upgrade = "GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nUpgrade: WebSocket\r\n\
                   Connection: Upgrade, close\r\n\r\n";
    let (connection, head) = send(&address, upgrade);
    let refusal = std::io::read_to_string(connection).expect("a body");
    assert!(head.contains(" 501 ") && refusal.contains("POST"), "{head}{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_are_limited_by_their_memory_which_a_cancellation_frees() {
    const KEY_BYTES: usize = 256 << 10;
    let member = Member::start("127.0.0.1");
    let [address, ..] = member.addresses();
    let mut client = WatchClient::connect(format!("http://{address}")).await.unwrap();
    let (requests, sent) = mpsc::unbounded();
    let mut responses = client.watch(sent).await.unwrap().into_inner();
    let mut ask = async |kind| {
        requests.unbounded_send(WatchRequest { kind: Some(kind) }).unwrap();
        responses.message().await.unwrap().unwrap()
    };
    let create = Kind::Create(WatchCreate { key: vec![1; KEY_BYTES].into(), ..Default::default() });
    let mut created = 0;
    let refusal = loop {
        let response = ask(create.clone()).await;
        if response.canceled {
            break response.cancel_reason;
        }
        created += 1;
        assert!(created * KEY_BYTES < 128 << 20, "the watchers exceed the pool");
    };
    assert!(refusal.contains("share of the server's memory"), "{refusal}");
    assert!(created > 100, "{created}");
    assert!(ask(Kind::Cancel(WatchCancel { watch_id: 0 })).await.canceled);
    assert!(!ask(create).await.canceled);
}

#[test]
fn the_refusal_of_etcds_proxies_says_what_to_use() {
    let dir = tempfile::tempdir().expect("a directory");
    for proxy in ["gateway", "grpc-proxy"] {
        let output = command(dir.path()).args(["as-etcd", proxy, "start"]).output().unwrap();
        let refusal = String::from_utf8_lossy(&output.stderr);
        assert!(refusal.contains("run it with etcd's own binary"), "{refusal}");
        assert_eq!(output.status.code(), Some(2));
    }
}
