//! The records of nodes: founding by a command, the list of machines, removals, and the recovery
//! from the loss of most nodes. The simulator has the random cases, in `tests/sim/nodes`.

use client::Security;
use etcd::api::kv_client::KvClient;
use etcd::api::{PutRequest, RangeRequest, RangeResponse};
use nix::sys::signal::{Signal, kill};
use proto::internalpb::LeaveLostGroupRequest;
use proto::internalpb::node_control_client::NodeControlClient;
use serde_json::Value;
use tonic::{Code, Status};

use crate::harness::background::Background;
use crate::harness::commands::{list, text};
use crate::harness::{
    Cluster, Commands, Outcome, ServerProcess, free_ports, patient, wait_for, wait_for_async,
};

/// Starts empty nodes named a, b and so on, which all list the first three.
fn empty_nodes(count: usize, flags: &[&str]) -> Cluster {
    let dir = tempfile::tempdir().expect("a directory");
    let endpoints: Vec<_> =
        free_ports(count).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let listed = endpoints[..3].join(",");
    let node = |(name, address): (char, &String)| {
        let name = name.to_string();
        let args = ["node", "--addr", address, "--name", &name, "--join", &listed];
        ServerProcess::new(&name, dir.path(), &[&args, flags].concat())
    };
    let stores = ('a'..).zip(&endpoints).map(node).collect();
    let mut cluster = Cluster { schedulers: vec![], stores, endpoints, dir };
    cluster.restart_all();
    cluster
}

fn founded(count: usize, flags: &[&str]) -> Cluster {
    let cluster = empty_nodes(count, flags);
    cluster.run("init").ends(0);
    await_machines(&cluster, "any machine may fail", |machines| {
        machines.len() == count && voters(machines).len() == 3 && machines.iter().all(may_fail)
    });
    cluster.run("put kept yes").ends(0);
    cluster
}

#[test]
fn init_counts_the_node_that_it_asks_even_if_that_cannot_call_itself() {
    let mut cluster = empty_nodes(3, &[]);
    let real = format!("127.0.0.1:{}", free_ports(1)[0]);
    let founder = &mut cluster.stores[0];
    founder.kill();
    founder.set_flag("advertise-addr", &cluster.endpoints[0]);
    founder.set_address(&real);
    founder.start();
    let _init = Background::start(&cluster, &["init", "-e", &real]);
    let line = wait_for("the founding", || {
        let log = cluster.stores[0].log();
        log.lines().find(|line| line.contains("founding a cluster")).map(str::to_owned)
    });
    assert!(line.contains("nodes: 3"), "{line}");
}

fn await_machines(cluster: &Cluster, what: &str, is_done: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    wait_for(what, || {
        let listed: Value = serde_json::from_str(&cluster.run("node ls -o json").stdout).ok()?;
        Some(list(&listed["machines"]).to_vec()).filter(|machines| is_done(machines))
    })
}

fn may_fail(machine: &Value) -> bool {
    machine["may_fail"] == true
}

fn voters(machines: &[Value]) -> Vec<&str> {
    let votes =
        |machine: &&Value| machine["scheduler"] == "voter" || machine["scheduler"] == "leader";
    machines.iter().filter(votes).map(|machine| text(&machine["name"])).collect()
}

fn empty(node: &mut ServerProcess) {
    node.kill();
    std::fs::remove_dir_all(&node.data_dir).expect("the directory is deleted");
}

/// Starts a node that is expected to end by itself.
fn run_to_end(cluster: &Cluster, node: usize, flags: &[&str]) -> Outcome {
    let dir = cluster.stores[node].data_dir.display().to_string();
    let args = ["node", "--addr", &cluster.endpoints[node], "--data-dir", &dir];
    cluster.run_args(&[&args, flags].concat())
}

async fn etcd_get(address: &str) -> Result<RangeResponse, Status> {
    let connect = async || KvClient::connect(format!("http://{address}")).await.ok();
    let mut etcd = wait_for_async("a connection", connect).await;
    Ok(etcd.range(RangeRequest { key: "k".into(), ..Default::default() }).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_nodes_answer_nobody_until_their_backup_is_restored() {
    let mut cluster = founded(3, &[]);
    assert!(cluster.run("init").ends(0).stdout.contains("exists already"));
    let first = cluster.endpoints[0].clone();
    let mut etcd = KvClient::connect(format!("http://{first}")).await.unwrap();
    let put = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let revision = etcd.put(put).await.unwrap().into_inner().header.unwrap().revision;
    let backup = cluster.dir.path().join("all.backup").display().to_string();
    cluster.ok(&["backup", "save", &backup]);
    cluster.fails(&["init", "--from", &backup], 1, &["have a cluster already"]);

    cluster.stores.iter_mut().for_each(empty);
    cluster.stores[..2].iter_mut().for_each(ServerProcess::start);
    assert_eq!(etcd_get(&first).await.unwrap_err().code(), Code::Unavailable);
    cluster.run("init --wait 1s").ends(5).says(&cluster.endpoints[2]);
    cluster.stores[2].start();
    // The cluster is founded, but its restore fails.
    assert_ne!(cluster.feed("init --from -", "no backup").code, 0);
    cluster.run("init").ends(1).says("waits for its restore");
    cluster.run("status").ends(7).says("init --from");
    assert!(cluster.run("doctor").ends(7).stdout.contains("init --from"));
    for address in &cluster.endpoints {
        assert_eq!(etcd_get(address).await.unwrap_err().code(), Code::Unavailable);
        let unready = Security::default().get(address, "/readyz").await.unwrap_err();
        assert!(unready.to_string().contains("does not serve /readyz"), "{unready}");
    }
    let early = cluster.run("get kept --timeout 1s");
    assert!(![0, 3].contains(&early.code), "{}", early.text());

    cluster.ok(&["init", "--from", &backup]);
    cluster.run("get kept").is(0, "yes\n");
    let restored = wait_for_async("etcd's API", async || etcd_get(&first).await.ok()).await;
    assert_eq!(restored.kvs[0].value, "v");
    assert!(restored.header.unwrap().revision > revision + 1000);
}

#[test]
fn a_cluster_that_is_founded_from_a_backup_has_its_revoked_names() {
    let mut cluster = founded(3, &[]);
    let [single, continuous] =
        ["single", "continuous"].map(|name| cluster.dir.path().join(name).display().to_string());
    let mut follower = Background::start(&cluster, &["backup", "follow", &continuous]);
    follower.prints("following from", 1);
    let earlier = cluster.json(&["backup", "verify", &continuous])["timestamp"].clone();
    cluster.ok(&["cert", "revoke", "gone"]);
    assert_eq!(cluster.json(&["backup", "save", &single])["revoked"][0], "gone");
    follower.stop(Signal::SIGTERM).ends(0);

    let earlier = earlier.as_str().expect("a timestamp");
    for source in [&[&*single][..], &[&continuous, "--at", earlier]] {
        cluster.stores.iter_mut().for_each(empty);
        cluster.stores.iter_mut().for_each(ServerProcess::start);
        cluster.ok(&[&["init", "--from"], source].concat());
        cluster.run("cert revoke -o plain").is(0, "gone\n");
    }
}

#[test]
fn a_refused_removal_changes_nothing_and_a_dead_scheduler_is_replaced() {
    let mut cluster = founded(3, &["--store-down-ms=3000", "--max-store-down-ms=6000"]);
    cluster.stores[2].kill();
    cluster.run("node remove b --yes").ends(1).says("nothing was changed");
    let machines = await_machines(&cluster, "an answer", |_| true);
    let needed: Vec<_> = machines.iter().filter(|machine| !may_fail(machine)).collect();
    assert_eq!(needed.len(), 2, "{machines:?}");
    assert!(needed.iter().all(|machine| machine["state"] == "up"), "{machines:?}");
    cluster.run("status").ends(7).says("any one machine may fail, except");
    cluster.run("node remove nobody --yes").ends(3).says("a at 127.0.0.1");

    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let args = ["node", "--addr", &address, "--name", "d", "--join", &cluster.endpoints[0]];
    cluster.stores.push(ServerProcess::new("d", cluster.dir.path(), &args));
    cluster.stores[3].start();
    await_machines(&cluster, "a scheduler in place of the dead one", |machines| {
        let mut voters = voters(machines);
        voters.sort_unstable();
        voters == ["a", "b", "d"]
    });

    cluster.run("node remove c --yes").ends(0);
    await_machines(&cluster, "three machines", |all| all.len() == 3 && all.iter().all(may_fail));
    run_to_end(&cluster, 2, &["--join", &cluster.endpoints[0]]).ends(2).says("removed");
}

#[test]
fn a_scheduler_moves_to_a_new_zone_and_back_when_that_node_leaves() {
    let mut cluster = founded(3, &["--labels=zone=old"]);
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let first = cluster.endpoints[0].clone();
    let args = ["node", "--addr", &address, "--name=d", "--labels=zone=new", "--join", &first];
    cluster.stores.push(ServerProcess::new("d", cluster.dir.path(), &args));
    cluster.stores[3].start();
    await_machines(&cluster, "a scheduler in the new zone", |machines| {
        let schedulers = machines.iter().filter(|machine| !machine["scheduler"].is_null());
        schedulers.count() == 3 && voters(machines).contains(&"d")
    });
    cluster.run("node ls").ends(0).says("any one zone may fail, except old");

    // The node that has discarded its scheduler starts another one, in the same process.
    cluster.run("node remove d --yes").ends(0);
    await_machines(&cluster, "three schedulers", |machines| {
        machines.len() == 3 && voters(machines).len() == 3 && machines.iter().all(may_fail)
    });
    assert!(cluster.stores[..3].iter_mut().all(ServerProcess::is_running), "{}", cluster.logs());
}

#[test]
fn an_emptied_node_that_founds_a_second_cluster_ends_when_the_first_calls() {
    let mut cluster = founded(3, &[]);
    empty(&mut cluster.stores[0]);
    for _ in 0..2 {
        run_to_end(&cluster, 0, &[]).ends(2).says("an earlier cluster still calls");
    }
    std::fs::remove_dir_all(&cluster.stores[0].data_dir).unwrap();
    cluster.stores[0].start();
    await_machines(&cluster, "the node's return", |machines| {
        machines.len() == 3 && voters(machines).len() == 3 && machines.iter().all(may_fail)
    });
    cluster.run("get kept").is(0, "yes\n");
}

#[test]
fn a_node_that_has_joined_a_second_cluster_ends_when_the_first_claims_its_address() {
    let mut cluster = founded(3, &[]);
    let stray = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut founder = ServerProcess::new("stray", cluster.dir.path(), &["node", "--addr", &stray]);
    founder.start();
    // The first cluster is stopped, so the node joins the second before it is called.
    cluster.stores.iter_mut().for_each(ServerProcess::kill);
    let args = ["node", "--addr", &cluster.endpoints[0], "--join", &stray];
    let mut joined = ServerProcess::new("joined", cluster.dir.path(), &args);
    joined.start();
    let is_ready = || cluster.run_args(&["put", "k", "v", "-e", &cluster.endpoints[0]]).code == 0;
    wait_for("the second cluster", || is_ready().then_some(()));

    cluster.stores[1..].iter_mut().for_each(ServerProcess::start);
    wait_for("the end of the joined node", || (!joined.is_running()).then_some(()));
    let dir = joined.data_dir.display().to_string();
    let again = cluster.run_args(&[&args[..], &["--data-dir", &dir]].concat());
    again.ends(2).says("an earlier cluster still calls");
    cluster.run("get kept").is(0, "yes\n");
    assert!(cluster.stores[1..].iter_mut().all(ServerProcess::is_running), "{}", cluster.logs());
}

#[test]
fn the_remains_of_a_lost_cluster_do_not_end_its_successor() {
    let mut cluster = founded(3, &[]);
    let remains = cluster.stores.pop().unwrap();
    cluster.endpoints.pop();
    kill(remains.pid(), Signal::SIGSTOP).unwrap();
    cluster.stores.iter_mut().for_each(empty);
    let listed = cluster.endpoints.join(",");
    for (at, address) in cluster.endpoints.iter().enumerate() {
        let args = ["node", "--addr", address, "--join", &listed];
        cluster.stores[at] = ServerProcess::new(&format!("new-{at}"), cluster.dir.path(), &args);
        cluster.stores[at].start();
    }
    cluster.run("init").ends(0);

    kill(remains.pid(), Signal::SIGCONT).unwrap();
    wait_for("the calls of the old node", || cluster.logs().find("wrong cluster_id"));
    cluster.run("put new yes").ends(0);
    assert!(cluster.stores.iter_mut().all(ServerProcess::is_running), "{}", cluster.logs());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_leaves_a_group_of_schedulers_that_works() {
    let cluster = founded(3, &[]);
    let status = cluster.client(patient()).await.status().await.expect("it serves");
    for row in &status.stores {
        let request = LeaveLostGroupRequest {
            cluster_id: status.cluster_id,
            store_id: row.store.id,
            survivors: cluster.endpoints.clone(),
            founds: false,
        };
        let url = format!("http://{}", row.store.address);
        let mut node = NodeControlClient::connect(url).await.expect("it runs");
        let refusal = node.leave_lost_group(request).await.expect_err("the group works");
        assert!(refusal.message().contains("a majority of the schedulers works"), "{refusal}");
    }
}

#[test]
fn one_command_recovers_from_the_loss_of_most_nodes() {
    let mut cluster = founded(3, &["--store-down-ms=3000"]);
    cluster.run("recover --yes").ends(0).says("nothing to recover");
    // The survivor must have the write, which needs only a majority.
    cluster.stores[0].kill();
    cluster.run("put later too").ends(0);
    // One of the lost nodes returns empty, and joins in the middle of the recovery.
    empty(&mut cluster.stores[1]);
    cluster.stores[1].start();

    cluster.run("recover").ends(2).says("must never start with their data again");
    cluster.run("recover --yes").ends(0).says("All regions serve");
    cluster.run("get kept").is(0, "yes\n");
    cluster.run("get later").is(0, "too\n");
    cluster.run("recover --yes").ends(0).says("nothing to recover");

    empty(&mut cluster.stores[0]);
    cluster.stores.iter_mut().for_each(ServerProcess::kill);
    cluster.restart_all();
    await_machines(&cluster, "three nodes again", |machines| {
        machines.len() == 3 && voters(machines).len() == 3 && machines.iter().all(may_fail)
    });
    cluster.run("get later").is(0, "too\n");
}
