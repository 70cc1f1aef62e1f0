//! While etcd's API asks for passwords, the peer port of its members serves only each other.

use std::error::Error as _;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use nix::sys::signal::Signal;
use proto::kvrpcpb::GetRequest;
use proto::tikvpb::tikv_client::TikvClient;
use serde_json::{Value, json};
use tonic::Code;
use tonic::transport::Endpoint;

use crate::as_etcd::{post, request};
use crate::harness::background::Background;
use crate::harness::{Cluster, Commands, Outcome, free_ports, wait_for};

const READY: &str = "ready to serve client requests";
const CLOSED: &str = "the peer port now serves only members";
const REMEDY: &str = "--peer-secret-path";
const SCAN: &str = "scan --txn --prefix etcd/";
const VALUE: &str = "for root";
/// This is [`VALUE`] in base64.
const ENCODED_VALUE: &str = "Zm9yIHJvb3Q=";

fn shows_value(outcome: &Outcome) -> bool {
    outcome.text().contains(VALUE)
}

struct Member {
    name: &'static str,
    client_address: String,
    /// Its commands go to the peer URL.
    peer: Cluster,
}

impl Member {
    fn new(name: &'static str) -> Member {
        let [client_address, peer] = [(); 2].map(|()| format!("127.0.0.1:{}", free_ports(1)[0]));
        let dir = tempfile::tempdir().expect("a directory");
        let peer = Cluster { schedulers: vec![], stores: vec![], endpoints: vec![peer], dir };
        Member { name, client_address, peer }
    }

    fn peer_url(&self) -> String {
        format!("http://{}", self.peer.endpoints[0])
    }

    fn start(&self, members: &[&Member], state: &str) -> Background {
        let entries = members.iter().map(|member| format!("{}={}", member.name, member.peer_url()));
        let line = format!(
            "as-etcd --name {} --data-dir {}/data --listen-client-urls http://{} \
             --listen-peer-urls {} --initial-cluster {} --initial-cluster-state {state} \
             --bcrypt-cost 4 --log-level debug",
            self.name,
            self.peer.dir.path().display(),
            self.client_address,
            self.peer_url(),
            Vec::from_iter(entries).join(","),
        );
        let mut process = Background::start(&self.peer, &Vec::from_iter(line.split(' ')));
        process.prints("a further port is open", 1);
        process
    }

    /// Starts a cluster of one that has a key, and no passwords yet.
    fn found(&self) -> Background {
        let mut process = self.start(&[self], "new");
        process.prints(READY, 1);
        self.call("kv/put", "", &json!({ "key": "a2V5", "value": ENCODED_VALUE }));
        process
    }

    #[track_caller]
    fn call(&self, path: &str, header: &str, body: &Value) -> Value {
        let (status, text) = post(&self.client_address, path, header, body);
        assert_eq!(status, 200, "{path}: {text}");
        serde_json::from_str(&text).expect("JSON")
    }

    /// Returns the header of root's calls.
    fn require_login(&self) -> String {
        let login = json!({ "name": "root", "password": "secret" });
        self.call("auth/user/add", "", &login);
        self.call("auth/user/grant", "", &json!({ "user": "root", "role": "root" }));
        self.call("auth/enable", "", &json!({}));
        let answer = self.call("auth/authenticate", "", &login);
        format!("Authorization: {}", answer["token"].as_str().expect("a token"))
    }

    fn secret_path(&self) -> PathBuf {
        self.peer.dir.path().join("data/peer-secret")
    }

    fn with_secret(&self, line: &str) -> String {
        format!("{REMEDY} {} {line}", self.secret_path().display())
    }

    fn status_of(&self, page: &str) -> u16 {
        request(&self.peer.endpoints[0], &format!("GET {page}"), "", "").0
    }

    /// The member's answer to a read without a secret, which needs no scheduler. A closed port ends
    /// such connections now and then, so the read is repeated until it gets an answer.
    async fn refusal(&self) -> tonic::Status {
        let endpoint = Endpoint::from_shared(self.peer_url()).expect("a URL");
        let mut client = TikvClient::new(endpoint.connect_lazy());
        let mut broken_calls = Vec::new();
        while broken_calls.len() < 10 {
            let status = client.kv_get(GetRequest::default()).await.expect_err("a refusal");
            // Only the errors of the connection have a source.
            if status.source().is_none() {
                return status;
            }
            broken_calls.push(status);
        }
        panic!("the member never answers: {broken_calls:?}");
    }
}

#[test]
fn passwords_close_the_peer_port_to_callers_without_a_secret() {
    let member = Member::new("a");
    let peer = &member.peer;
    let mut process = member.found();
    assert!(shows_value(peer.run(SCAN).ends(0)));
    let mut watch = Background::start(peer, &["watch", "--txn", "--prefix", "other/"]);
    wait_for("the watch", || {
        peer.run("put --txn other/key watched").ends(0);
        watch.read().concat().find("watched")
    });

    let as_root = member.require_login();
    process.prints(CLOSED, 1);
    watch.prints(REMEDY, 1);
    let backup = format!("backup save {}/backup", peer.dir.path().display());
    for line in [SCAN, &backup, "region ls", "etcd disable-auth"] {
        assert!(!shows_value(peer.run(line).says(REMEDY)));
    }
    assert_eq!(["/", "/metrics", "/livez"].map(|page| member.status_of(page)), [403, 200, 200]);
    let join = format!(
        "node --data-dir {}/unlisted --addr 127.0.0.1:{} --join {}",
        peer.dir.path().display(),
        free_ports(1)[0],
        peer.endpoints[0]
    );
    Background::start(peer, &Vec::from_iter(join.split(' '))).prints("serves only members", 1);
    let other = peer.dir.path().join("other-secret");
    let with_other = format!("{REMEDY} {} --timeout 2s {SCAN}", other.display());
    std::fs::write(&other, "0".repeat(64)).unwrap();
    assert!(!shows_value(peer.run(&with_other).says("not that of a listed member")));
    std::fs::write(&other, "0").unwrap();
    peer.run(&with_other).ends(2).says("64 hexadecimal digits");

    assert!(shows_value(peer.run(&member.with_secret(SCAN)).ends(0)));
    peer.run(&member.with_secret(&backup)).ends(0);
    assert!(!peer.run(&member.with_secret("doctor")).text().contains("asks for passwords"));
    assert_eq!(member.secret_path().metadata().unwrap().permissions().mode() & 0o777, 0o600);

    member.call("auth/disable", &as_root, &json!({}));
    process.prints("the peer port now serves everybody", 1);
    assert!(shows_value(peer.run(SCAN).ends(0)));
    let secret = std::fs::read_to_string(member.secret_path()).unwrap();
    process.stop(Signal::SIGTERM).ends(0).omits(secret.trim());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_cluster_takes_an_added_member_and_stays_closed_through_a_restart() {
    let [first, second, third] = ["a", "b", "c"].map(Member::new);
    let all = [&first, &second, &third];
    let mut processes = vec![first.found()];
    let as_root = first.require_login();
    processes[0].prints(CLOSED, 1);
    for count in [2, 3] {
        let added = all[count - 1];
        let mut process = added.start(&all[..count], "existing");
        process.prints("etcdctl member add", 1);
        let urls = json!({ "peerURLs": [added.peer_url()] });
        wait_for("room for a member", || {
            let (status, _) = post(&first.client_address, "cluster/member/add", &as_root, &urls);
            (status == 200).then_some(())
        });
        process.prints(READY, 1);
        process.prints(CLOSED, 1);
        processes.push(process);
    }
    for process in processes {
        process.stop(Signal::SIGTERM).ends(0);
    }

    let _third = third.start(&all, "existing");
    assert_eq!(third.refusal().await.code(), Code::PermissionDenied);
    let mut process = second.start(&all, "existing");
    process.prints(READY, 1);
    // The owner of this secret is down.
    let scan = first.with_secret(&format!("--timeout 60s {SCAN}"));
    assert!(shows_value(third.peer.run(&scan).ends(0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_gives_no_data_before_it_has_read_the_accounts() {
    let [first, second, third] = ["a", "b", "c"].map(Member::new);
    let _process = first.start(&[&first, &second, &third], "new");
    let refusal = first.refusal().await;
    assert_eq!(refusal.code(), Code::Unavailable);
    assert!(refusal.message().contains("has not yet read"), "{refusal}");
}
