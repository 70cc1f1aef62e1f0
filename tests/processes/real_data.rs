//! `flotilla load` with real data: the Debian package index of this machine (about 60 000 stanzas),
//! or generated stanzas without one. The store of the leader is killed meanwhile. Afterwards gets
//! and prefix scans return exactly the loaded records.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{Commands, Playground, wait_for};

/// A package index with fewer stanzas is replaced by a generated one.
const STANZAS_MIN: usize = 10_000;
/// Keys per `mget`.
const KEYS_PER_CALL: usize = 500;

/// Package name → stanza, as `flotilla load` stores it.
fn stanzas(index: &str) -> BTreeMap<String, String> {
    let name = |stanza: &str| {
        let line = stanza.lines().find_map(|line| line.strip_prefix("Package:"))?;
        Some(line.trim().to_owned())
    };
    let paragraphs = index.split("\n\n").map(|p| p.trim_matches('\n')).filter(|p| !p.is_empty());
    paragraphs.filter_map(|p| Some((name(p)?, format!("{p}\n")))).collect()
}

/// The package index of this machine, or a generated one.
fn package_index() -> BTreeMap<String, String> {
    let dump = Command::new("apt-cache").arg("dumpavail").stderr(Stdio::null()).output();
    let real = dump.map(|d| stanzas(&String::from_utf8_lossy(&d.stdout))).unwrap_or_default();
    if real.len() >= STANZAS_MIN {
        return real;
    }
    let generated = (0..60_000_u32).map(|i| {
        let name = format!("package-{:05x}", i.wrapping_mul(40_503) % 99_991);
        let text = "x".repeat(700);
        format!("Package: {name}\nVersion: {i}\nDescription: {text}\n .\n more of it")
    });
    stanzas(&generated.collect::<Vec<_>>().join("\n\n"))
}

/// Parses the output of `-o jsonl`.
fn records(text: &str) -> BTreeMap<String, String> {
    let one = |line: &str| {
        let record: serde_json::Value = serde_json::from_str(line).expect("one JSON object a line");
        let field = |name: &str| record[name].as_str().expect("text").to_owned();
        (field("key"), field("value"))
    };
    text.lines().map(one).collect()
}

fn leading_store(playground: &Playground) -> Pid {
    wait_for("a store with a leader", || {
        let output = playground.run_args(&["status", "-o", "json"]);
        let status: serde_json::Value = serde_json::from_str(&output.stdout).ok()?;
        let stores = status["stores"].as_array()?;
        let leads = |s: &&serde_json::Value| s["leaders"].as_u64().is_some_and(|n| n > 0);
        let address = stores.iter().find(leads)?["address"].as_str()?.to_owned();
        let processes = playground.report["processes"].as_array()?;
        let process = processes.iter().find(|p| p["address"] == address.as_str())?;
        process["pid"].as_str()?.parse().ok().map(Pid::from_raw)
    })
}

#[test]
fn the_package_index_is_loaded_while_the_leader_is_killed() {
    let index = package_index();
    let playground = Playground::new(&["--nodes", "3"]);
    let leader_pid = leading_store(&playground);

    let input = index.values().cloned().collect::<Vec<_>>().join("\n");
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            playground.feed_args(&["load", "--format", "debian-stanzas"], input.as_bytes())
        });
        wait_for("the first records", || {
            let output =
                playground.run_args(&["scan", "--limit", "2000", "--keys-only", "-o", "jsonl"]);
            (output.stdout.split('\n').count() > 1_000).then_some(())
        });
        assert!(!load.is_finished(), "the load ended before the kill, so the test proves nothing");
        kill(leader_pid, Signal::SIGKILL).expect("it is running");
        load.join().expect("the load ends").ends(0);
    });

    let keys: Vec<&str> = index.keys().map(String::as_str).collect();
    for chunk in keys.chunks(KEYS_PER_CALL) {
        let got = records(&playground.run_args(&[&["mget", "-o", "jsonl"], chunk].concat()).stdout);
        assert_eq!(got.len(), chunk.len(), "keys are missing after {:?}", chunk.first());
        assert!(got.iter().all(|(key, value)| index[key] == *value), "a value differs");
    }
    let prefixes: std::collections::BTreeSet<String> =
        index.keys().map(|key| key.chars().take(1).collect()).collect();
    for prefix in prefixes {
        let scan = ["scan", "--prefix", &prefix, "--limit", "1000000", "-o", "jsonl"];
        let got = records(&playground.run_args(&scan).stdout);
        let want = index.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        let want: BTreeMap<String, String> = want.map(|(k, v)| (k.clone(), v.clone())).collect();
        assert_eq!(got.len(), want.len(), "prefix {prefix}");
        assert!(got == want, "prefix {prefix}: a value differs");
    }
}
