//! Whom the further ports of a node serve, and when a directory starts without its token.

use std::process::Command;

use serde_json::Value;

use super::{Closed, new_token};
use crate::harness::background::Background;
use crate::harness::machine::TwoHosts;
use crate::harness::{Cluster, Commands, Layout, Outcome, command_in, free_ports, wait_for};

const NODE: &str = "node --addr 10.0.0.1:2379 --reserve-disk-bytes 0 --bcrypt-cost 4 \
    --listen-client-urls http://0.0.0.0:2479,https://10.0.0.1:2579 \
    --advertise-client-urls http://10.0.0.1:2479 --listen-metrics-urls http://10.0.0.1:2381 \
    --cert-file certs/port.pem --key-file certs/port.key";
const CLIENT_URLS: [&str; 2] = ["http://10.0.0.1:2479", "https://10.0.0.1:2579"];
const KEY: &str = r#"{"key":"aw=="}"#;
const ROOT: &str = r#"{"name":"root","password":"secret"}"#;
const AS_ADMIN: [&str; 4] = ["--cert", "certs/ops.pem", "--key", "certs/ops.key"];

/// A node's host, on which commands run too, and another one.
struct Network {
    hosts: TwoHosts,
    closed: Closed,
}

impl Commands for Network {
    fn command(&self) -> Command {
        let home = self.closed.cluster.dir.path();
        let mut command = command_in(&self.hosts.launcher(1), home);
        command.env("FLOTILLA_TOKEN", &self.closed.token).current_dir(home);
        command.env("FLOTILLA_ENDPOINTS", "10.0.0.1:2379");
        command
    }
}

impl Network {
    fn start_node(&self, flags: &str) -> Background {
        let line = format!("{NODE} {flags}");
        let node = Background::start(self, &Vec::from_iter(line.split_whitespace()));
        let is_ready = || self.curl(2, "http://10.0.0.1:2381/readyz", &[]).0 == 200;
        wait_for("the node", || is_ready().then_some(()));
        node
    }

    /// Returns the status and the body of the answer.
    fn curl(&self, host: u8, url: &str, options: &[&str]) -> (u16, String) {
        let launcher = self.hosts.launcher(host);
        let mut curl = Command::new(&launcher[0]);
        curl.args(&launcher[1..]).current_dir(self.closed.cluster.dir.path());
        curl.args("curl -s -m 30 --noproxy * --cacert certs/ca.pem -w %{http_code}".split(' '));
        let mut body = Outcome::of(curl.arg(url).args(options)).stdout;
        let status = body.split_off(body.len() - 3);
        (status.parse().expect("a status"), body)
    }

    /// Reads a key from the other host.
    fn read(&self, url: &str, options: &[&str]) -> (u16, String) {
        self.curl(2, &format!("{url}/v3/kv/range"), &[&["-d", KEY], options].concat())
    }

    #[track_caller]
    fn call_as_admin(&self, method: &str, body: &str) {
        let url = format!("https://10.0.0.1:2379/v3/{method}");
        let (status, answer) = self.curl(2, &url, &[&AS_ADMIN[..], &["-d", body]].concat());
        assert_eq!(status, 200, "{method}: {answer}");
    }

    #[track_caller]
    fn assert_closed(&self, options: &[&str]) {
        for url in CLIENT_URLS {
            let (status, answer) = self.read(url, options);
            assert!(status == 403 && answer.contains("passwords are off"), "{url}: {answer}");
        }
    }
}

fn without_servers() -> Closed {
    Closed::with_new_token(Cluster::prepare(&Layout { stores: 1, ..Layout::default() }))
}

#[test]
fn further_ports_serve_other_machines_only_with_a_password_or_a_certificate() {
    let Some(hosts) = TwoHosts::new() else { return };
    let network = Network { hosts, closed: without_servers() };
    network.run("cert create certs --client ops --role admin").ends(0);
    network.run("cert create certs --gateway port --host 10.0.0.1").ends(0);

    let node = network.start_node("");
    network.assert_closed(&[]);
    for url in [CLIENT_URLS[0], CLIENT_URLS[1], "http://10.0.0.1:2381"] {
        for (page, status) in [("livez", 200), ("readyz", 200), ("metrics", 403)] {
            assert_eq!(network.curl(2, &format!("{url}/{page}"), &[]).0, status, "{url}/{page}");
        }
    }
    assert_eq!(network.curl(1, "http://127.0.0.1:2479/v3/kv/put", &["-d", KEY]).0, 200);
    assert_eq!(network.curl(1, "http://127.0.0.1:2479/metrics", &[]).0, 200);
    assert!(!network.run("doctor").text().contains("client URLs"));

    network.call_as_admin("auth/user/add", ROOT);
    network.call_as_admin("auth/user/grant", r#"{"user":"root","role":"root"}"#);
    network.call_as_admin("auth/enable", "{}");
    let (_, login) = network.curl(2, "http://10.0.0.1:2479/v3/auth/authenticate", &["-d", ROOT]);
    let login: Value = serde_json::from_str(&login).unwrap();
    let header = format!("Authorization: {}", login["token"].as_str().unwrap());
    for url in CLIENT_URLS {
        assert!(network.read(url, &["-H", &header]).1.contains("kvs"));
        assert!(network.read(url, &[]).1.contains("user name is empty"));
    }
    network.run("etcd disable-auth").ends(0);
    network.assert_closed(&[]);
    network.assert_closed(&["-H", &header]);
    drop(node);

    let node = network.start_node("--trusted-ca-file certs/ca.pem");
    assert_eq!(network.read(CLIENT_URLS[1], &AS_ADMIN).0, 200);
    assert_eq!(network.read(CLIENT_URLS[0], &[]).0, 403);
    network.run("cert create certs --client app").ends(0);
    let as_program = ["--cert", "certs/app.pem", "--key", "certs/app.key"];
    assert_eq!(network.read(CLIENT_URLS[1], &as_program).0, 200);
    for (method, body) in [("auth/role/add", r#"{"name":"r"}"#), ("cluster/member/remove", "{}")] {
        let url = format!("{}/v3/{method}", CLIENT_URLS[1]);
        let (status, answer) = network.curl(2, &url, &[&as_program[..], &["-d", body]].concat());
        assert_eq!(status, 403, "{method}: {answer}");
    }
    drop(node);

    let _node = network.start_node("--insecure");
    assert_eq!(CLIENT_URLS.map(|url| network.read(url, &[]).0), [200; 2]);
    assert_eq!(network.curl(2, "http://10.0.0.1:2381/metrics", &[]).0, 200);
    let is_reported = || network.run("doctor").text().contains("client URLs of 10.0.0.1:2379");
    wait_for("the note of doctor", || is_reported().then_some(()));
}

#[test]
fn a_directory_that_has_had_a_token_starts_without_one_only_by_choice() {
    let mut closed = without_servers();
    let address = closed.cluster.endpoints[0].clone();
    let client_url = format!("--listen-client-urls=http://127.0.0.1:{}", free_ports(1)[0]);
    let node = format!("node --data-dir own --addr {address} --reserve-disk-bytes 0");
    let member =
        format!("as-etcd --data-dir member --listen-peer-urls=http://{address} {client_url}");
    let start =
        |closed: &Closed, line: &str| Background::start(closed, &Vec::from_iter(line.split(' ')));
    for line in [&node, &member] {
        closed.token = new_token(&closed);
        let server = start(&closed, line);
        closed.await_success("put k v");
        drop(server);
        closed.token.clear();
        start(&closed, line).prints("have protected the data", 1);
    }
    closed.run("store --data-dir own/store").ends(2).says("have protected the data");

    let server = start(&closed, &format!("{node} --insecure"));
    closed.await_success("get k");
    drop(server);
    closed.run(&node).ends(2).says("FLOTILLA_TOKEN").says("--insecure");
}
