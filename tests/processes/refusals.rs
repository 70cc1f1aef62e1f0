//! Startup errors of server processes: one line on stderr, and exit code 1, or 2 for invalid
//! settings.

use std::process::{Output, Stdio};

use crate::harness::{ServerProcess, command, free_ports, wait_for_async};

/// Runs a server that must fail to start. It logs nothing, so stderr has only the error.
fn run(dir: &std::path::Path, args: &[&str]) -> Output {
    let mut command = command(dir);
    command.args(args).arg("--log-level=critical").stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary starts");
    let started = std::time::Instant::now();
    while child.try_wait().expect("a child").is_none() {
        if started.elapsed() > crate::harness::DEADLINE {
            child.kill().expect("it can be killed");
            panic!("{args:?}: the server started, but must not");
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    child.wait_with_output().expect("it has ended")
}

/// The error is one line that contains these words.
fn assert_error(output: &Output, code: i32, words: &[&str]) {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert_eq!(text.lines().count(), 1, "more than one line:\n{text}");
    assert!(text.starts_with("error: "), "{text}");
    for word in words {
        assert!(text.contains(word), "'{word}' is missing: {text}");
    }
}

/// Only RocksDB leaves data that can be refused.
#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_refuses_unsuitable_data() {
    let mut first = crate::harness::Cluster::start_separate(1).await;
    let mut second = crate::harness::Cluster::start_separate(1).await;
    let port = free_ports(1)[0];
    let addr = format!("127.0.0.1:{port}");
    let dir = first.dir.path().to_owned();

    let data = first.stores[0].data_dir.display().to_string();
    let in_use =
        ["store", "--addr", &addr, "--schedulers", &first.endpoints[0], "--data-dir", &data];
    assert_error(&run(&dir, &in_use), 1, &[&data]);

    first.stores[0].kill();
    let standalone = ["store", "--standalone", "--addr", &addr, "--data-dir", &data];
    assert_error(&run(&dir, &standalone), 1, &["belongs to store"]);

    let state = first.schedulers[0].data_dir.display().to_string();
    let busy = ["scheduler", "--addr", &addr, "--data-dir", &state];
    assert_error(&run(&dir, &busy), 1, &[&state]);

    // The failed attempts have not changed the data: the store can start again.
    first.stores[0].start();
    first.client(crate::harness::patient()).await;

    second.stores[0].kill();
    let data = second.stores[0].data_dir.display().to_string();
    let broken =
        ["store", "--addr", &addr, "--schedulers", &second.endpoints[0], "--data-dir", &data];
    let database = second.stores[0].data_dir.join("db");
    let current = database.join("CURRENT");
    let manifest = std::fs::read_to_string(&current).expect("the file is there");
    std::fs::write(&current, b"nonsense\n").expect("the file is there");
    assert_error(&run(&dir, &broken), 1, &["CURRENT"]);
    std::fs::write(&current, &manifest).expect("the file is there");
    std::fs::write(database.join(manifest.trim()), b"nonsense").expect("the file is there");
    assert_error(&run(&dir, &broken), 1, &["MANIFEST"]);
}

#[test]
fn invalid_settings_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("store.toml");
    let path = file.display().to_string();
    std::fs::write(&file, "tick = 20\n").unwrap();
    assert_error(
        &run(dir.path(), &["store", "--config", &path]),
        2,
        &["`tick`", "`tick_ms`", &path],
    );
    std::fs::write(&file, "tick_ms = \"often\"\n").unwrap();
    assert_error(&run(dir.path(), &["store", "--config", &path]), 2, &["often"]);
    std::fs::write(&file, "election_ticks = 4\n").unwrap();
    assert_error(&run(dir.path(), &["store", "--config", &path]), 2, &["election_ticks"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_store_serves_raw_requests() {
    let dir = tempfile::tempdir().unwrap();
    let addr = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut node =
        ServerProcess::new("standalone", dir.path(), &["store", "--standalone", "--addr", &addr]);
    node.start();
    let url = format!("http://{addr}");
    let mut tikv = wait_for_async("a standalone store that serves", async || {
        proto::tikvpb::tikv_client::TikvClient::connect(url.clone()).await.ok()
    })
    .await;
    let put =
        proto::kvrpcpb::RawPutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let answer = tikv.raw_put(put).await.expect("it serves").into_inner();
    assert_eq!(answer.error, "");
    let get = proto::kvrpcpb::RawGetRequest { key: "k".into(), ..Default::default() };
    let answer = tikv.raw_get(get).await.expect("it serves").into_inner();
    assert_eq!(&answer.value[..], b"v");

    // Commands need a scheduler. The error says so, and names the alternative.
    let mut get = command(dir.path());
    let get = get.args(["get", "k", "--endpoints", &addr]).output().expect("it ends");
    let error = String::from_utf8_lossy(&get.stderr);
    assert_eq!(get.status.code(), Some(4), "{error}");
    assert!(error.contains("--standalone") && error.contains("flotilla playground"), "{error}");
}
