//! Finds the scheduler addresses to connect to, and explains why none can be reached.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::sync::OnceLock;
use std::time::Duration;

use admin::is_store;
use launch::certificates;
use launch::playground::SCHEDULER_PORT;
use launch::playground::registry::{self, RunningPlayground};
use security::{Security, SecurityConfig};

use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::output::note;

const DEFAULT_ADDRESS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), SCHEDULER_PORT);
/// On loopback, a connection is made or refused at once, unless a firewall drops it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

/// The addresses given by the user; else those of the playground started last, if one is running;
/// else the default port on this machine.
pub(crate) fn discover(given: &[String]) -> Vec<String> {
    let given: Vec<String> = given.iter().filter(|given| !given.is_empty()).cloned().collect();
    if !given.is_empty() {
        return given;
    }
    match choose_playground() {
        Some(playground) => playground.endpoints.clone(),
        None => vec![DEFAULT_ADDRESS.to_string()],
    }
}

/// The addresses from [`discover`], if they are a guess between several clusters.
pub(crate) fn guess(given: &[String]) -> Option<String> {
    let used = discover(given);
    CHOICE.get().is_some_and(|choice| choice.is_guess).then(|| used.join(","))
}

struct Choice {
    playground: RunningPlayground,
    /// The user may mean another cluster.
    is_guess: bool,
}

/// A process chooses once, so that it changes the cluster that a confirmation has named.
static CHOICE: OnceLock<Choice> = OnceLock::new();

/// The playground that was started last. If the user may mean another cluster, this says so, once.
fn choose_playground() -> Option<&'static RunningPlayground> {
    if let Some(choice) = CHOICE.get() {
        return Some(&choice.playground);
    }
    let mut playgrounds = registry::discoverable();
    let playground = playgrounds.pop()?;
    let choice = CHOICE.get_or_init(|| {
        let older = playgrounds.last().map(|older| older.endpoints.join(","));
        let other = older.or_else(|| other_server_at_default_address(&playground));
        if let Some(other) = &other {
            note(&format!(
                "note: using the newest playground, at {}, and not the server at {other} \
                 (--endpoints chooses)",
                playground.endpoints.join(",")
            ));
        }
        Choice { playground, is_guess: other.is_some() }
    });
    Some(&choice.playground)
}

fn other_server_at_default_address(chosen: &RunningPlayground) -> Option<String> {
    let port = format!(":{SCHEDULER_PORT}");
    let is_own = chosen.processes.iter().any(|process| process.address.ends_with(&port));
    let is_other = !is_own && TcpStream::connect_timeout(&DEFAULT_ADDRESS, PROBE_TIMEOUT).is_ok();
    is_other.then(|| DEFAULT_ADDRESS.to_string())
}

/// The certificates given by the user. Without any, and without addresses: those of the admin of
/// the playground that [`discover`] finds.
pub(crate) fn security(options: &GlobalOptions) -> Result<Security, Failure> {
    let GlobalOptions { ca_path, cert_path, key_path, endpoints, .. } = options.clone();
    let [ca, cert, key] = [ca_path, cert_path, key_path].map(Option::unwrap_or_default);
    let mut config = SecurityConfig::new(ca, cert, key);
    if config == SecurityConfig::default()
        && endpoints.iter().all(String::is_empty)
        && let Some(dir) = choose_playground().and_then(|chosen| chosen.certificates.as_ref())
    {
        config = certificates::config(dir, "admin");
    }
    Ok(Security::load(config)?)
}

/// Writes the playground that would be found now into the options, so that later connections do
/// not go to one that is started meanwhile.
pub(crate) fn pin_playground(options: &mut GlobalOptions) {
    let found = options.endpoints.is_empty().then(choose_playground);
    let Some(playground) = found.flatten() else { return };
    options.endpoints.clone_from(&playground.endpoints);
    if let Some(dir) = &playground.certificates
        && let (None, None, None) = (&options.ca_path, &options.cert_path, &options.key_path)
    {
        let files = certificates::config(dir, "admin");
        [options.ca_path, options.cert_path, options.key_path] =
            [files.ca_path, files.cert_path, files.key_path]
                .map(|path| Some(path.display().to_string()));
    }
}

/// What the user can do if no scheduler answers at the addresses from [`discover`]. A frequent
/// cause is that only a store is running, such as one started with `--standalone`.
pub(crate) async fn advice(given: &[String], security: &Security) -> String {
    for address in discover(given) {
        let metrics = security.get(&address, "/metrics").await.unwrap_or_default();
        // Only the further ports of a node have this series.
        if metrics.contains("\netcd_disk_wal_fsync") {
            return format!(
                "{address} serves only etcd's clients: give the node's peer URL as --endpoints"
            );
        }
        // This comes before the other roles, because a node is also a gateway and a store.
        if metrics.lines().any(|line| line == "flotilla_scheduler_has_leader 0") {
            return format!(
                "the scheduler at {address} runs, but has no leader: start a majority of the \
                 schedulers; `flotilla doctor` names those that are missing"
            );
        }
        let has = |name: &str| metrics.contains(&format!("\nflotilla_{name}"));
        if has("writes_total") && (has("scheduler_") || has("etcd_")) {
            return format!("the node at {address} runs; `flotilla doctor` says what it lacks");
        }
        if has("etcd_") {
            return format!(
                "{address} is a gateway for etcd's clients, but commands connect to a scheduler \
                 (--endpoints)"
            );
        }
        if is_store(&address, security).await {
            return format!(
                "{address} is a store, but commands connect to a scheduler (--endpoints). A store \
                 started with --standalone has no scheduler and cannot be used by commands: \
                 `flotilla playground --stores 1` runs a single store that can"
            );
        }
    }
    match given.iter().all(String::is_empty) {
        true => {
            "`flotilla playground` starts a cluster; --endpoints connects to another one (not to a \
             store started with --standalone, which has no scheduler)"
        }
        false => "check that --endpoints has the addresses of the schedulers",
    }
    .to_owned()
}
