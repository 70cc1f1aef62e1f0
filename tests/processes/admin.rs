//! The verbs for the cluster: regions are split, merged and moved; stores are drained, removed and
//! replaced; errors have their exit code and reason.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::harness::{Cluster, Commands, Playground, commands, patient, wait_for};

fn id(value: &Value) -> String {
    value["id"].as_str().unwrap_or_else(|| panic!("no id in {value}")).to_owned()
}

fn region_of(playground: &Playground, key: &str) -> Value {
    playground.json(&["region", "of-key", key])
}

fn stores_of(region: &Value) -> Vec<String> {
    let peers = region["peers"].as_array().expect("a list").iter();
    peers.map(|peer| peer["store"].as_str().expect("an id").to_owned()).collect()
}

/// Pauses the balancers, so that only the test changes regions.
fn pause_balancing(playground: &Playground) {
    playground.ok(&["balance", "pause"]);
    wait_for("no operator runs", || {
        let running = playground.json(&["op", "ls"]);
        running.as_array().expect("a list").is_empty().then_some(())
    });
}

#[test]
fn one_command_splits_several_regions() {
    let playground = Playground::new(&["--nodes", "1"]);
    pause_balancing(&playground);
    playground.ok(&["region", "split", "m"]);
    wait_for("the right region", || (region_of(&playground, "m")["start"] == "m").then_some(()));

    let split = ["region", "split", "--at", "x", "--at", "b", "--at", "m", "--at", "c"];
    playground.ok(&split);
    for key in ["b", "c", "m", "x"] {
        wait_for(key, || (region_of(&playground, key)["start"] == key).then_some(()));
    }
    playground.run_args(&split).ends(1).says("already");
}

/// The transactional key `user0030` must be a boundary.
fn check_printed_boundary(playground: &Playground) {
    let encoded = "\tuser0030\\xff\\0";
    for (line, boundary) in [
        ("region ls -o table", " user0030 "),
        ("region ls --txn", "\tuser0030\t"),
        ("why user0031", "from\tuser0030\n"),
        ("region ls", encoded),
        ("region ls --txn -o plain", encoded),
    ] {
        let listing = playground.run(line).stdout;
        assert!(listing.contains(boundary), "{line}: {listing}");
    }
    playground.run("region split --txn user0030").ends(1).says("split key user0030 already");
}

#[test]
fn regions_are_split_merged_and_led_manually() {
    let playground = Playground::new(&["--nodes", "3"]);
    pause_balancing(&playground);
    for number in 0..40 {
        playground.ok(&["put", &format!("user{number:04}:name"), &format!("v{number}")]);
    }
    let data = playground.ok(&["scan"]);

    // At a key: the right region starts with it.
    playground.run_args(&["region", "split", "user0020"]).ends(0);
    let (left, right) = wait_for("two regions", || {
        let left = region_of(&playground, "user0019:name");
        let right = region_of(&playground, "user0020");
        (id(&left) != id(&right)).then_some((left, right))
    });
    assert_eq!([&left["end"], &right["start"]], ["user0020"; 2]);
    assert_eq!(playground.ok(&["scan"]), data, "a scan crosses the boundary");

    // In the middle of the data, and at a transactional key.
    playground.ok(&["region", "split", "--region", &id(&left)]);
    let halves = wait_for("the halves", || {
        let first = region_of(&playground, "user0001");
        (id(&first) != id(&region_of(&playground, "user0019"))).then_some(first)
    });
    assert_eq!(id(&halves), id(&left), "the left region keeps the id");
    playground.ok(&["region", "split", "--txn", "user0030"]);
    wait_for("the exact boundary", || {
        let found = region_of(&playground, "user0031");
        (found["start"] == "user0030\\xff\\0\\0\\0\\0\\0\\0\\0\\0\\xf7").then_some(())
    });
    let of_txn_key = playground.json(&["region", "of-key", "--txn", "user0030"]);
    assert_eq!(id(&of_txn_key), id(&region_of(&playground, "user0031")));
    let listed = |space: &[&str]| {
        let words = [&["region", "ls", "--prefix", "user0030:"], space].concat();
        id(&playground.json(&words)[0])
    };
    assert_eq!(listed(&["--txn"]), id(&region_of(&playground, "user0031")));
    assert_ne!(listed(&[]), listed(&["--txn"]));
    check_printed_boundary(&playground);

    // Leader transfer.
    let region = region_of(&playground, "user0025");
    let leader = region["leader_store"].as_str().expect("it has a leader").to_owned();
    let other = stores_of(&region).into_iter().find(|store| *store != leader).unwrap();
    playground.ok(&["region", "transfer-leader", &id(&region), &other]);
    wait_for("another leader", || {
        (region_of(&playground, "user0025")["leader_store"] == other.as_str()).then_some(())
    });

    // Merge. The left region absorbs the right one, in whichever order they are given.
    let source = id(&region_of(&playground, "user0035"));
    let target = id(&region);
    playground.ok(&["region", "merge", &target, &source]);
    wait_for("one region again", || {
        let merged = region_of(&playground, "user0035");
        (id(&merged) == target && id(&region_of(&playground, "user0025")) == target).then_some(())
    });
    assert_eq!(playground.ok(&["scan"]), data);
    // A peer that is late on a busy machine makes a check incomplete.
    let checked = wait_for("a check of all peers", || {
        let output = playground.run_args(&["region", "check", "--all"]);
        let checked = output.stdout.clone();
        assert!(!checked.contains("wrong data"), "{checked}");
        (output.code == 0).then_some(checked)
    });
    assert!(checked.lines().all(|line| line.contains("compared")), "{checked}");
    assert_eq!(
        playground.run_args(&["region", "show", &source]).code,
        3,
        "the region no longer exists"
    );

    json_fields_are_stable(&playground);
    errors_have_a_reason(&playground);
}

/// The fields that programs rely on.
fn json_fields_are_stable(playground: &Playground) {
    let has = |value: &Value, fields: &[&str]| {
        let object = value.as_object().unwrap_or_else(|| panic!("not an object: {value}"));
        for field in fields {
            assert!(object.contains_key(*field), "no '{field}' in {value}");
        }
    };
    let regions = playground.json(&["region", "ls"]);
    let region_fields = [
        "id",
        "start",
        "end",
        "conf_ver",
        "version",
        "peers",
        "leader_store",
        "term",
        "down",
        "pending",
        "bytes",
        "keys",
        "operator",
    ];
    has(&regions[0], &region_fields);
    has(&regions[0]["peers"][0], &["id", "store", "role"]);
    let shown = playground.json(&["region", "show", &id(&regions[0])]);
    has(&shown, &["on_stores"]);
    has(&shown["on_stores"][0], &["store", "role", "applied_index", "hibernating"]);
    let stores = playground.json(&["store", "ls"]);
    assert_eq!(stores.as_array().map(Vec::len), Some(3));
    let store_fields = [
        "id",
        "address",
        "state",
        "labels",
        "leaders",
        "regions",
        "bytes",
        "capacity_bytes",
        "available_bytes",
        "heard_ms_ago",
        "drain_peers_total",
        "drain_peers_left",
        "blockers",
    ];
    has(&stores[0], &store_fields);
    has(&playground.json(&["op", "history"])[0], &["id", "region", "steps", "step", "state"]);
    has(&playground.json(&["balance", "show"])[0], &["name", "paused", "view"]);
    has(&playground.json(&["config", "get"])[0], &["name", "value", "default", "meaning"]);
    has(&playground.json(&["members"])[0], &["id", "name", "client_urls", "leads", "reachable"]);
    let status = playground.json(&["status"]);
    has(&status, &["cluster_id", "healthy", "problems", "schedulers", "stores", "totals"]);

    // Plain output: one record per line, with a TAB between the columns.
    let plain = playground.ok(&["region", "ls"]);
    assert!(plain.lines().all(|line| line.split('\t').count() == 9), "{plain}");
    assert!(playground.ok(&["store", "ls"]).lines().all(|line| line.split('\t').count() == 10));
    let limited = playground.ok(&["region", "ls", "--limit", "1"]);
    assert_eq!(limited.lines().count(), 1);
    let below = playground.ok(&["region", "ls", "user0000", "user0001"]);
    assert_eq!(below.lines().count(), 1, "{below}");

    // Settings, labels and balancers can be changed.
    playground.ok(&["config", "set", "leader_schedule_limit=3"]);
    let changed = playground.json(&["config", "get", "leader_schedule_limit"]);
    assert_eq!(changed[0]["value"], "3");
    playground.ok(&["store", "label", "1", "zone=a", "host=h1"]);
    let labels = playground.json(&["store", "status", "1"]);
    assert_eq!(labels["labels"]["zone"], "a");
    playground.ok(&["store", "label", "1", "--remove", "zone,host"]);
    let paused = playground.json(&["balance", "pause", "--for", "10m"]);
    assert!(paused.as_array().expect("a list").iter().all(|b| b["paused"] == true), "{paused}");
}

fn errors_have_a_reason(playground: &Playground) {
    let error = |args: &[&str], code, words: &[&str]| playground.fails(args, code, words);
    let region = id(&region_of(playground, "user0020"));
    let far = id(&playground.json(&["region", "ls"])[0]);
    // Unknown ids and names.
    error(&["region", "show", "77777"], 3, &["77777"]);
    error(&["region", "split", "--region", "77777"], 3, &["77777"]);
    error(&["region", "merge", &region, "77777"], 3, &["77777"]);
    error(&["region", "scatter", &region, "77777"], 3, &["77777"]);
    error(&["region", "check", "77777"], 3, &["77777"]);
    error(&["region", "transfer-leader", "77777", "1"], 3, &["77777"]);
    error(&["store", "status", "77777"], 3, &["77777"]);
    error(&["store", "drain", "77777", "--yes"], 3, &["77777"]);
    error(&["store", "label", "77777", "zone=a"], 3, &["77777"]);
    error(&["region", "move", &region, "--from", "77777", "--to", "1"], 3, &["77777"]);
    error(&["region", "transfer-leader", &region, "77777"], 3, &["77777"]);
    error(&["op", "cancel", "77777"], 3, &["77777"]);
    error(&["config", "get", "leader_schedule_limits"], 3, &["leader_schedule_limit`?"]);
    error(&["config", "set", "leader_schedule_limits=3"], 3, &["leader_schedule_limit`?"]);
    // Invalid or refused changes.
    error(&["config", "set", "leader_schedule_limit=many"], 1, &["leader_schedule_limit", "many"]);
    error(&["region", "merge", &far, &region], 1, &["neighbour"]);
    error(&["region", "merge", &region, &region], 1, &[]);
    error(&["region", "split", "user0020"], 1, &["already"]);
    error(&["balance", "pause", "no-such-balancer"], 1, &["no-such-balancer"]);
    error(&["op", "cancel", &region], 1, &["no operator"]);
    error(&["store", "remove", "1", "--yes"], 1, &["drain"]);
    // Invalid arguments, and missing confirmations.
    error(&["store", "drain", "1"], 2, &["--yes"]);
    error(&["store", "remove", "1", "--lost"], 2, &["--yes"]);
    error(&["store", "replace", "1"], 2, &["--yes"]);
    error(&["store", "label", "1", "zone"], 2, &["NAME=VALUE"]);
    error(&["region", "split", "--txn", "--region", &region], 2, &["--txn"]);
    error(&["region", "split"], 2, &["<KEY>"]);
    error(&["config", "set", "leader_schedule_limit"], 2, &["NAME=VALUE"]);
    error(&["store", "list"], 2, &["ls"]);
}

#[test]
fn a_region_is_moved_and_a_store_is_drained_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--nodes", "4", "--regions", "6"];
    let playground = Playground::start(dir.path(), &args);
    playground.ok(&["load", "--generate", "3000", "--value-bytes", "100"]);
    pause_balancing(&playground);
    let data = playground.ok(&["scan"]);
    assert_eq!(data.lines().count(), 3000);

    let region = region_of(&playground, "8");
    let here = stores_of(&region);
    let all = playground.json(&["store", "ls"]);
    let all: Vec<String> = all.as_array().unwrap().iter().map(id).collect();
    let to = all.iter().find(|store| !here.contains(store)).expect("three of four");
    let region = id(&region);
    let from = here[0].clone();
    playground.ok(&["region", "move", &region, "--from", &from, "--to", to]);
    let moved: BTreeSet<String> = stores_of(&region_of(&playground, "8")).into_iter().collect();
    assert!(moved.contains(to) && !moved.contains(&from), "{moved:?}");
    playground.fails(&["region", "move", &region, "--from", &from, "--to", to], 1, &[]);
    assert_eq!(playground.ok(&["scan"]), data);

    // A store is drained while it serves, then removed.
    playground.ok(&["balance", "resume"]);
    playground.ok(&["store", "drain", to, "--yes", "--wait=2m"]);
    let drained = playground.json(&["store", "status", to]);
    assert_eq!((&drained["state"], &drained["regions"]), (&"draining".into(), &"0".into()));
    assert!(playground.ok(&["region", "ls", "--store", to]).is_empty());
    assert_eq!(playground.ok(&["scan"]), data);
    playground.ok(&["store", "remove", to, "--yes"]);
    assert_eq!(playground.json(&["store", "ls"]).as_array().map(Vec::len), Some(3));
    assert_eq!(playground.json(&["store", "ls", "--all"]).as_array().map(Vec::len), Some(4));
    wait_for("a healthy cluster of three stores", || {
        let status = playground.run_args(&["status"]);
        (status.code == 0).then_some(())
    });
    assert_eq!(playground.ok(&["scan"]), data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_with_lost_data_is_replaced() {
    let mut cluster = Cluster::start_separate(4).await;
    let client = cluster.client(patient()).await;
    for number in 0..50 {
        client.put(format!("key{number:04}"), "v").await.unwrap();
    }
    let list =
        |cluster: &Cluster| commands::list(&cluster.json(&["store", "ls", "--all"])).to_vec();
    let before: Vec<String> = list(&cluster).iter().map(id).collect();
    let address = cluster.stores[1].address().to_owned();
    let lost = list(&cluster).iter().find(|store| store["address"] == address.as_str()).map(id);
    let lost = lost.expect("it has registered");

    // The store restarts at the same address without its data. It waits until the user confirms the
    // replacement.
    let mut store = cluster.stores.remove(1);
    store.kill();
    std::fs::remove_dir_all(&store.data_dir).ok();
    store.start();
    wait_for("a store that waits for the address", || {
        let log = store.log();
        (log.contains("waiting for the address") && log.contains("store replace")).then_some(())
    });
    let first = cluster.run_args(&["store", "replace", &lost, "--yes"]);
    assert!(first.code == 0 || first.stderr.contains("heard of"), "{}", first.stderr);
    wait_for("the old store is down, so the replacement is accepted", || {
        (cluster.run_args(&["store", "replace", &lost, "--yes"]).code == 0).then_some(())
    });
    let new = wait_for("the new store", || {
        let up = list(&cluster)
            .into_iter()
            .find(|s| s["address"] == address.as_str() && s["state"] == "up");
        up.map(|store| id(&store)).filter(|id| !before.contains(id))
    });
    assert_ne!(new, lost);
    wait_for("the old store is removed and its peers are on other stores", || {
        let is_removed =
            list(&cluster).iter().any(|store| id(store) == lost && store["state"] == "tombstone");
        let output = cluster.run_args(&["region", "ls", "-o", "json"]);
        let regions: Vec<Value> = serde_json::from_str(&output.stdout).ok()?;
        let is_replicated = |region: &Value| {
            let stores = stores_of(region);
            stores.len() == 3
                && !stores.contains(&lost)
                && region["pending"].as_array().is_some_and(Vec::is_empty)
        };
        (is_removed && !regions.is_empty() && regions.iter().all(is_replicated)).then_some(())
    });
    for number in 0..50 {
        let value = client.get(format!("key{number:04}")).await.unwrap();
        assert_eq!(value.as_deref(), Some(&b"v"[..]));
    }
}

/// Only RocksDB keeps the data of a killed process.
#[cfg(feature = "rocksdb")]
#[test]
fn a_killed_store_of_a_playground_is_started_again() {
    let playground = Playground::new(&["--stores", "3"]);
    playground.ok(&["put", "a", "1"]);
    let addresses = |state: &str| -> Vec<String> {
        let status = playground.run_args(&["status", "-o", "json"]);
        let status: Value = serde_json::from_str(&status.stdout).expect("JSON");
        let stores = status["stores"].as_array().expect("a list").iter();
        let stores = stores.filter(|s| s["state"].as_str().is_some_and(|s| s.starts_with(state)));
        stores.map(|store| store["address"].as_str().expect("text").to_owned()).collect()
    };
    playground.fails(&["playground", "kill", "store-9"], 3, &["store-1, store-2, store-3"]);
    playground.fails(&["playground", "start", "store-2"], 1, &["store-2 is already running"]);
    playground.ok(&["playground", "kill", "store-2"]);
    wait_for("an unreachable store", || (addresses("unreachable").len() == 1).then_some(()));
    playground.ok(&["put", "a", "2"]);
    playground.ok(&["playground", "start", "store-2"]);
    wait_for("three stores again", || (playground.run_args(&["status"]).code == 0).then_some(()));
    assert_eq!(addresses("up").len(), 3);
    // The new process can be paused, too.
    playground.ok(&["playground", "pause", "store-2"]);
    playground.ok(&["playground", "resume", "store-2"]);
    // `stop` waits for the end of the process, so `start` can follow at once.
    for verb in ["stop", "start"] {
        for store in ["store-1", "store-2", "store-3"] {
            playground.ok(&["playground", verb, store]);
        }
    }
    assert_eq!(playground.ok(&["get", "a"]), "2\n");
}
