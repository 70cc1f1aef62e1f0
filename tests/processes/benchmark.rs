//! `flotilla bench`. No test looks at how large a figure is.

use std::process::Stdio;

use client::ScanOptions;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::certificates::Certificates;
use crate::harness::{
    Cluster, Layout, Playground, command, command_in, patient, wait_for, wait_for_async,
};

const BENCH: &str = "bench --seconds=0.1 --warmup=0 --keys=1000 -o csv";

fn assert_measured(output: &str) {
    for row in ["\nput,256,", "\nget,256,"] {
        assert!(output.contains(row), "{output}");
    }
}

#[tokio::test]
async fn data_in_several_regions_stay_as_they_are_over_tls() {
    let dir = tempfile::tempdir().unwrap();
    let playground = Playground::start(dir.path(), &["--nodes=3", "--tls", "--regions=8"]);
    let certs = Certificates(dir.path().join("data/certs"));
    let scheduler = &playground.endpoints[0];
    let client = certs.client("admin", &playground.endpoints).await;
    assert_eq!(certs.run("admin", scheduler, "load --generate=200").0, 0);
    for key in ["bench-", "bench-0000000000", "bench-0000000999", "bench-z"] {
        client.put(key, "of the user").await.unwrap();
    }
    let data = async || client.scan(ScanOptions::default()).collect().await.unwrap();
    let before = data().await;
    assert!(before.len() == 204 && client.regions().await.unwrap().len() > 1);

    let bench = format!("{BENCH} --cluster={scheduler}");
    let (code, output) = certs.run("admin", scheduler, &bench);
    assert_eq!(code, 0, "{output}");
    assert_measured(&output);
    assert_eq!(data().await, before);
}

#[tokio::test]
async fn a_new_cluster_is_measured_and_left_empty_even_after_an_interrupt() {
    let mut cluster = Cluster::prepare(&Layout::separate());
    cluster.schedulers[0].start();
    let home = cluster.dir.path().to_owned();
    let scheduler = cluster.endpoints[0].clone();
    let flotilla = |args: String| {
        let mut flotilla = command(&home);
        flotilla.args(args.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
        flotilla.spawn().unwrap()
    };
    wait_for("a scheduler", || {
        flotilla(format!("tso -e {scheduler}")).wait().unwrap().success().then_some(())
    });
    // The benchmark starts before there is a region or a leader.
    let bench = flotilla(format!("{BENCH} --cluster={scheduler}"));
    cluster.stores.iter_mut().for_each(|store| store.start());
    let output = bench.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_measured(&String::from_utf8_lossy(&output.stdout));
    let client = cluster.client(patient()).await;
    let keys = async || client.scan(ScanOptions::default()).collect().await.unwrap().len();
    assert_eq!(keys().await, 0);

    let long = "bench --keys=1000 --seconds=300";
    for signal in [Signal::SIGINT, Signal::SIGHUP] {
        // The tests themselves may run under `nohup`.
        let mut bench = command_in(&["env", "--default-signal=HUP"].map(String::from), &home);
        bench.args(long.split(' ')).arg(format!("--cluster={scheduler}"));
        let mut bench = bench.stderr(Stdio::null()).spawn().unwrap();
        wait_for_async("the keys", async || (keys().await == 1000).then_some(())).await;
        kill(Pid::from_raw(bench.id().cast_signed()), signal).unwrap();
        assert_eq!(bench.wait().unwrap().code(), Some(130));
        assert_eq!(keys().await, 0);
    }
}
