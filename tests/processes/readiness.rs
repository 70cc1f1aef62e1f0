//! A server with a new disk is ready only when the next machine may be stopped.
//!
//! The tests forbid repairs for a while, so that the copy lasts as long as they need.
#![cfg(feature = "rocksdb")]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{Receiver, channel};

use crate::harness::background::Background;
use crate::harness::{Cluster, Commands, DEADLINE, Layout, free_ports, patient, wait_for};

const SHORT_SILENCE: &str = "--store-down-ms=3000";
const LOST_COPY: &str = "has lost its copy on store";

/// Whether a page answers with 200, and the whole response.
fn probe(address: &str, path: &str) -> Option<(bool, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(DEADLINE)).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some((response.split(' ').nth(1)? == "200", response))
}

fn await_success(address: &str, path: &str) {
    wait_for(path, || probe(address, path).filter(|(succeeds, _)| *succeeds));
}

/// Waits until a page fails for this reason. It must not succeed meanwhile.
fn await_failure(address: &str, path: &str, reason: &str) {
    wait_for(reason, || {
        let (succeeds, response) = probe(address, path)?;
        assert!(!succeeds, "{path} succeeds without the data");
        response.find(reason)
    });
}

fn limit_copies(cluster: &Cluster, limit: u32) {
    let line = format!("config set replica_schedule_limit={limit} region_schedule_limit={limit}");
    cluster.run(&line).ends(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_with_a_new_disk_waits_for_its_copies_through_restarts() {
    let layout = Layout { scheduler_args: &[SHORT_SILENCE], ..Layout::separate() };
    let mut cluster = Cluster::start_with(layout).await;
    let client = cluster.client(patient()).await;
    client.put("k", "v").await.unwrap();
    limit_copies(&cluster, 0);
    let address = cluster.stores[2].address().to_owned();
    cluster.stores[2].kill();
    std::fs::remove_dir_all(&cluster.stores[2].data_dir).unwrap();
    cluster.stores[2].start();
    await_failure(&address, "/readyz", LOST_COPY);

    cluster.schedulers[0].kill();
    await_failure(&address, "/readyz", "waits for a scheduler");
    cluster.restart_all();
    await_success(cluster.stores[0].address(), "/readyz");
    await_failure(&address, "/readyz", LOST_COPY);

    limit_copies(&cluster, 8);
    await_success(&address, "/readyz");
    cluster.stores[1].kill();
    assert_eq!(client.get("k").await.unwrap().unwrap(), "v");
    client.put("k", "w").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_at_a_new_address_still_waits_after_it_has_got_a_copy_and_restarts() {
    let mut cluster = Cluster::start_separate(3).await;
    let client = cluster.client(patient()).await;
    client.put("k", "v").await.unwrap();
    limit_copies(&cluster, 0);
    let ids = cluster.store_ids(&client).await;
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.stores[2].kill();
    std::fs::remove_dir_all(&cluster.stores[2].data_dir).unwrap();
    cluster.stores[2].set_address(&address);
    cluster.stores[2].start();
    await_failure(&address, "/readyz", "which does not answer");

    // One region is repaired by hand, and the other still counts on the silent store.
    let successor = cluster.store_ids(&client).await[2];
    let region = client.status().await.unwrap().regions[0].id();
    cluster.run(&format!("region move {region} --from {} --to {successor} --wait", ids[2])).ends(0);
    cluster.stores[2].kill();
    cluster.stores[2].start();
    await_failure(&address, "/readyz", "which does not answer");
}

/// Returns the notifications. A thread receives them, because a full socket blocks its sender.
fn listen_as_systemd(socket: UnixDatagram) -> Receiver<String> {
    socket.set_read_timeout(Some(DEADLINE)).expect("it is not zero");
    let (sender, notifications) = channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length) = socket.recv(&mut buffer) {
            let _ = sender.send(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
    });
    notifications
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_new_disk_keeps_systemd_waiting_until_it_has_its_copies_and_its_vote() {
    let layout = Layout { scheduler_args: &[SHORT_SILENCE], ..Layout::default() };
    let mut cluster = Cluster::start_with(layout).await;
    let client = cluster.client(patient()).await;
    limit_copies(&cluster, 0);
    cluster.stores[2].kill();

    let socket = cluster.dir.path().join("notify");
    let systemd = listen_as_systemd(UnixDatagram::bind(&socket).unwrap());
    let for_clients = format!("127.0.0.1:{}", free_ports(1)[0]);
    let [first, second, own] = &cluster.endpoints[..] else { panic!("there are three") };
    let line = format!(
        "as-etcd --name c --data-dir {}/new --listen-client-urls http://{for_clients} \
         --listen-peer-urls http://{own} --initial-advertise-peer-urls http://{own} \
         --initial-cluster a=http://{first},b=http://{second},c=http://{own} \
         --initial-cluster-state existing",
        cluster.dir.path().display()
    );
    let mut command = cluster.command();
    command.env("NOTIFY_SOCKET", &socket).args(line.split(' '));
    let _member = Background::spawn(command);

    wait_for("a longer timeout", || {
        let notification = systemd.try_recv().ok()?;
        assert!(!notification.contains("READY=1"), "it is ready without the data");
        notification.find(LOST_COPY).and(notification.find("EXTEND_TIMEOUT_USEC="))
    });
    for address in [own, &for_clients] {
        await_failure(address, "/readyz", LOST_COPY);
        await_failure(address, "/health", LOST_COPY);
        await_success(address, "/livez");
        await_success(address, "/health?exclude=NOSPACE&serializable=true");
    }

    limit_copies(&cluster, 8);
    wait_for("the notification", || systemd.try_recv().ok()?.find("READY=1"));
    cluster.stores[1].kill();
    client.put("k", "v").await.unwrap();
    client.timestamp().await.unwrap();
    await_success(&for_clients, "/health");
}

/// A lone member in `dir` whose supervisor listens on an abstract socket, and its notifications.
#[cfg(target_os = "linux")]
fn start_supervised(dir: tempfile::TempDir) -> (Background, Receiver<String>, Cluster) {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    let name = dir.path().display().to_string();
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let systemd = listen_as_systemd(UnixDatagram::bind_addr(&address).expect("a socket"));
    let [for_clients, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_ports(1)[0]));
    let cluster = Cluster { schedulers: vec![], stores: vec![], endpoints: vec![], dir };
    let mut command = cluster.command();
    command.env("NOTIFY_SOCKET", format!("@{name}")).args(["as-etcd", "--data-dir", &name]);
    command.args(["--listen-client-urls", &for_clients, "--listen-peer-urls", &peer]);
    (Background::spawn(command), systemd, cluster)
}

#[cfg(target_os = "linux")]
#[test]
fn a_supervisor_with_an_abstract_socket_hears_that_the_member_is_ready() {
    let (_member, systemd, _cluster) = start_supervised(tempfile::tempdir().unwrap());
    wait_for("the notification", || systemd.try_recv().ok()?.find("READY=1"));
}

#[cfg(target_os = "linux")]
#[test]
fn systemd_waits_while_a_member_reads_the_data_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("member/snap")).unwrap();
    // The member asks for more time before it finds out what the file contains.
    std::fs::write(dir.path().join("member/snap/db"), "damaged").unwrap();
    let (_member, systemd, _cluster) = start_supervised(dir);
    let notification = wait_for("a notification", || systemd.try_recv().ok());
    assert!(
        notification.contains("reading the data of etcd\nEXTEND_TIMEOUT_USEC="),
        "{notification}"
    );
}

#[test]
fn a_member_that_waits_for_its_cluster_answers_both_probes_of_an_older_kubeadm() {
    let [for_clients, for_metrics, own, other] =
        [(); 4].map(|()| format!("127.0.0.1:{}", free_ports(1)[0]));
    let dir = tempfile::tempdir().unwrap();
    let line = format!(
        "as-etcd --name a --data-dir {}/data --listen-client-urls http://{for_clients} \
         --listen-metrics-urls http://{for_metrics} --listen-peer-urls http://{own} \
         --initial-cluster a=http://{own},b=http://{other}",
        dir.path().display()
    );
    let cluster = Cluster { schedulers: vec![], stores: vec![], endpoints: vec![], dir };
    let _member = Background::start(&cluster, &Vec::from_iter(line.split(' ')));
    await_success(&for_metrics, "/health?exclude=NOSPACE&serializable=true");
    await_failure(&for_metrics, "/health?serializable=false", "waits for the cluster");
}
