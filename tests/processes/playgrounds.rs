//! The playground itself: its nodes, ids of its stores, its data directory, `ls` and `clean`.

use std::fs;
use std::path::Path;

use client::Security;
use etcd::api::RangeRequest;
use etcd::api::kv_client::KvClient;
use serde_json::{Value, json};

use crate::harness::{
    Commands, Outcome, Playground, ServerProcess, binary, command, free_ports, wait_for,
};

/// Runs a command in the home directory, and returns its stdout and stderr.
#[track_caller]
fn run(home: &Path, line: &str, code: i32) -> (String, String) {
    let Outcome { code: found, stdout, stderr, .. } =
        Outcome::of(command(home).args(line.split(' ')).current_dir(home));
    assert_eq!(found, code, "{line}: {stderr}");
    (stdout, stderr)
}

#[track_caller]
fn list(home: &Path, verb: &str) -> Vec<Value> {
    serde_json::from_str(&run(home, &format!("{verb} ls -o json"), 0).0).expect("JSON")
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("it exists");
    let mut names: Vec<_> =
        entries.map(|e| e.expect("a name").file_name().into_string().expect("a name")).collect();
    names.sort();
    names
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_playground_of_nodes_goes_on_without_any_one_of_them() {
    let playground = Playground::new(&["--nodes=3", "--tls", "--regions=4"]);
    // Commands that find the playground by themselves get its certificates.
    let ok = |line: &str| run(&playground.dir, line, 0).0;
    let listed: Value = serde_json::from_str(&ok("node ls -o json")).unwrap();
    let mut names = Vec::new();
    for machine in listed["machines"].as_array().unwrap() {
        assert!(machine["scheduler"] == "voter" || machine["scheduler"] == "leader", "{machine}");
        names.push(machine["name"].as_str().unwrap());
    }
    names.sort_unstable();
    assert_eq!(names, ["node-1", "node-2", "node-3"]);
    assert_eq!(list(&playground.dir, "region").len(), 5, "four are for raw data");
    for (fault, repair, node) in
        [("kill", "start", "node-1"), ("pause", "resume", "node-2"), ("stop", "start", "node-3")]
    {
        ok(&format!("playground {fault} {node}"));
        ok(&format!("put --txn {node} {fault} --timeout=1m"));
        ok(&format!("playground {repair} {node}"));
        assert_eq!(ok(&format!("get --txn {node} -o raw --timeout=1m")), fault);
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_playground_of_nodes_continues_on_other_ports_and_grows() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let start = |flags: &str, nodes: usize| {
        let playground = Playground::start(home, &Vec::from_iter(flags.split_whitespace()));
        playground.run("append starts x --timeout=1m").ends(0);
        assert_eq!(list(home, "store").len(), nodes);
        playground
    };
    for (flags, nodes) in [("--nodes=1", 1), ("--nodes=3", 3), ("", 3)] {
        assert_eq!(start(flags, nodes).stop(), Some(0));
    }
    let playground = start("--nodes=1", 3);
    for verb in ["kill", "start"] {
        for node in ["node-1", "node-2", "node-3"] {
            playground.ok(&["playground", verb, node]);
        }
    }
    playground.run("get starts -o raw --timeout=1m").is(0, "xxxx");
    assert_eq!(playground.stop(), Some(0));

    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut by_hand =
        ServerProcess::new("node-1", &home.join("data"), &["node", "--addr", &address]);
    by_hand.start();
    wait_for("its lock", || (list(home, "playground")[0]["state"] == "running").then_some(()));
    by_hand.kill();
    run(home, "playground clean data --yes", 0);
    assert!(!home.join("data").exists());
}

#[tokio::test]
async fn the_nodes_of_a_playground_start_their_gateways_only_on_request() {
    for (flags, has_started) in [(&["--nodes=1"][..], false), (&["--nodes=1", "--etcd"], true)] {
        let playground = Playground::new(flags);
        let metrics = Security::default().get(&playground.endpoints[0], "/metrics").await.unwrap();
        assert_eq!(metrics.contains("\nflotilla_etcd_"), has_started);
        let url = playground.report["etcd_endpoints"][0].as_str().unwrap().to_owned();
        let read = RangeRequest { key: "k".into(), ..Default::default() };
        let found = KvClient::connect(url).await.unwrap().range(read).await.unwrap();
        assert_eq!(found.into_inner().count, 0);
    }
}

#[test]
fn nodes_are_not_mixed_with_separate_servers() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    fs::create_dir_all(home.join("data/scheduler-1")).unwrap();
    for (flags, cause) in [
        ("--nodes=3 --stores=3", "cannot be used with"),
        ("--nodes=3 --schedulers=3", "cannot be used with"),
        ("--node-setting=tick_ms=20", "--nodes"),
        ("--nodes=3 --data-dir=data", "a cluster of separate servers"),
    ] {
        let error = run(home, &format!("playground --port=0 --exec=true {flags}"), 2).1;
        assert!(error.contains(cause), "{flags}: {error}");
    }
}

#[test]
fn store_n_has_the_id_n_even_if_it_joins_later() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    for count in [3, 5] {
        let playground = Playground::start(home, &["--stores", &count.to_string()]);
        let processes = playground.report["processes"].as_array().unwrap();
        let name = |store: &Value| {
            let process = processes.iter().find(|p| p["address"] == store["address"])?;
            Some((process["name"].clone(), store["id"].as_str()?.to_owned()))
        };
        let stores = wait_for("all stores at their addresses", || {
            let stores: Vec<_> = list(home, "store").iter().filter_map(name).collect();
            (stores.len() == count).then_some(stores)
        });
        for (name, id) in stores {
            assert_eq!(name, format!("store-{id}"));
        }
    }
}

/// With the id of the lost store, the new one would vote without the log of that store.
#[test]
fn a_store_that_has_lost_its_data_gets_a_new_id() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _playground = Playground::start(home, &["--stores", "1"]);
    run(home, "playground kill store-1", 0);
    fs::remove_dir_all(home.join("data/store-1")).unwrap();
    fs::write(home.join("data/store-1.log"), "").unwrap();
    run(home, "playground start store-1", 0);
    let line = wait_for("a new store", || {
        let log = fs::read_to_string(home.join("data/store-1.log")).unwrap();
        log.lines().find(|line| line.contains("waiting for the address")).map(str::to_owned)
    });
    assert!(line.contains("store replace"), "{line}");
}

#[test]
fn clean_deletes_only_what_a_stopped_playground_has_created() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let data = &home.join("data");
    for mine in ["certs", "store-7"] {
        fs::create_dir_all(data.join(mine)).unwrap();
        fs::write(data.join(mine).join("mine"), "").unwrap();
    }
    assert!(run(home, "playground clean data --yes", 3).1.contains("not the data directory"));
    let playground = Playground::start(home, &["--stores", "1", "--tls"]);
    let address = &playground.endpoints[0].clone();
    let [listed] = &list(home, "playground")[..] else { panic!("one playground") };
    assert_eq!((&listed["state"], &listed["endpoints"]), (&json!("running"), &json!([address])));

    // The directory is also protected from a user whose state directory does not list it.
    let other_home = &home.join("other");
    fs::create_dir(other_home).unwrap();
    for line in ["playground --port 0 --data-dir ../data", "playground clean ../data --yes"] {
        let error = run(other_home, line, 1).1;
        assert!(error.contains(&format!("is running in it, at {address}")), "{error}");
    }
    assert!(run(home, "playground clean --yes", 0).1.contains("kept"));
    let second = run(home, "playground --stores 1 --port 0 --ephemeral --exec true", 0).1;
    assert!(second.contains(&format!("another playground is running at {address}")), "{second}");
    run(home, "put a 1", 0);
    assert_eq!(playground.stop(), Some(0));

    if cfg!(feature = "rocksdb") {
        let address = format!("127.0.0.1:{}", free_ports(1)[0]);
        // The directory has had certificates, and does not start without them unasked.
        let arguments = ["scheduler", "--insecure", "--addr", &address];
        let mut by_hand = ServerProcess::new("scheduler-1", data, &arguments);
        by_hand.start();
        wait_for("its lock", || (list(home, "playground")[0]["state"] == "running").then_some(()));
        assert!(run(home, "playground clean data --yes", 1).1.contains("is using this directory"));
    }
    assert_eq!(list(home, "playground")[0]["state"], "stopped");
    assert!(run(home, "playground clean", 2).1.contains("--yes"));
    assert!(run(home, "playground clean --yes", 0).1.contains("other files are kept"));
    assert_eq!(names(data), ["certs", "store-7"]);
    assert!(data.join("certs/mine").exists());
    assert!(list(home, "playground").is_empty());
}

#[test]
fn a_store_directory_of_the_user_is_kept_after_a_second_start() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let store = home.join("data/store-1");
    fs::create_dir_all(&store).unwrap();
    fs::write(store.join("mine"), "").unwrap();
    for _ in 0..2 {
        assert_eq!(Playground::start(home, &["--stores", "1"]).stop(), Some(0));
    }
    run(home, "playground clean data --yes", 0);
    assert!(store.join("mine").exists());
}

#[test]
fn a_name_that_a_failed_start_has_not_created_is_left_to_the_user() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let store = home.join("data/store-1");
    run(home, "playground --port 0 --data-dir data --store-setting bogus=1", 1);
    fs::create_dir(&store).unwrap();
    run(home, "playground clean data --yes", 0);
    assert!(store.exists());
}

#[test]
fn a_stopped_playground_is_small_and_can_be_deleted() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let data = &home.join("data");
    let playground = Playground::start(home, &[]);
    run(home, "mput a 1 b 2 c 3", 0);
    let (table, note) = run(home, "region ls -o table", 0);
    assert_eq!((table.matches("(end)").count(), note.matches("sixteen").count()), (2, 1));
    let (plain, note) = run(home, "region ls", 0);
    assert!(plain.contains("\\xff\\xff") && note.is_empty(), "{plain}{note}");
    assert_eq!(playground.stop(), Some(0));
    let bytes: u64 = list(home, "playground")[0]["bytes"].as_str().unwrap().parse().unwrap();
    assert!((1..64 << 20).contains(&bytes), "{bytes}");
    run(home, "playground clean data --yes", 0);
    assert!(!data.exists());

    // The default directory, as an earlier release has left it.
    let default = &home.join("flotilla/playground");
    fs::create_dir_all(default.join("store-1/db")).unwrap();
    fs::write(default.join("store-1.log"), "").unwrap();
    fs::write(default.join("store-notes.log"), "").unwrap();
    std::os::unix::fs::symlink(home, default.join("store-2")).unwrap();
    run(home, "playground clean --yes", 0);
    assert_eq!(names(default), ["store-notes.log"]);
}

#[test]
fn a_guess_between_two_playgrounds_is_named() {
    let older = Playground::new(&["--stores", "1"]);
    let put = format!("'{}' put key value", binary().display());
    for (script, notes) in [(format!("FLOTILLA_ENDPOINTS= {put}"), 1), (put, 0)] {
        let mut newer = command(&older.dir);
        newer.args(["playground", "--ephemeral", "--port=0", "--stores=1", "--exec", &script]);
        let outcome = Outcome::of(&mut newer);
        let note = format!("and not the server at {}", older.endpoints[0]);
        assert_eq!(outcome.ends(0).stderr.matches(&note).count(), notes, "{outcome:?}");
    }
}

#[test]
fn a_playground_does_not_start_where_it_cannot_keep_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    let mut start = command(dir.path());
    start.env("XDG_DATA_HOME", &file).args(["playground", "--port=0", "--exec=true"]);
    Outcome::of(&mut start).ends(1).says("pass --data-dir, or --ephemeral");
}
