//! What a monitor sees, and what it is refused.

use client::Security;
use proto::flotillapb::gc_request::{Change, SetBarrier};
use proto::flotillapb::operations_client::OperationsClient;
use proto::flotillapb::{GcRequest, HistoryRequest};
use tonic::Code;

use super::Closed;
use crate::harness::certificates::Certificates;
use crate::harness::{
    Cluster, Commands, Layout, ServerProcess, free_ports, wait_for, wait_for_async,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_monitor_sees_the_status_but_no_value_and_changes_nothing() {
    let closed = Closed::of_nodes(1);
    let address = &closed.cluster.endpoints[0];
    closed.run("cert create certs --client prometheus --role monitor").ends(0);
    let run = |line: &str| closed.certs.run("prometheus", address, line);
    let sets = ["", " --txn", " --etcd"];
    for set in sets {
        closed.await_success(&format!("put hidden secret{set}"));
    }

    for line in ["status", "node ls", "region ls", "upgrade status", "config get"] {
        wait_for(line, || (run(line).0 == 0).then_some(()));
    }
    wait_for("an examination that lacks only the locks", || {
        let (_, text) = run("doctor");
        let unchecked: Vec<_> = text.lines().filter(|line| line.contains("not checked")).collect();
        matches!(unchecked[..], [only] if only.contains("locks: they need")).then_some(())
    });

    // A false condition is a conflict, whose key the status shows to those who may read it.
    let monitor = closed.certs.security("prometheus");
    let names_key = async |security: &Security| {
        security.get(address, "/api/v1/status").await.ok().map(|page| page.contains("hidden"))
    };
    wait_for_async("the conflict in the status", async || {
        closed.run("cas hidden other --absent");
        names_key(&closed.operator()).await.filter(|is_named| *is_named)
    })
    .await;
    assert!(!wait_for_async("the status", async || names_key(&monitor).await).await);

    let reads = sets.map(|set| format!("get hidden --timeout 1s{set}"));
    for line in reads.iter().map(String::as_str).chain(["backup save all.backup --timeout 1s"]) {
        wait_for(line, || {
            let (code, text) = run(line);
            assert!(code != 0 && !text.contains("secret"), "{line}: {text}");
            text.contains("permission denied").then_some(())
        });
    }

    // A read-only client may make these changes.
    let mut operations = OperationsClient::new(closed.certs.channel("prometheus", address));
    let name = format!("{}monitor", proto::barriers::READER_PREFIX);
    let change = Some(Change::Barrier(SetBarrier { name, ..Default::default() }));
    let barrier = operations.gc(GcRequest { change, ..Default::default() }).await;
    assert_eq!(barrier.unwrap_err().code(), Code::PermissionDenied);
    let registration = HistoryRequest { gateway: Some(Default::default()), ..Default::default() };
    assert_eq!(operations.history(registration).await.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_access_file_names_monitors_also_for_the_port_of_etcds_clients() {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::default() });
    // The certificate `client` states no rights, so only the file restricts it.
    let certs =
        Certificates::for_cluster(&mut cluster, "servers = ['store']\nmonitors = ['client']");
    let (code, text) = certs.run("", "", "cert create . --client prometheus --role monitor");
    assert_eq!(code, 0, "{text}");
    let etcd_port = format!("127.0.0.1:{}", free_ports(1)[0]);
    let file = |name| format!("{}/{name}", certs.0.display());
    for (flag, value) in [
        ("listen-client-urls", format!("https://{etcd_port}")),
        ("cert-file", file("store.pem")),
        ("key-file", file("store.key")),
        ("trusted-ca-file", file("ca.pem")),
    ] {
        cluster.stores[0].set_flag(flag, &value);
    }
    cluster.processes().for_each(ServerProcess::start);

    for name in ["client", "prometheus"] {
        let monitor = certs.security(name);
        for address in [&cluster.endpoints[0], &etcd_port] {
            wait_for_async("the metrics", async || monitor.get(address, "/metrics").await.ok())
                .await;
            let refusal = monitor.fetch(address, "/v3/kv/range", 1 << 10).await.unwrap();
            let text = String::from_utf8_lossy(refusal.body());
            assert!(text.contains("a monitor only reads"), "{name} at {address}: {text}");
        }
    }
}
