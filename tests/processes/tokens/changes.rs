//! A cluster under load gets its first token, and then another one.

use client::Security;

use super::{Closed, new_token};
use crate::harness::write_load::WriteLoad;
use crate::harness::{Cluster, Commands, Outcome, wait_for, wait_for_async};

impl Closed {
    /// Gives these tokens to the servers and the operator, and waits until all have read them.
    fn set_tokens(&mut self, tokens: &[&str]) {
        let reloads = |cluster: &Cluster| -> Vec<usize> {
            let logs = cluster.stores.iter().map(|node| node.log());
            logs.map(|log| log.matches("were read again").count()).collect()
        };
        let before = reloads(&self.cluster);
        self.token = tokens.join("\n");
        std::fs::write(self.token_file(), &self.token).expect("a file");
        wait_for("the new tokens", || {
            reloads(&self.cluster).iter().zip(&before).all(|(now, then)| now > then).then_some(())
        });
    }

    fn restart_with_mode(&mut self, mode: &str) {
        let file = self.token_file();
        for index in 0..self.cluster.stores.len() {
            let node = &mut self.cluster.stores[index];
            assert_eq!(node.stop(), Some(0));
            node.set_flag("token-file", file.to_str().expect("text"));
            node.set_flag("tls-mode", mode);
            node.start();
            // Until all servers accept TLS, the operator calls without the token.
            let mut status = if mode == "allow" { self.cluster.command() } else { self.command() };
            status.arg("status");
            wait_for("a healthy cluster", || (Outcome::of(&mut status).code == 0).then_some(()));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plaintext_cluster_gets_a_token_and_changes_it_without_losing_a_write() {
    let mut closed = Closed::with_new_token(Cluster::start(3).await);
    let old = closed.token.clone();
    let new = new_token(&closed);

    closed.restart_with_mode("allow");
    closed.run("cert create certs --client app,unrenewed").ends(0);
    let client = closed.certs.client("app", &closed.cluster.endpoints).await;
    let load = WriteLoad::start(&client, 1, 100);
    closed.restart_with_mode("prefer");
    closed.restart_with_mode("require");
    load.wait_for_writes(20, &closed.cluster, "writes with the first token").await;

    closed.set_tokens(&[&old, &new]);
    closed.token = format!("{new}\n{old}");
    closed.run("cert create certs --client app").ends(0);
    closed.set_tokens(&[&new, &old]);
    load.wait_for_writes(20, &closed.cluster, "writes with both tokens").await;
    let unrenewed = closed.certs.security("unrenewed");
    unrenewed.get(&closed.cluster.endpoints[0], "/metrics").await.unwrap();
    closed.set_tokens(&[&new]);
    load.wait_for_writes(200, &closed.cluster, "writes with the new token").await;

    let writes = load.stop().await;
    assert_eq!(writes.errors(), [""; 0]);
    writes.verify(&client, &closed.cluster).await;
    for address in &closed.cluster.endpoints {
        for security in [&unrenewed, &Security::default()] {
            let is_refused = async || {
                let error = security.get(address, "/metrics").await.err()?;
                (error.kind() == std::io::ErrorKind::PermissionDenied).then_some(())
            };
            wait_for_async("a refusal", is_refused).await;
        }
    }
    closed.token = old;
    closed.run("get k --timeout 1s").ends(4).says("another token");
}
