//! Mutual TLS, with certificates from `openssl` and from `cert create`.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use client::TxnOptions;
use proto::pdpb::GetMembersRequest;
use proto::pdpb::pd_client::PdClient;
use security::{AccessRules, CertificateInfo, NO_ACCESS_FILE, Security, SecurityConfig};
use tonic::Code;

use crate::harness::certificates::Certificates;
use crate::harness::{Cluster, Layout, wait_for, wait_for_async};
use client::Error::{Timeout, Undetermined, Unreachable};

const SERVER: &str = "subjectAltName=IP:127.0.0.1";
const CLIENT: &str = "extendedKeyUsage=clientAuth";

/// A running node, whose certificate expires in ten days.
fn secured_cluster() -> (Cluster, Certificates) {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::default() });
    let certs = Certificates(cluster.dir.path().to_owned());
    certs.create_authority("ca");
    certs.issue("server", "ca", 10, SERVER);
    certs.issue("app", "ca", 90, CLIENT);
    for process in cluster.processes() {
        certs.give_to(process, "server");
        process.set_flag("cert-allowed-cn", "server, app, expired, foreign");
        process.start();
    }
    wait_for("a write", || {
        (certs.run("app", &cluster.endpoints[0], "put k v").0 == 0).then_some(())
    });
    (cluster, certs)
}

#[tokio::test]
async fn callers_without_a_valid_certificate_are_refused_and_told_why() {
    let (mut cluster, certs) = secured_cluster();
    certs.create_authority("other");
    certs.issue("foreign", "other", 90, CLIENT);
    certs.issue("expired", "ca", -1, CLIENT);
    certs.issue("unlisted", "ca", 90, CLIENT);
    let is_refused = |name, address: &str, reason| {
        wait_for(reason, || {
            let (code, text) = certs.run(name, address, "get k");
            assert_eq!(code, 4, "{text}");
            text.contains(reason).then_some(())
        });
    };
    for process in cluster.processes() {
        let address = process.address();
        is_refused("", address, "the server requires TLS");
        is_refused("foreign", address, "UnknownCA");
        is_refused("expired", address, "CertificateExpired");
        is_refused("unlisted", address, "is not in the server's cert_allowed_cn");
        is_refused("app", &address.replace("127.0.0.1", "localhost"), "not valid for name");
        wait_for_async("the reason in the status of a call", async || {
            let mut plaintext = PdClient::connect(format!("http://{address}")).await.ok()?;
            let refusal = plaintext.get_members(GetMembersRequest::default()).await.unwrap_err();
            let has_reason = refusal.message().starts_with("the server requires TLS");
            (refusal.code() == Code::Unavailable && has_reason).then_some(())
        })
        .await;
        wait_for("a line in the log", || process.log().contains("unlisted").then_some(()));
        let metrics = certs.security("app").get(address, "/metrics").await.unwrap();
        assert!(
            metrics.contains("_access_refused_total ")
                && !metrics.contains("_access_refused_total 0")
        );
        let anonymous = ["s_client", "-quiet", "-connect", address];
        let output = std::process::Command::new("openssl").args(anonymous).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("certificate required"));
    }
    assert!(certs.run("app", &cluster.endpoints[0], "members").1.contains("https://127.0.0.1"));
    std::fs::copy(certs.0.join("other.pem"), certs.0.join("ca.pem")).unwrap();
    is_refused("app", &cluster.endpoints[0], "not from an authority in ca_path");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_renewed_without_a_restart_and_connections_stay() {
    let (mut cluster, certs) = secured_cluster();
    let endpoint = cluster.endpoints[0].clone();
    let warnings = |count| {
        wait_for("the warnings of status", || {
            let (code, text) = certs.run("app", &endpoint, "status");
            (code == 0 && text.matches("expires within 10 days").count() == count).then_some(())
        });
    };
    warnings(1);
    certs.issue("expired", "ca", 90, CLIENT);
    let client = certs.client("expired", &cluster.endpoints).await;
    client.put("a", "1").await.unwrap();
    // This client cannot make new connections any more.
    certs.issue("expired", "ca", -1, CLIENT);

    std::fs::copy(certs.0.join("app.key"), certs.0.join("server.key")).unwrap();
    for process in cluster.processes() {
        wait_for("a warning", || process.log().contains("it is not the key of").then_some(()));
    }
    warnings(1);
    let failed_reloads = |verb, count| {
        let found = || certs.run("app", &endpoint, verb).1.matches("cannot use its").count();
        wait_for("the warnings of failed reloads", || (found() == count).then_some(()));
    };
    failed_reloads("status", 1);
    failed_reloads("doctor", 1);
    certs.issue("server", "ca", 90, SERVER);
    warnings(0);
    failed_reloads("status", 0);
    let mut txn = client.begin(TxnOptions::optimistic()).await.unwrap();
    txn.put("a", "2").await.unwrap();
    txn.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_an_authority_ends_the_connections_of_its_certificates() {
    let (mut cluster, certs) = secured_cluster();
    let endpoint = cluster.endpoints[0].clone();
    let path = certs.0.join("ca.pem");
    let own = std::fs::read(&path).unwrap();
    certs.create_authority("other");
    certs.issue("foreign", "other", 90, CLIENT);
    let other = std::fs::read(certs.0.join("other.pem")).unwrap();
    std::fs::write(&path, [&own[..], &other].concat()).unwrap();
    wait_for("a write", || (certs.run("foreign", &endpoint, "put k v").0 == 0).then_some(()));
    let settings = client::Settings { budget: Duration::from_secs(1), ..Default::default() };
    let foreign = certs.client("foreign", &cluster.endpoints).await;
    foreign.put("k", "v").await.unwrap();
    let foreign = foreign.with_settings(settings);

    std::fs::write(&path, own).unwrap();
    let is_refused = async || {
        let outcome = foreign.put("k", "v").await;
        // The connection may end before or after the write was sent.
        let failed = matches!(outcome, Err(Undetermined(_) | Unreachable(_) | Timeout { .. }));
        let mut logs = cluster.processes().map(|process| process.log());
        (failed && logs.any(|log| log.contains("access refused"))).then_some(())
    };
    wait_for_async("a refusal", is_refused).await;
    assert_eq!(certs.run("app", &endpoint, "put k v").0, 0);
}

#[test]
fn the_log_and_doctor_name_the_servers_without_an_access_file() {
    let (mut cluster, certs) = secured_cluster();
    let doctor = certs.run("app", &cluster.endpoints[0], "doctor").1;
    for text in cluster.processes().map(|process| process.log()).chain([doctor]) {
        assert!(text.contains(NO_ACCESS_FILE), "{text}");
    }
}

const READ_ONLY: &str = "servers = ['server']\nclients.app.read_only = true";
const READ_WRITE: &str = "servers = ['server']\nread_write = ['app']";

/// The credentials of a server whose rules are [`READ_ONLY`].
fn server_files(dir: &tempfile::TempDir) -> (Certificates, Security) {
    let certs = Certificates(dir.path().to_owned());
    certs.create_authority("ca");
    certs.issue("server", "ca", 10, SERVER);
    write_rules(&certs, READ_ONLY);
    let [ca, cert, key, access_path] =
        ["ca.pem", "server.pem", "server.key", "access.toml"].map(|name| certs.0.join(name));
    let config = SecurityConfig { access_path, ..SecurityConfig::new(ca, cert, key) };
    (certs, Security::load_for_server(config).expect("the files are valid"))
}

fn write_rules(certs: &Certificates, rules: &str) {
    std::fs::write(certs.0.join("access.toml"), rules).expect("a file");
}

fn is_read_only(security: &Security) -> bool {
    let app = CertificateInfo { name: "app".into(), ..Default::default() };
    security.rights(&app).expect("the name is listed").read_only
}

#[test]
fn a_server_keeps_its_certificate_if_others_would_refuse_the_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, security) = server_files(&dir);
    let end = security.expires_at();
    certs.create_authority("other");
    certs.issue("middle", "ca", 90, "basicConstraints=CA:TRUE");
    for (authority, days, reason) in [
        ("ca", -1, "has expired"),
        ("other", 90, "not from an authority"),
        ("middle", 90, "lacks an intermediate"),
    ] {
        certs.issue("server", authority, days, SERVER);
        let error = security.reload().unwrap_err();
        assert!(error.reason.contains(reason) && security.expires_at() == end, "{error}");
    }
    let read = |name| std::fs::read_to_string(certs.0.join(name)).unwrap();
    let chain = ["server.pem", "middle.pem"].map(read).concat().replace('\n', "\r\n");
    std::fs::write(certs.0.join("server.pem"), chain).unwrap();
    assert_eq!(security.reload(), Ok(true));
}

#[test]
fn certificates_and_rules_are_reloaded_independently() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, security) = server_files(&dir);
    let end = security.expires_at();
    write_rules(&certs, "clients.app.readonly = false");
    certs.issue("server", "ca", 90, SERVER);
    assert_eq!(security.reload().unwrap_err().setting, "access_path");
    assert!(security.expires_at() > end && is_read_only(&security));
    write_rules(&certs, READ_WRITE);
    std::fs::remove_file(certs.0.join("server.key")).unwrap();
    assert_eq!(security.reload().unwrap_err().setting, "key_path");
    assert!(!is_read_only(&security));
}

#[test]
fn half_written_rules_grant_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, security) = server_files(&dir);
    for rules in [READ_WRITE, READ_ONLY, READ_WRITE] {
        write_rules(&certs, rules);
        assert!(security.reload_if_stable().is_none() && is_read_only(&security));
    }
    assert!(security.reload_if_stable() == Some(Ok(true)) && !is_read_only(&security));
}

#[test]
fn common_names_are_read_in_every_string_type() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certificates(dir.path().to_owned());
    // TeletexString, BMPString, UTF8String.
    for mask in ["nombstr", "pkix", "utf8only"] {
        let config = format!("[req]\nstring_mask={mask}\ndistinguished_name=name\n[name]\n");
        std::fs::write(certs.0.join("config"), config).unwrap();
        let key = "-newkey ed25519 -nodes -keyout a.key";
        certs.openssl(&format!("req -x509 -config config {key} -subj /CN=my_app -out a.pem"));
        assert!(certs.run("", "", "cert show a.pem").1.contains("a.pem\tmy_app\t"), "{mask}");
    }
}

#[test]
fn created_certificates_are_valid_for_openssl() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certificates(dir.path().to_owned());
    let run = |args| certs.run("", "", args);
    assert_eq!(run("cert create . --host db.example:2379").0, 2);
    assert_eq!(run("cert create . --client app").0, 3, "there is no authority yet");
    assert_eq!(run("cert create . --host db.example,10.0.0.7 --days 3").0, 0);
    assert_eq!(run("cert create . --client app").0, 0);
    let rules = AccessRules::parse(&std::fs::read(certs.0.join("access.toml")).unwrap()).unwrap();
    assert_eq!(
        ["app", "client", "other"].map(|name| rules.rights(name).is_some()),
        [true, true, false]
    );
    assert_eq!(run("cert show .").1.matches("expires within 3 days").count(), 4);
    certs.create_authority("old");
    let both = ["old.pem", "ca.pem"].map(|name| std::fs::read(certs.0.join(name)).unwrap());
    std::fs::write(certs.0.join("ca.pem"), both.concat()).unwrap();
    assert_eq!(run("cert create .").0, 0);
    let shown = run("cert show store.pem").1;
    assert!(shown.contains("\tstore\tserver,client\t10.0.0.7,") && !shown.contains("expires"));
    let verify = "verify -x509_strict -CAfile ca.pem -purpose";
    certs.openssl(&format!("{verify} sslclient store.pem admin.pem client.pem app.pem"));
    certs.openssl(&format!("{verify} sslserver -verify_hostname db.example store.pem"));
    certs.openssl(&format!("{verify} sslserver -verify_ip 10.0.0.7 scheduler.pem"));
    assert_eq!(certs.0.join("ca.key").metadata().unwrap().permissions().mode() & 0o077, 0);
    let (code, text) = certs.run("client", "", "store");
    assert!(code == 2 && text.contains("serverAuth"), "{text}");
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_changes_from_plaintext_to_tls_while_it_serves() {
    use crate::harness::patient;
    use crate::harness::write_load::WriteLoad;

    let mut cluster = Cluster::start(3).await;
    let certs = Certificates(cluster.dir.path().to_owned());
    assert_eq!(certs.run("", "", "cert create .").0, 0);
    let endpoints = cluster.endpoints.join(",");
    assert!(certs.run("admin", &endpoints, "status").1.contains("does not use TLS"));
    for (mode, user) in [("allow", ""), ("prefer", "admin"), ("require", "admin")] {
        let client = match user {
            "" => cluster.client(patient()).await,
            user => certs.client(user, &cluster.endpoints).await,
        };
        client.delete_range("", "").await.unwrap();
        let load = WriteLoad::start(&client, 2, 16);
        for number in 0..3 {
            let process = &mut cluster.stores[number];
            assert_eq!(process.stop(), Some(0));
            certs.give_to(process, "store");
            process.set_flag("tls-mode", mode);
            load.wait_for_writes(10, &cluster, mode).await;
            client.timestamp().await.unwrap();
            assert_ne!(certs.run(user, &endpoints, "status").0, 0, "a server is down");
            cluster.stores[number].start();
            wait_for(mode, || (certs.run(user, &endpoints, "status").0 == 0).then_some(()));
        }
        load.stop().await.verify(&client, &cluster).await;
        for address in &cluster.endpoints {
            let page =
                async || certs.security("admin").get(address, "/pd/api/v1/health").await.ok();
            let page = wait_for_async("the page", page).await;
            assert!(!page.contains("http://"), "{mode}: {page}");
        }
    }
    assert_eq!(certs.run("", &endpoints, "get k").0, 4);
}
