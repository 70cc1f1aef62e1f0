//! A store whose disk fills up, on a small file system of its own.
#![cfg(feature = "rocksdb")]

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use proto::kvrpcpb::{RawDeleteRangeRequest, RawGetRequest, RawPutRequest};
use proto::tikvpb::tikv_client::TikvClient;
use server::{Config, RunError, run_standalone};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::harness::eventually;

const DISK_BYTES: u64 = 512 << 20;
const VALUE_BYTES: usize = 1 << 20;

/// A file system in memory, or `None` if this process may not mount one.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount() -> Option<SmallDisk> {
        let directory = tempfile::tempdir().unwrap();
        let options = format!("size={DISK_BYTES}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(directory.path());
        let mounted = mount.output().is_ok_and(|output| output.status.success());
        mounted.then_some(SmallDisk(directory))
    }

    /// Writes a file until `left` bytes are free.
    fn fill(&self, name: &str, left: u64) {
        let mut file = File::create(self.0.path().join(name)).unwrap();
        let block = vec![1; 64 << 10];
        while available(self.0.path()) > left {
            match file.write_all(&block) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                written => written.unwrap(),
            }
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // If this fails, the file system takes memory until the machine restarts.
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

fn available(directory: &Path) -> u64 {
    let system = nix::sys::statvfs::statvfs(directory).unwrap();
    system.blocks_available() * system.fragment_size()
}

struct Store {
    client: TikvClient<Channel>,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<Result<(), RunError>>,
}

impl Store {
    async fn start(disk: &SmallDisk) -> Store {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        drop(listener);
        let config = Config {
            addr: addr.clone(),
            data_dir: disk.0.path().join("store"),
            ..Config::default()
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let shutdown = async {
            let _ = stopped.await;
        };
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let ended = tokio::spawn(run_standalone(config, shutdown, log));
        let connect = async || {
            assert!(!ended.is_finished(), "the store does not start");
            TikvClient::connect(format!("http://{addr}")).await.ok()
        };
        let client = eventually("the store serves", connect).await;
        Store { client, stop, ended }
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        self.ended.await.unwrap().unwrap();
    }

    /// Returns whether there was space for it.
    async fn put(&self, number: usize) -> bool {
        // The bytes cannot be compressed.
        let mut state = number as u32;
        let random = std::iter::repeat_with(|| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        });
        let value: Vec<u8> = random.take(VALUE_BYTES).collect();
        let put = RawPutRequest { key: key(number), value: value.into(), ..Default::default() };
        let response = self.client.clone().raw_put(put).await.unwrap().into_inner();
        assert_eq!(response.error, "");
        let Some(error) = response.region_error else { return true };
        assert!(error.message.contains("disk full"), "{error:?}");
        assert!(error.disk_full.is_some(), "{error:?}");
        false
    }

    async fn has(&self, number: usize) -> bool {
        let get = RawGetRequest { key: key(number), ..Default::default() };
        let response = self.client.clone().raw_get(get).await.unwrap().into_inner();
        assert_eq!((response.region_error, &*response.error), (None, ""));
        response.value.len() == VALUE_BYTES
    }

    async fn delete(&self, keys: std::ops::Range<usize>) {
        let start_key = key(keys.start);
        let end_key = key(keys.end);
        let delete = RawDeleteRangeRequest { start_key, end_key, ..Default::default() };
        let response = self.client.clone().raw_delete_range(delete).await.unwrap().into_inner();
        assert_eq!((response.region_error, &*response.error), (None, ""));
    }
}

fn key(number: usize) -> Bytes {
    Bytes::from(format!("{number:06}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_new_data_and_nothing_else() {
    let Some(disk) = SmallDisk::mount() else {
        println!("skipped: this process may not mount a file system");
        return;
    };
    let store = Store::start(&disk).await;
    assert!(store.put(0).await);
    disk.fill("other", 120 << 20);
    let mut count = 1;
    while store.put(count).await {
        count += 1;
        assert!(count < 200, "the disk never fills up");
    }
    assert!(store.has(0).await && store.has(count - 1).await, "reads go on");
    store.delete(0..1).await;
    assert!(!store.has(0).await, "deletions go on");
    store.stop().await;

    disk.fill("everything", 0);
    assert_eq!(available(disk.0.path()), 0);
    let store = Store::start(&disk).await;
    assert!(store.has(count - 1).await && !store.has(0).await, "it starts and reads");
    assert!(!store.put(count).await, "but takes no data");
    store.delete(1..count).await;
    assert!(!store.has(count - 1).await, "deletions go on");
    std::fs::remove_file(disk.0.path().join("everything")).unwrap();
    std::fs::remove_file(disk.0.path().join("other")).unwrap();
    eventually("there is space again", async || store.put(count).await.then_some(())).await;
    store.stop().await;
}
