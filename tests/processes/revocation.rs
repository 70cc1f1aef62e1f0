//! Access fails closed: a removed name has no rights, and the restrictions in a certificate hold
//! without an access file.

use proto::kvrpcpb::RawPutRequest;
use proto::tikvpb::tikv_client::TikvClient;
use tonic::Code;

use crate::harness::certificates::Certificates;
use crate::harness::{Cluster, Layout, wait_for};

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
