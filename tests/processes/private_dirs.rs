//! Only their owner can read the directories of servers and playgrounds.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::harness::commands::text;
use crate::harness::{Playground, ServerProcess, free_ports, machine, wait_for};

fn create_open(dir: &Path) {
    fs::create_dir_all(dir).expect("a directory");
    fs::set_permissions(dir, Permissions::from_mode(0o755)).expect("it is ours");
}

#[track_caller]
fn assert_private(path: &Path) {
    let mode = path.metadata().expect("it exists").permissions().mode();
    assert_eq!(mode & 0o077, 0, "{}: {mode:o}", path.display());
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_server_closes_an_existing_directory_and_creates_private_files() {
    let root = tempfile::tempdir().unwrap();
    let [own, client] = [(); 2].map(|()| format!("127.0.0.1:{}", free_ports(1)[0]));
    for (args, file) in [
        (vec!["node", "--addr", &own], "store/db/CURRENT"),
        (vec!["scheduler", "--addr", &own], "db/CURRENT"),
        (vec!["store", "--addr", &own, "--schedulers", &client], "db/CURRENT"),
    ] {
        let mut server = ServerProcess::new(args[0], root.path(), &args);
        server.launcher = machine::after("umask 022");
        create_open(&server.data_dir);
        server.start();
        let file = server.data_dir.join(file);
        wait_for("a database", || file.exists().then_some(()));
        server.kill();
        file.ancestors().take_while(|path| *path != root.path()).for_each(assert_private);
    }
}

#[test]
fn a_playground_closes_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    create_open(&dir.path().join("data"));
    let playground = Playground::start(dir.path(), &["--nodes=1"]);
    assert_private(Path::new(text(&playground.report["data_dir"])));
}
