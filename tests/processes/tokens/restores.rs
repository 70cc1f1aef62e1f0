//! What a restore does with the names that its backup lists as revoked.

use nix::sys::signal::Signal;

use super::{Closed, new_token};
use crate::harness::background::Background;
use crate::harness::{Commands, Outcome};

impl Closed {
    /// Runs a command with the certificate of a program instead of the token.
    fn run_as(&self, name: &str, line: &str) -> Outcome {
        let files = format!("--cert-path certs/{name}.pem --key-path certs/{name}.key");
        let line = format!("{line} --ca-path certs/ca.pem {files}");
        Outcome::of(self.command().env_remove("FLOTILLA_TOKEN").args(line.split(' ')))
    }

    /// Replaces the only node by an empty one with these tokens. The operator has the first.
    fn start_anew(&mut self, tokens: &[&str]) {
        self.cluster.stores[0].kill();
        std::fs::remove_dir_all(&self.cluster.stores[0].data_dir).expect("it is deleted");
        std::fs::write(self.token_file(), tokens.join("\n")).expect("a file");
        tokens[0].clone_into(&mut self.token);
        self.cluster.stores[0].start();
        self.await_success("status");
    }
}

#[test]
fn a_restore_revokes_the_names_of_its_backup_unless_the_authority_differs() {
    let mut closed = Closed::of_nodes(1);
    let old = closed.token.clone();
    let new = new_token(&closed);
    closed.run("cert create certs --client app,gone").ends(0);
    let mut follower = Background::start(&closed, &["backup", "follow", "continuous"]);
    follower.prints("following from", 1);
    let earlier = closed.json(&["backup", "verify", "continuous"])["timestamp"].clone();
    closed.run("cert revoke gone").ends(0);
    closed.run("backup save single").ends(0);
    follower.stop(Signal::SIGTERM).ends(0);

    closed.start_anew(&[&old]);
    closed.run_as("app", "backup restore single").ends(1).says("only an admin").says("gone");
    closed.run_as("gone", "get k").ends(3);
    closed.run("backup restore single --prefix k").ends(0).says("revoked again: gone");
    closed.run_as("gone", "get k --timeout 1s").ends(4).says("is revoked");
    closed.run_as("app", "backup restore single --replace").ends(0);
    closed.run_as("app", "get k").is(0, "v\n");

    closed.start_anew(&[&new]);
    for backup in ["single", "continuous"] {
        closed.run(&format!("backup restore {backup} --replace")).ends(0).says("another token");
        closed.run("cert revoke -o plain").is(0, "");
    }

    // During a change of the token, the node trusts one that the operator no longer has.
    closed.start_anew(&[&new, &old]);
    let earlier = earlier.as_str().expect("a timestamp");
    closed.run(&format!("backup restore continuous --at {earlier}")).ends(0);
    closed.run("cert revoke -o plain").is(0, "gone\n");
}
