//! Hosts with addresses of their own, on which the default port is free.

use crate::harness::machine::TwoHosts;
use crate::harness::{Outcome, ServerProcess, binary, command_in, wait_for};

#[test]
fn processes_that_listen_on_all_interfaces_are_reached_from_another_host() {
    let Some(hosts) = TwoHosts::new() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let start = |name, host, args: &[&str]| {
        let mut process = ServerProcess::new(name, dir.path(), args);
        process.launcher = hosts.launcher(host);
        process.start();
        process
    };
    let store = ["store", "--insecure", "--addr=0.0.0.0:20160", "--schedulers=10.0.0.1:2379"];
    let processes = [
        start(
            "scheduler",
            1,
            &["scheduler", "--insecure", "--addr=0.0.0.0:2379", "--initial-stores=2"],
        ),
        start("store-1", 1, &store),
        start("store-2", 2, &store),
    ];
    let run = |host, args: &[&str]| {
        wait_for("a command that succeeds", || {
            let mut command = command_in(&hosts.launcher(host), dir.path());
            let output = command.args(args).env("FLOTILLA_ENDPOINTS", "10.0.0.1:2379").output();
            let output = output.expect("the binary starts");
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        })
    };
    run(1, &["put", "k", "v"]);
    assert_eq!(run(2, &["get", "k", "-o", "raw"]), "v");
    let status = run(2, &["status", "-o", "json"]);
    assert!(status.contains("plaintext beyond loopback at scheduler scheduler, store"), "{status}");
    assert!(processes.iter().all(|process| process.log().contains("flotilla token create")));
    let stores = run(2, &["store", "ls"]);
    assert!(stores.contains("10.0.0.1:20160") && stores.contains("10.0.0.2:20160"), "{stores}");
}

#[test]
fn a_node_at_another_address_of_the_machine_is_named_but_not_used() {
    let Some(hosts) = TwoHosts::new() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let mut node =
        ServerProcess::new("node", dir.path(), &["node", "--insecure", "--addr=10.0.0.1:2379"]);
    node.launcher = hosts.launcher(1);
    node.start();
    let run = |host, line: &str| {
        Outcome::of(command_in(&hosts.launcher(host), dir.path()).args(line.split(' ')))
    };
    wait_for("a write", || (run(1, "put k 1 -e 10.0.0.1:2379").code == 0).then_some(()));
    run(1, "put k 2").ends(4).says("`-e 10.0.0.1:2379`").omits("playground");
    run(2, "put k 2").ends(4).says("`flotilla playground`");
    run(1, "get k -e 10.0.0.1:2379").is(0, "1\n");
}

#[test]
fn a_node_at_the_default_address_wins_over_a_playground() {
    let Some(hosts) = TwoHosts::new() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let mut node = ServerProcess::new("node", dir.path(), &["node"]);
    node.launcher = hosts.launcher(1);
    node.start();
    let run = |args: &[&str]| Outcome::of(command_in(&hosts.launcher(1), dir.path()).args(args));
    wait_for("a write", || (run(&["put", "order", "old"]).code == 0).then_some(()));
    let put = format!("env -u FLOTILLA_ENDPOINTS '{}' put order new", binary().display());
    let playground = run(&["playground", "--ephemeral", "--port=0", "--stores=1", "--exec", &put]);
    run(&["get", "order"]).is(0, "new\n");
    playground.ends(0).says("and not the playground at");
}

#[test]
fn a_command_waits_for_a_node_that_is_starting() {
    let Some(hosts) = TwoHosts::new() else { return };
    // A busy machine may need longer for a start than a command waits.
    wait_for("a write that began before its node", || {
        let dir = tempfile::tempdir().expect("a directory");
        let mut put = command_in(&hosts.launcher(1), dir.path());
        let mut put = put.args(["put", "k", "v"]).spawn().expect("the binary starts");
        std::thread::sleep(std::time::Duration::from_millis(100));
        let mut node = ServerProcess::new("node", dir.path(), &["node"]);
        node.launcher = hosts.launcher(1);
        node.start();
        put.wait().expect("it ends").success().then_some(())
    });
}
