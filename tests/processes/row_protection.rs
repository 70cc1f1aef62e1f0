//! Commands do not write the data of etcd's API while a gateway runs on them.

use proto::flotillapb::{GatewayRegistration, HistoryRequest};

use crate::harness::{Commands, Playground};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_write_into_a_prefix_only_when_its_gateways_have_stopped() {
    let playground = Playground::new(&["--stores", "1", "--etcd"]);
    let client = playground.client().await;
    let writes = [
        ("put etcd/k/a 1", ""),
        ("mput other 1 etcd/k/a 1", ""),
        ("del etcd/applied", ""),
        ("cas etcd/k/a --absent 1", ""),
        ("incr etcd/k/a", ""),
        ("append etcd/k/a 1", ""),
        ("load --generate 10 --key-prefix etcd/k/", ""),
        ("del-range --prefix etcd/k/ --yes", ""),
        ("txn", "put etcd/k/a 1\n"),
        ("shell", "begin\ninsert etcd/k/a 1\n"),
    ];
    // Each command waits for a killed gateway to lapse, so they run side by side.
    std::thread::scope(|scope| {
        for (line, input) in writes {
            let playground = &playground;
            scope.spawn(move || {
                let outcome = playground.feed(&format!("--txn --timeout 4s {line}"), input);
                outcome.ends(1).says("a gateway runs on them");
            });
        }
    });
    playground.run("--txn count --prefix etcd/k/").is(0, "0\n");
    playground.run("--txn put etcd0 1").ends(0);
    playground.run("put etcd/k/raw 1").ends(0);
    let records = async || client.history(HistoryRequest::default()).await.expect("it runs");
    assert_eq!(records().await.breaks.expect("a record").breaks, []);

    playground.run("playground stop etcd-1").ends(0);
    playground.run("--txn put etcd/k/a 1").ends(0);
    let breaks = records().await.breaks.expect("a record").breaks;
    assert!(matches!(&breaks[..], [edit] if !edit.is_open()), "{breaks:?}");
    playground.run("--txn del-range --prefix etcd/ --yes").ends(0);
    // The prefix stays registered, so that programs cannot read old versions of its rows.
    let emptied = GatewayRegistration { prefix: "etcd/".into(), ..Default::default() };
    assert_eq!(records().await.registrations.expect("a record").gateways, [emptied]);
}
