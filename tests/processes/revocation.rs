//! Access fails closed: a removed name has no rights, and the restrictions in a certificate hold
//! without an access file.

use etcd::api::PutRequest;
use etcd::api::kv_client::KvClient;
use proto::kvrpcpb::RawPutRequest;
use proto::tikvpb::tikv_client::TikvClient;
use tonic::Code;

use crate::harness::background::Background;
use crate::harness::certificates::Certificates;
use crate::harness::{Cluster, Layout, command, free_ports, wait_for, wait_for_async};

const RULES: &str = "servers = ['store']\nadmins = ['admin']\n";

/// A node, and the certificates `reports`, `shop` and `app`.
fn start(has_access_file: bool) -> (Cluster, Certificates) {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::default() });
    let certs = Certificates::for_cluster(&mut cluster, RULES);
    for client in ["reports --role read-only", "shop --prefix shop/", "app"] {
        assert_eq!(certs.run("", "", &format!("cert create . --client {client}")).0, 0);
    }
    for process in cluster.processes() {
        if !has_access_file {
            process.set_flag("access-path", "");
        }
        process.start();
    }
    wait_for_outcome(&cluster, &certs, "admin", "put k v", "");
    (cluster, certs)
}

/// Waits until a command fails for this reason, or succeeds if the reason is empty.
fn wait_for_outcome(cluster: &Cluster, certs: &Certificates, name: &str, args: &str, reason: &str) {
    wait_for(&format!("{name}: {args}: {reason}"), || {
        let (code, text) = certs.run(name, &cluster.endpoints[0], args);
        ((code == 0) == reason.is_empty() && text.contains(reason)).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_keeps_its_restrictions_without_an_access_file() {
    let (cluster, certs) = start(false);
    let entry = &cluster.endpoints[0];
    assert_eq!(certs.run("", "", "cert create . --client reports").0, 0, "a renewal");
    // Such is a client's certificate from version 0.1.5, whose rights are only in the file.
    certs.issue("earlier", "ca", 90, "extendedKeyUsage=clientAuth");
    for (name, allowed, refused, reason) in [
        ("reports", "get k", "put k w", "read-only"),
        ("shop", "put shop/k v", "get k", "permission denied"),
        ("app", "put k v", "config set gc_life_ms=70000", "certificate of an admin"),
    ] {
        assert_eq!(certs.run(name, entry, allowed).0, 0, "{name}: {allowed}");
        let (code, text) = certs.run(name, entry, refused);
        assert!(code == 1 && text.contains(reason), "{name}: {refused}: {text}");
    }
    wait_for_outcome(&cluster, &certs, "earlier", "put k w", "states no rights");

    // The node relays this call, and its store does not see the certificate.
    for name in ["reports", "shop"] {
        let put = RawPutRequest { key: "k".into(), value: "w".into(), ..Default::default() };
        let refusal = TikvClient::new(certs.channel(name, entry)).raw_put(put).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{name}: {refusal}");
    }
    assert_eq!(certs.run("admin", entry, "get k -o raw"), (0, "v".to_owned()));
}

#[test]
fn a_removed_name_has_no_rights_and_a_renewal_does_not_bring_it_back() {
    let (cluster, certs) = start(true);
    let file = certs.0.join("access.toml");
    assert_eq!(certs.run("app", &cluster.endpoints[0], "put k v").0, 0);
    let changed = format!("{RULES}read_write = ['reports']\n");
    std::fs::write(&file, &changed).unwrap();
    for name in ["app", "shop", "client"] {
        wait_for_outcome(&cluster, &certs, name, "get k", "is not in the server's access file");
    }
    wait_for_outcome(&cluster, &certs, "reports", "put k w", "read-only");

    let (code, text) = certs.run("", "", "cert create . --client shop");
    assert!(code == 0 && text.contains("does not list shop"), "{text}");
    assert!(certs.run("", "", "cert show shop.pem -o json").1.contains("\"shop/\""));
    certs.issue("earlier", "ca", 90, "extendedKeyUsage=clientAuth");
    let (code, text) = certs.run("", "", "cert create . --client earlier");
    assert!(code != 0 && text.contains("choose its rights with --role"), "{text}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), changed);

    assert_eq!(certs.run("", "", "cert create . --client reports").0, 0);
    wait_for_outcome(&cluster, &certs, "reports", "put k w", "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_restrictions_of_the_access_file_hold_at_a_url_for_clients_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let certs = Certificates(dir.path().to_owned());
    assert_eq!(certs.run("", "", "cert create . --host 127.0.0.1").0, 0);
    // These certificates state no rights, like those of clients from version 0.1.5.
    for name in ["reports", "shop", "app", "unlisted"] {
        certs.issue(name, "ca", 90, "extendedKeyUsage=clientAuth");
    }
    certs.create_authority("etcd");
    certs.issue("apiserver", "etcd", 90, "extendedKeyUsage=clientAuth");
    let authorities = ["ca.pem", "etcd.pem"].map(|file| std::fs::read(certs.0.join(file)).unwrap());
    std::fs::write(certs.0.join("both.pem"), authorities.concat()).unwrap();
    let file = certs.0.join("access.toml");
    let rules = format!("{RULES}clients.reports.read_only = true\nclients.shop.prefix = 'shop/'\n");
    std::fs::write(&file, format!("{rules}read_write = ['app']")).unwrap();

    let [address, peer] = [(); 2].map(|()| format!("127.0.0.1:{}", free_ports(1)[0]));
    let line = format!(
        "as-etcd --data-dir data --listen-client-urls https://{address} --cert-file store.pem \
         --key-file store.key --trusted-ca-file both.pem --listen-peer-urls https://{peer} \
         --peer-cert-file store.pem --peer-key-file store.key --peer-trusted-ca-file ca.pem"
    );
    let mut member = command(&certs.0);
    member.args(line.split(' ')).current_dir(&certs.0).env("FLOTILLA_ACCESS_PATH", &file);
    let mut member = Background::spawn(member);
    member.prints("ready to serve client requests", 1);

    let put = async |name, key: &'static str| {
        let request = PutRequest { key: key.into(), ..Default::default() };
        KvClient::new(certs.channel(name, &address)).put(request).await.err()
    };
    for (name, key, expected) in [
        ("apiserver", "k", None),
        ("app", "k", None),
        ("shop", "shop/k", None),
        ("reports", "k", Some(Code::PermissionDenied)),
        ("shop", "k", Some(Code::PermissionDenied)),
    ] {
        assert_eq!(put(name, key).await.map(|status| status.code()), expected, "{name}: {key}");
    }
    let refusal = put("unlisted", "k").await.expect("its restrictions are unknown");
    let reason = certs.security("unlisted").diagnose(&address, &refusal).await.unwrap();
    assert!(reason.contains("states no rights"), "{reason}");

    std::fs::write(&file, format!("{rules}clients.app.read_only = true")).unwrap();
    let is_refused =
        async || put("app", "k").await.filter(|status| status.code() == Code::PermissionDenied);
    wait_for_async("the new restriction", is_refused).await;
}
