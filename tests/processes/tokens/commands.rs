//! What the operator types: the start of a server, `token create`, `cert create` and `page`.

use std::time::Duration;

use client::Security;
use security::CertificateInfo;

use super::{Closed, new_token};
use crate::harness::background::Background;
use crate::harness::commands::list;
use crate::harness::forwarded_port::forward_after;
use crate::harness::machine::TwoHosts;
use crate::harness::{Cluster, Commands, Layout, Outcome, command_in, free_ports, wait_for};

/// Commands that reach no server.
fn without_servers() -> Cluster {
    Cluster::prepare(&Layout { stores: 1, ..Layout::default() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_command_waits_for_a_slow_handshake_as_long_as_its_timeout_allows() {
    let closed = Closed::of_nodes(1);
    let slow = forward_after(Duration::from_millis(1500), &closed.cluster.endpoints[0]).await;
    for verb in ["get k", "store ls"] {
        closed.run(&format!("{verb} -e {slow} --timeout 1m")).ends(0);
    }
}

#[test]
fn only_a_choice_of_the_operator_opens_a_new_server_to_the_network() {
    let Some(hosts) = TwoHosts::new() else { return };
    let cluster = without_servers();
    let home = cluster.dir.path();
    let on_host = |host, line: &str| {
        let mut command = command_in(&hosts.launcher(host), home);
        command.args(line.split(' ')).current_dir(home);
        command
    };
    for line in [
        "node --addr 0.0.0.0:2379",
        "store --addr 10.0.0.1:20160",
        "scheduler --addr [::]:2379",
        "etcd --listen 10.0.0.1:23790",
    ] {
        let refusal = Outcome::of(&mut on_host(1, line));
        refusal.ends(2).says("flotilla token create").says("--insecure");
    }
    cluster.ok(&["cert", "create", home.join("own").to_str().expect("text")]);
    let files = "--cert-path own/store.pem --key-path own/store.key";
    for flags in ["--verify-peers false", "--ca-path own/ca.pem --tls-mode prefer"] {
        let line = format!("node --addr 10.0.0.1:2379 {files} {flags}");
        let mut refused = Background::spawn(on_host(1, &line));
        refused.prints("--insecure", 1);
    }
    let token = new_token(&cluster);
    let read_from_afar = |token: &str| {
        let mut get = on_host(2, "get k -e 10.0.0.1:2379 --timeout 1s");
        Outcome::of(get.env("FLOTILLA_TOKEN", token))
    };
    let await_answer =
        |token| wait_for("an answer", || (read_from_afar(token).code == 3).then_some(()));

    let open = Background::spawn(on_host(1, "node --insecure --addr 10.0.0.1:2379"));
    await_answer("");
    read_from_afar(&token).ends(4).says("does not use TLS").says("with neither");
    drop(open);
    Outcome::of(&mut on_host(1, "node --addr 10.0.0.1:2379")).ends(2).says("--insecure");

    let mut closed = on_host(1, "node --insecure --addr 10.0.0.1:2379");
    closed.env("FLOTILLA_TOKEN", &token);
    let _closed = Background::spawn(closed);
    await_answer(&token);
    read_from_afar("").ends(4).says("FLOTILLA_TOKEN");
}

#[test]
fn a_token_is_never_shown_and_a_mistyped_one_is_named() {
    let mut closed = Closed::of_nodes(1);
    let secret = closed.token[60..100].to_owned();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let page = |path| runtime.block_on(closed.operator().get(&closed.cluster.endpoints[0], path));
    let mut shown =
        ["/config", "/metrics", "/api/v1/status"].map(|path| page(path).unwrap()).concat();
    let token = &closed.token;
    for line in [
        "--help".to_owned(),
        "node --help".to_owned(),
        "config default node".to_owned(),
        "config get".to_owned(),
        "doctor".to_owned(),
        format!("status --token-file {token}"),
        format!("node --token-file={token}"),
        format!("node --token={token}"),
        format!("status {token}"),
    ] {
        shown += &closed.run(&line).text();
    }
    assert!(!(shown + &closed.cluster.logs()).contains(&secret));

    closed.token.remove(100);
    closed.run("status").ends(2).says("FLOTILLA_TOKEN").says("mistyped").omits(&secret);
    closed.run("node --addr 127.0.0.1:0").ends(2).says("mistyped");
}

#[test]
fn nodes_with_different_tokens_say_so() {
    for (flag, count) in [("--join", 2), ("--peers", 3)] {
        let closed = Closed::with_new_token(without_servers());
        let addresses: Vec<_> =
            free_ports(count).iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let start = |index: usize, token: &str| {
            let mut node = closed.command();
            node.args(["node", "--addr", &addresses[index], flag, &addresses.join(",")]);
            node.arg(format!("--data-dir=node-{index}")).env("FLOTILLA_TOKEN", token);
            Background::spawn(node)
        };
        let mut other = start(1, &new_token(&closed));
        other.prints("TLS is on", 1);
        let mut nodes = [start(0, &closed.token), other];
        for node in &mut nodes {
            node.prints("wrong token: the caller has another token", 1);
        }
        let cause = format!("{}: wrong token: the server has another token", addresses[1]);
        nodes[0].prints(&cause, 1);
        closed.run(&format!("init -e {}", addresses[0])).ends(1).says(&cause);
        closed.run(&format!("init -e {}", addresses[1])).ends(4).says(&cause);
    }
}

#[test]
fn a_caller_with_another_token_and_the_log_say_so() {
    let mut closed = Closed::of_nodes(1);
    let address = closed.cluster.endpoints[0].clone();
    closed.run("cert create right").ends(0);
    closed.token = new_token(&closed);
    for line in ["status", "get k"] {
        closed.run(&format!("{line} --timeout 5s")).ends(4).says("wrong token");
    }

    closed.run("cert create certs --client app").ends(0);
    let is_told = |text: &str| {
        wait_for(text, || {
            closed.certs.run("app", &address, "get k").1.contains(text).then_some(())
        });
    };
    is_told("that file may be from another token");
    let right_authority = closed.cluster.dir.path().join("right/ca.pem");
    std::fs::copy(right_authority, closed.certs.0.join("ca.pem")).unwrap();
    is_told("which is from another token");
    let logged = "wrong token: the caller's certificate is from another token";
    wait_for(logged, || closed.cluster.logs().contains(logged).then_some(()));
}

#[test]
fn a_renewal_keeps_the_rights_and_no_directory_mixes_clusters() {
    let mut closed = Closed::with_new_token(without_servers());
    for (options, role, prefix) in [
        ("--prefix shop/", "read-write", "shop/"),
        ("--role read-only", "read-only", "shop/"),
        ("--days 5", "read-only", "shop/"),
        ("--prefix shop/a/", "read-only", "shop/a/"),
        ("--role monitor", "monitor", ""),
        ("--days 5", "monitor", ""),
    ] {
        let line = format!("cert create certs --client shop {options}");
        let created = closed.json(&Vec::from_iter(line.split(' ')));
        assert_eq!([&list(&created)[1]["role"], &list(&created)[1]["prefix"]], [role, prefix]);
    }
    let mut files: Vec<_> = closed.certs.0.read_dir().unwrap().map(|one| one.unwrap()).collect();
    files.sort_by_key(std::fs::DirEntry::file_name);
    let names: Vec<_> = files.iter().map(std::fs::DirEntry::file_name).collect();
    assert_eq!(names, ["ca.pem", "shop.key", "shop.pem"]);
    closed.certs.openssl("verify -x509_strict -purpose sslclient -CAfile ca.pem shop.pem");

    closed.run("cert create certs --client shop --prefix shop/").ends(2).says("has no prefix");
    closed.run("cert create certs --client admin").ends(2).says("could not be revoked");
    closed.run("cert create certs --host 10.0.0.1").ends(2).says("need no certificates");
    closed.token = new_token(&closed);
    closed.run("cert create certs --client shop").ends(2).says("not from this token");
    closed.token.clear();
    closed.run("cert create certs").ends(3).says("no token");
    closed.run("cert create own").ends(0);
    closed.token = new_token(&closed);
    closed.run("cert create own --client shop").ends(2).says("an authority of its own");
}

#[test]
fn new_keys_are_p256_and_a_renewal_keeps_a_key_of_p384() {
    const P256_BYTES: usize = 65;
    const P384_BYTES: usize = 97;
    let closed = Closed::of_nodes(1);
    let address = &closed.cluster.endpoints[0];
    let read = |file: &str| std::fs::read(closed.certs.0.join(file)).unwrap();
    let key_bytes = |pem: &[u8]| CertificateInfo::from_pem(pem).unwrap()[0].public_key.len();
    closed.run("cert create certs --client new").ends(0);
    assert_eq!(key_bytes(&read("new.pem")), P256_BYTES);

    closed.certs.openssl("genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-384 -out old.key");
    let old_key = read("old.key");
    closed.run("cert create certs --client old").ends(0);
    assert_eq!((read("old.key"), key_bytes(&read("old.pem"))), (old_key, P384_BYTES));
    assert_eq!(closed.certs.run("old", address, "get k").0, 0);

    let handshake = format!("s_client -connect {address} -cert new.pem -key new.key");
    assert_eq!(key_bytes(&closed.certs.openssl(&handshake)), P256_BYTES);

    closed.cluster.run(&format!("cert create {}/own", closed.certs.0.display())).ends(0);
    for file in ["own/ca.pem", "own/store.pem"] {
        assert_eq!(key_bytes(&read(file)), P256_BYTES, "{file}");
    }
}

#[test]
fn a_server_is_valid_for_any_name_and_for_its_addresses() {
    let mut closed = Closed::of_nodes(1);
    closed.run("cert create certs --client app").ends(0);
    let address = closed.cluster.endpoints[0].clone();
    let verify = |closed: &Closed, check: &str| {
        closed.certs.openssl(&format!(
            "s_client -connect {address} -CAfile ca.pem -cert app.pem -key app.key \
             -verify_return_error -x509_strict {check}"
        ));
    };
    verify(&closed, "-servername db.example -verify_hostname db.example");
    verify(&closed, "-verify_ip 127.0.0.1");

    // A router may translate the advertised address, and a caller need not name its host.
    let by_name = "-noservername -verify_hostname";
    for (host, check) in [("127.0.0.9", "-verify_ip"), ("db1.localhost", by_name)] {
        let advertised = format!("{host}:{}", free_ports(1)[0]);
        let node = &mut closed.cluster.stores[0];
        node.kill();
        node.set_flag("peers", "");
        node.set_flag("advertise-addr", &advertised);
        node.set_flag("forwarded-hosts", "*,Balancer.,bälancer,[::2]");
        node.start();
        wait_for("the node", || node.log().contains(&advertised).then_some(()));
        verify(&closed, &format!("{check} {host}"));
    }
    verify(&closed, &format!("{by_name} balancer"));
    verify(&closed, "-verify_ip ::2");
}

#[test]
fn a_member_with_the_flags_of_etcd_admits_the_operator() {
    let closed = Closed::with_new_token(without_servers());
    let peer_url = format!("--listen-peer-urls=http://{}", closed.cluster.endpoints[0]);
    let client_url = format!("--listen-client-urls=http://127.0.0.1:{}", free_ports(1)[0]);
    let mut member = Background::start(&closed, &["as-etcd", &peer_url, &client_url]);
    member.prints("ready to serve client requests", 1);
    closed.run("put k v").ends(0);
    closed.cluster.run("get k --timeout 1s").ends(4).says("requires TLS");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_is_served_on_loopback_under_a_secret_path() {
    let closed = Closed::of_nodes(1);
    let dead = format!("127.0.0.1:{}", free_ports(1)[0]);
    let endpoints = format!("{dead},{}", closed.cluster.endpoints[0]);
    let mut page = Background::start(&closed, &["page", "-e", &endpoints]);
    page.prints("Ctrl-C", 1);
    let [url, _] = page.read();
    let (address, secret) = url.trim().trim_start_matches("http://").split_once('/').unwrap();
    assert!(address.starts_with("127.0.0.1:") && secret.len() > 32, "{url}");

    let browser = Security::default();
    let get = async |path: String| browser.fetch(address, &path, 1 << 20).await.unwrap();
    let index = get(format!("/{secret}")).await;
    assert!(index.headers()["content-security-policy"].to_str().unwrap().contains("'self'"));
    let status = get(format!("/{secret}api/v1/status?count=1")).await;
    assert!(String::from_utf8_lossy(status.body()).contains(&closed.cluster.endpoints[0]));
    for path in ["/", "/api/v1/status", &format!("/0{secret}")] {
        assert_eq!(get(path.to_owned()).await.status(), 404, "{path}");
    }
}
