//! Stores whose address or data directory is not the one that they had. Only RocksDB keeps the data
//! of a killed process.
#![cfg(feature = "rocksdb")]

use std::path::Path;

use client::{Client, Settings};

use crate::harness::{Cluster, Layout, ServerProcess, wait_for, wait_for_async};

/// The scheduler notices after a second that a store is silent.
async fn start() -> (Cluster, Client) {
    let layout = Layout {
        store_args: &["--store-heartbeat-ms=100"],
        scheduler_args: &["--store-down-ms=1000"],
        ..Layout::separate()
    };
    let cluster = Cluster::start_with(layout).await;
    let client = cluster.client(Settings::default()).await;
    (cluster, client)
}

/// The id of the store that answers at an address.
async fn id_at(client: &Client, address: &str) -> Option<u64> {
    let status = client.status().await.ok()?;
    let row = status.stores.into_iter().find(|row| row.store.address == address)?;
    row.answer.ok().map(|answer| answer.store_id)
}

async fn wait_for_id(client: &Client, process: &ServerProcess) -> u64 {
    wait_for_async("a store that answers", async || id_at(client, process.address()).await).await
}

pub(crate) fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a new directory");
    for entry in std::fs::read_dir(from).expect("it exists") {
        let entry = entry.expect("it is readable");
        let target = to.join(entry.file_name());
        match entry.file_type().expect("it is readable").is_dir() {
            true => copy_files(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).expect("it can be copied")),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_stores_exchange_addresses() {
    let (mut cluster, client) = start().await;
    let before = [
        wait_for_id(&client, &cluster.stores[0]).await,
        wait_for_id(&client, &cluster.stores[1]).await,
    ];
    let addresses = [0, 1].map(|store| cluster.stores[store].address().to_owned());
    for store in [0, 1] {
        cluster.stores[store].kill();
        cluster.stores[store].set_address(&addresses[1 - store]);
    }
    [0, 1].into_iter().for_each(|store| cluster.stores[store].start());
    wait_for_async("both stores at their new addresses", async || {
        let ids = [id_at(&client, &addresses[1]).await?, id_at(&client, &addresses[0]).await?];
        (ids == before).then_some(())
    })
    .await;
    client.put("k", "v").await.expect("it serves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_copies_of_a_data_directory_do_not_serve() {
    let (mut cluster, client) = start().await;
    let old = wait_for_id(&client, &cluster.stores[0]).await;
    client.put("k", "1").await.expect("it serves");
    cluster.stores[0].kill();
    let backup = cluster.dir.path().join("backup");
    copy_files(&cluster.stores[0].data_dir, &backup);
    cluster.stores[0].start();
    wait_for_id(&client, &cluster.stores[0]).await;

    // The copy starts beside the original.
    let address = format!("127.0.0.1:{}", crate::harness::free_ports(1)[0]);
    let args = ["store", "--addr", &address, "--schedulers", &cluster.endpoints[0]];
    let mut copy = ServerProcess::new("copy", cluster.dir.path(), &args);
    copy_files(&backup, &copy.data_dir);
    copy.start();
    wait_for("a copy that ends", || (!copy.is_running()).then_some(()));
    assert!(copy.log().contains("which runs at"), "{}", copy.log());

    // The copy starts in place of the original.
    client.put("k", "2").await.expect("it serves");
    cluster.stores[0].kill();
    std::fs::remove_dir_all(&cluster.stores[0].data_dir).expect("it exists");
    copy_files(&backup, &cluster.stores[0].data_dir);
    let store = &mut cluster.stores[0];
    // The second start finds the same copy, so the first has not erased it.
    for starts in 1..=2 {
        store.start();
        wait_for("a copy that ends", || (!store.is_running()).then_some(()));
        // This lets the harness forget the process.
        store.kill();
        let log = store.log();
        assert_eq!(log.matches("start it with an empty one").count(), starts, "{log}");
    }

    std::fs::remove_dir_all(&store.data_dir).expect("it exists");
    store.start();
    let new = wait_for_id(&client, &cluster.stores[0]).await;
    assert_ne!(new, old, "{}", cluster.stores[0].log());
    wait_for_async("three peers on live stores", async || {
        let regions = client.regions().await.ok()?;
        let is_whole = |region: &proto::metapb::Region| {
            region.peers.len() == 3 && region.peers.iter().all(|peer| peer.store_id != old)
        };
        regions.iter().all(|(region, _)| is_whole(region)).then_some(())
    })
    .await;
    wait_for_async("a healthy cluster", async || {
        client.status().await.ok()?.problems().is_empty().then_some(())
    })
    .await;
    let value = client.get("k").await.expect("it serves");
    assert_eq!(value.as_deref(), Some(&b"2"[..]));
}
