//! Which cluster a store joins. A wrong guess moves copies of that cluster's data to the store.

use std::io::IsTerminal;
use std::time::Duration;

use admin::Admin;
use node::store::Options;
use proto::flotillapb::ListRegionsRequest;

use crate::context::{ask_on_stdin, require_yes};
use crate::failure::Failure;
use crate::output::note;
use crate::servers::settings::Given;

pub(super) const SCHEDULERS: &str = "schedulers";
/// A cluster on this machine that serves has answered by then.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Lets `--endpoints` name the schedulers, unless the store's own setting does.
pub(super) fn use_endpoints(given: &mut Given, endpoints: &[String]) {
    if endpoints.is_empty() {
        return;
    }
    match given.origin(SCHEDULERS) {
        Some(origin) => note(&format!("warning: --endpoints has no effect beside {origin}")),
        None => given.insert(SCHEDULERS, endpoints.to_vec().into(), "--endpoints"),
    }
}

/// Asks before a new store joins a cluster that serves at the default address. Whoever has typed
/// `flotilla store` may only have wanted a list.
pub(super) async fn confirm_default_cluster(store: &Options) -> Result<(), Failure> {
    if store.standalone || store.config.data_dir.exists() || !can_ask() {
        return Ok(());
    }
    if tokio::time::timeout(PROBE_TIMEOUT, has_regions(store)).await != Ok(true) {
        return Ok(());
    }
    let question = format!(
        "This starts a new store, which joins the cluster at {} and gets copies of its data. \
         `flotilla store ls` lists the stores; --schedulers skips this question. Continue? [y/N] ",
        store.config.schedulers.join(",")
    );
    require_yes(&ask_on_stdin(&question)?)
}

async fn has_regions(Options { config, .. }: &Options) -> bool {
    match Admin::connect(&config.schedulers, PROBE_TIMEOUT, &config.security).await {
        Ok(admin) => {
            let first = ListRegionsRequest { limit: 1, ..ListRegionsRequest::default() };
            admin.regions(first).await.is_ok_and(|found| !found.is_empty())
        }
        Err(_) => false,
    }
}

/// A process in the background is stopped when it reads from its terminal.
fn can_ask() -> bool {
    let stat = procfs::process::Process::myself().and_then(|process| process.stat());
    let is_in_foreground = stat.is_ok_and(|stat| stat.pgrp == stat.tpgid);
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal() && is_in_foreground
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::store::{Store, split};

    #[test]
    fn endpoints_replace_only_the_default_schedulers() {
        for (file, expected) in [("", "named:1"), ("schedulers = ['own:1']", "own:1")] {
            let mut given = Given::in_file::<Store>("file", file).unwrap();
            use_endpoints(&mut given, &["named:1".to_owned()]);
            let (store, _) = given.parse(|table| split(table, false)).unwrap();
            assert_eq!(store.config.schedulers, [expected]);
        }
    }
}
