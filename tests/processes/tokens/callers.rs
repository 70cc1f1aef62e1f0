//! Every call and route, by every kind of caller.

use std::future::poll_fn;

use admission::{METHOD_PATHS, ROUTE_PATHS, declaration};
use client::{Security, SecurityConfig};
use etcd::api::kv_client::KvClient;
use etcd::api::watch_client::WatchClient;
use etcd::api::{RangeRequest, WatchRequest};
use security::Role;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::{Closed, new_token};
use crate::harness::background::Background;
use crate::harness::{Commands, Layout, ServerProcess, free_ports, wait_for, wait_for_async};

/// A whole frame of gRPC with no valid message, so an admitted call changes nothing.
const UNDECODABLE: &str = "\0\0\0\0\x01\x07";
const PROBES: [&str; 2] = ["/livez", "/readyz"];
/// Its handler admits only admins and gateways, before it reads a message.
const FOR_GATEWAYS: &str = "/gatewaypb.Writer/Forward";

#[derive(Debug, PartialEq)]
enum Answer {
    /// The server has refused the connection.
    ShutOut,
    /// The role does not suffice.
    Denied,
    Admitted,
}

fn channel(security: &Security, address: &str) -> Channel {
    security.connect_lazy(&Endpoint::from_shared(format!("http://{address}")).expect("an address"))
}

async fn call(security: &Security, address: &str, path: &str) -> Answer {
    let mut channel = channel(security, address);
    let request = http::Request::post(path).header("content-type", "application/grpc");
    let request = request.body(Body::new(UNDECODABLE.to_owned())).expect("a request");
    poll_fn(|context| channel.poll_ready(context)).await.expect("a lazy channel is ready");
    let status = match channel.call(request).await {
        Ok(response) => Status::from_header_map(response.headers()),
        Err(error) => Some(Status::from_error(error.into())),
    };
    match status {
        Some(status) if security.diagnose(address, &status).await.is_some() => Answer::ShutOut,
        Some(status) if status.code() == Code::PermissionDenied => Answer::Denied,
        _ => Answer::Admitted,
    }
}

async fn get(security: &Security, address: &str, path: &str) -> Answer {
    match security.fetch(address, path, 1 << 20).await {
        Ok(page) if page.status() != http::StatusCode::FORBIDDEN => Answer::Admitted,
        Ok(page) if page.body().starts_with(b"permission denied") => Answer::Denied,
        Ok(_) => Answer::ShutOut,
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Answer::ShutOut,
        Err(error) => panic!("{path}: {error}"),
    }
}

/// Writes the key of the authority as PEM, and lets `openssl` issue a certificate with it.
fn issue_with_openssl(closed: &Closed, name: &str, days: i32) {
    let key = closed.token.trim_start_matches("flotilla1_").replace('-', "+").replace('_', "/");
    let lines: Vec<_> = key.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    let label = "PRIVATE KEY";
    let pem = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"));
    std::fs::write(closed.certs.0.join("ca.key"), pem).expect("a file");
    closed.certs.issue(name, "ca", days, "subjectAltName=URI:flotilla:role=read-write");
    std::fs::remove_file(closed.certs.0.join("ca.key")).expect("it exists");
}

/// Each caller with its role, or `None` if it may not connect.
async fn callers(closed: &Closed) -> Vec<(&'static str, Security, Option<Role>)> {
    for client in ["app,gone", "reports --role read-only", "shop --prefix s/", "ops --role admin"] {
        closed.run(&format!("cert create certs --client {client}")).ends(0);
    }
    closed.run("cert create certs --client prometheus --role monitor").ends(0);
    issue_with_openssl(closed, "expired", -1);
    issue_with_openssl(closed, "unexpired", 1);
    closed.run("cert revoke gone").ends(0);
    let of = |name| closed.certs.security(name);
    let revoked = of("gone");
    let is_revoked = async || revoked.get(&closed.cluster.endpoints[0], "/metrics").await.err();
    wait_for_async("the revocation", is_revoked).await;

    // This caller trusts the cluster, so that it is the server that refuses.
    let token_file = closed.certs.0.join("other-token");
    std::fs::write(&token_file, new_token(closed)).expect("a file");
    let ca_path = closed.certs.0.join("ca.pem");
    let other = SecurityConfig { token_file, ca_path: ca_path.clone(), ..Default::default() };
    vec![
        ("plaintext", Security::default(), None),
        ("no certificate", Security::load_anonymous(&ca_path).expect("an authority"), None),
        ("another token", Security::load_for_server(other).expect("a token"), None),
        ("revoked", revoked, None),
        ("expired", of("expired"), None),
        ("unexpired", of("unexpired"), Some(Role::Client)),
        ("monitor", of("prometheus"), Some(Role::Monitor)),
        ("read-only", of("reports"), Some(Role::Restricted)),
        ("prefix", of("shop"), Some(Role::Restricted)),
        ("read-write", of("app"), Some(Role::Client)),
        ("admin", of("ops"), Some(Role::Admin)),
        ("operator", closed.operator(), Some(Role::Admin)),
        (
            "server",
            Security::load_for_server(closed.config()).expect("a token"),
            Some(Role::Server),
        ),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_and_route_admits_only_the_roles_that_it_declares() {
    let closed = Closed::of_nodes(1);
    let address = &closed.cluster.endpoints[0];
    let mut wrong = Vec::new();
    for (name, security, role) in callers(&closed).await {
        for path in METHOD_PATHS.iter().chain(ROUTE_PATHS) {
            let expected = match role {
                None if name == "plaintext" && PROBES.contains(path) => Answer::Admitted,
                None => Answer::ShutOut,
                Some(role) if role < declaration(path).unwrap().right => Answer::Denied,
                Some(role) if role < Role::Admin && *path == FOR_GATEWAYS => Answer::Denied,
                Some(_) => Answer::Admitted,
            };
            // One method of etcd's API is a route, because the gateway only refuses it.
            let answer = match METHOD_PATHS.contains(path) || path.starts_with("/etcdserverpb.") {
                true => call(&security, address, path).await,
                false => get(&security, address, path).await,
            };
            if answer != expected {
                wrong.push(format!("{name} at {path}: {answer:?}, not {expected:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    for probe in PROBES {
        assert_eq!(Security::default().get(address, probe).await.unwrap().trim(), "ok");
    }
    for (name, refused) in [("reports", "put k w"), ("shop", "get k"), ("app", "cert revoke ops")] {
        let (code, text) = closed.certs.run(name, address, refused);
        assert!(code == 1 && text.contains("permission denied"), "{name}: {text}");
    }
    closed.run("get k").is(0, "v\n");
}

async fn etcd_get(security: &Security, address: &str) -> Result<(), Status> {
    let request = RangeRequest { key: "k".into(), ..Default::default() };
    KvClient::new(channel(security, address)).range(request).await.map(drop)
}

async fn await_refusal(security: &Security, address: &str) {
    let refusal = async || {
        let error = security.get(address, "/metrics").await.err()?;
        error.to_string().contains("is revoked").then_some(())
    };
    wait_for_async(&format!("a refusal at {address}"), refusal).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_ends_connections_and_holds_at_restarted_and_new_nodes() {
    let mut closed = Closed::of_nodes(3);
    closed.run("cert create certs --client app,gone").ends(0);
    let [app, gone] = ["app", "gone"].map(|name| closed.certs.security(name));
    let first = closed.cluster.endpoints[0].clone();
    wait_for_async("a gateway", async || etcd_get(&gone, &first).await.ok()).await;
    let mut watches = WatchClient::new(channel(&gone, &first));
    let watching = watches.watch(futures::stream::pending::<WatchRequest>()).await.unwrap();

    closed.run("cert revoke gone -o plain").is(0, "gone\n");
    let ended = watching.into_inner().message().await;
    assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
    for address in &closed.cluster.endpoints {
        await_refusal(&gone, address).await;
    }

    // The revoked program keeps calling while a new node starts.
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let args = ["node", "--addr", &address, "--join", &first];
    let mut new = ServerProcess::new("new", closed.cluster.dir.path(), &args);
    new.set_flag("token-file", closed.token_file().to_str().unwrap());
    new.start();
    let serves_only_others = async || {
        let (of_gone, of_app) = tokio::join!(etcd_get(&gone, &address), etcd_get(&app, &address));
        assert!(of_gone.is_err(), "the new node has served a revoked name");
        of_app.ok()
    };
    wait_for_async("the new node's gateway", serves_only_others).await;
    drop(new);

    // One node alone has no scheduler to ask.
    closed.cluster.stores.iter_mut().for_each(|node| assert_eq!(node.stop(), Some(0)));
    closed.cluster.stores[1].start();
    await_refusal(&gone, &closed.cluster.endpoints[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_separate_server_learns_a_revocation() {
    let closed = Closed::start(&Layout { stores: 1, ..Layout::separate() });
    closed.run("cert create certs --client app,gone").ends(0);
    let gateway = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut running = Background::start(&closed, &["etcd", "--listen", &gateway]);
    running.prints("gateway listens", 1);
    closed.run("cert revoke gone").ends(0);
    let [app, gone] = ["app", "gone"].map(|name| closed.certs.security(name));
    for address in [&closed.cluster.endpoints[0], closed.cluster.stores[0].address(), &gateway] {
        await_refusal(&gone, address).await;
    }
    etcd_get(&app, &gateway).await.unwrap();
    closed.run("cert revoke admin").ends(1).says("change the token");
    closed.run("cert revoke certs/app.pem").ends(2).says("no file");
    wait_for("the list", || (closed.run("cert revoke -o plain").stdout == "gone\n").then_some(()));
}
