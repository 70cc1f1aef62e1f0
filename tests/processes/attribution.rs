//! Who holds a lock, and whose requests conflict: as errors, `why`, `top` and `doctor` name them.

use std::net::IpAddr;

use client::TxnOptions;
use proto::keyspb::keys_client::KeysClient;
use proto::keyspb::mutation::Kind;
use proto::keyspb::{CommitRequest, Condition, Mutation, Put};
use serde_json::Value;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::harness::certificates::Certificates;
use crate::harness::commands::{list, text};
use crate::harness::{Cluster, Commands, Layout, wait_for, wait_for_async};

const RULES: &str = "servers = ['store']\nadmins = ['admin']\nread_write = ['billing']\n\
                     clients.shop.prefix = 'shop/'\n";
/// As many conflicts as `doctor` needs for a note.
const CONFLICTS: usize = 20;

/// Makes the relay of a server lose conflicts at a key, whose version is not the required one.
async fn lose_conflicts(channel: Channel, key: &'static str) {
    let request = CommitRequest {
        conditions: vec![Condition { key: key.into(), version: 1 }],
        mutations: vec![Mutation {
            kind: Some(Kind::Put(Put { key: key.into(), value: "1".into() })),
        }],
        ..CommitRequest::default()
    };
    let mut stub = KeysClient::new(channel);
    for _ in 0..CONFLICTS {
        wait_for_async("a false condition", async || {
            let failure = stub.commit(request.clone()).await.expect_err("the key is absent");
            (failure.code() == Code::FailedPrecondition).then_some(())
        })
        .await;
    }
}

/// The kind, caller, key and holder of each conflict and wait that `top` lists.
fn contention(top: &Value) -> Vec<String> {
    let rows = list(&top["problem_requests"]).iter().filter(|row| row["kind"] != "slow");
    let fields = |row: &Value| {
        let fields = ["kind", "caller", "key", "holder"].map(|name| row[name].as_str());
        Vec::from_iter(fields.into_iter().flatten()).join(" ")
    };
    rows.map(fields).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_and_callers_are_named_and_a_restricted_client_sees_only_its_keys() {
    let mut cluster = Cluster::prepare(&Layout { stores: 1, ..Layout::default() });
    let certs = Certificates::for_cluster(&mut cluster, RULES);
    assert_eq!(certs.run("", "", "cert create . --client billing,shop").0, 0);
    cluster.start_killed();
    let node = &cluster.endpoints[0];
    let run = |name, args| certs.run(name, node, args).1;
    lose_conflicts(certs.channel("billing", node), "payroll/\x1b[2J").await;
    lose_conflicts(certs.channel("shop", node), "shop/stock").await;

    let billing = certs.client("billing", &cluster.endpoints).await;
    let mut holder = billing.begin(TxnOptions::pessimistic()).await.unwrap();
    holder.put("shop/account", "1").await.unwrap();
    wait_for("the holder in the error of a waiter", || {
        let error = run("shop", "txn --pessimistic --timeout 1s del\tshop/account");
        error.contains("of the client 'billing'").then_some(())
    });
    wait_for("the holder in `why`", || {
        run("admin", "why shop/account").contains("of the client 'billing'").then_some(())
    });

    let own = ["conflict shop shop/stock", "wait shop shop/account billing"];
    let foreign = r"conflict billing payroll/\x1b[2J";
    let shows = |name, rows: &[&str]| {
        let listed = contention(&serde_json::from_str(&run(name, "top -o json")).ok()?);
        rows.iter().all(|row| listed.iter().any(|other| other == row)).then_some(())
    };
    wait_for("all rows", || shows("admin", &[own[0], own[1], foreign]));
    wait_for("the rows of the restricted client", || shows("shop", &own));
    wait_for("the note", || {
        let note = r#"the key "payroll/\x1b[2J" is contended: requests of "billing" had"#;
        run("admin", "doctor").contains(note).then_some(())
    });
    assert!(run("admin", "top -o table").contains(r"payroll/\x1b[2J"));
    for args in ["top -o json", "doctor", "store ls -o json"] {
        let output = run("shop", args);
        assert!(!output.contains("payroll"), "{args}: {output}");
    }
    // On a busy machine the store may answer too late.
    wait_for("one sentence about the locks", || {
        let output = run("shop", "doctor");
        assert!(!output.contains("CountLocks"), "{output}");
        output.contains("not checked: locks: they need a client without restrictions").then_some(())
    });
}

/// Linux has all of 127.0.0.0/8 on its loopback interface.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relayed_caller_without_a_certificate_is_named_by_its_address() {
    let cluster = Cluster::start_separate(1).await;
    let relay = Endpoint::from_shared(format!("http://{}", cluster.endpoints[0])).unwrap();
    for last_byte in [7, 8] {
        let from = IpAddr::from([127, 0, 0, last_byte]);
        lose_conflicts(relay.clone().local_address(Some(from)).connect_lazy(), "counter").await;
    }
    wait_for("a row for each address", || {
        let mut rows = contention(&cluster.json(&["top"]));
        rows.retain(|row| row.starts_with("conflict"));
        rows.sort();
        (rows == ["conflict 127.0.0.7 counter", "conflict 127.0.0.8 counter"]).then_some(())
    });
    let top = cluster.json(&["top"]);
    assert_eq!(text(&top["problem_requests"][0]["method"]), "KvPrewrite");
}
