//! Finds the scheduler addresses to connect to, and explains why none can be reached.
//!
//! A node at another address of this machine is named in the advice, but never chosen. Otherwise a
//! command for a playground that has ended, or for a node that is still starting on loopback, would
//! change the data of a cluster that the user has not named.
//!
//! Tests: `tests/processes/namespaces.rs`.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::sync::OnceLock;
use std::time::Duration;

use admin::is_store;
use client::Error;
use futures::future::{join_all, select_all};
use node::certificates;
use playground::SCHEDULER_PORT;
use playground::registry::{self, RunningPlayground};
use security::{PeerSecret, Security, SecurityConfig, TokenText};
use tokio::time::{Instant, sleep, timeout};

use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::output::note;
use crate::progress;

const DEFAULT_ADDRESS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), SCHEDULER_PORT);
/// On loopback, a connection is made or refused at once, unless a firewall drops it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a refused connection is tried again. A node opens its port about 50 ms after its start.
const REFUSAL_WAIT: Duration = Duration::from_millis(400);
/// How long a command waits for a server that is starting. Three nodes need up to about 4 s.
const START_WAIT: Duration = Duration::from_secs(6);
/// A server with a lower uptime counts as starting.
const STARTING_SECONDS: u64 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// The time limit for the metrics of a server that may not be there at all.
const METRICS_TIMEOUT: Duration = Duration::from_millis(250);
/// The search for the cause of a failed connection gets this time, even if `--timeout` has passed.
const ADVICE_TIME_MIN: Duration = Duration::from_millis(500);

/// The addresses given by the user; else the default port on this machine, if a node or scheduler
/// runs there; else those of the playground started last, if one is running; else that port.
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

/// Names the cluster from [`discover`], if it is a guess between several.
pub(crate) fn guess(given: &[String]) -> Option<String> {
    let used = discover(given).join(",");
    let choice = CHOICE.get().filter(|choice| choice.is_guess)?;
    let kind = if choice.playground.is_some() { "playground" } else { "server" };
    Some(format!("the {kind} at {used}"))
}

struct Choice {
    /// `None` stands for the server at the default address.
    playground: Option<RunningPlayground>,
    /// The user may mean another cluster.
    is_guess: bool,
}

/// A process chooses once, so that it changes the cluster that a confirmation has named.
static CHOICE: OnceLock<Choice> = OnceLock::new();

/// The playground that was started last, unless another cluster has the default address. If the
/// user may mean another one than is chosen, this says so, once.
fn choose_playground() -> Option<&'static RunningPlayground> {
    if let Some(choice) = CHOICE.get() {
        return choice.playground.as_ref();
    }
    let mut playgrounds = registry::discoverable();
    let playground = playgrounds.pop()?;
    let choice = CHOICE.get_or_init(|| {
        let newest = playground.endpoints.join(",");
        if may_be_node_at_default_address() {
            note(&format!(
                "note: using the server at {DEFAULT_ADDRESS}, and not the playground at {newest} \
                 (--endpoints chooses)"
            ));
            return Choice { playground: None, is_guess: true };
        }
        let older = playgrounds.last().map(|older| older.endpoints.join(","));
        if let Some(older) = &older {
            note(&format!(
                "note: using the newest playground, at {newest}, and not the server at {older} \
                 (--endpoints chooses)"
            ));
        }
        Choice { playground: Some(playground), is_guess: older.is_some() }
    });
    choice.playground.as_ref()
}

/// Whether a server listens at the default address that is neither a playground nor, by its
/// metrics, another program such as etcd. A node that is busy or uses TLS shows no metrics.
fn may_be_node_at_default_address() -> bool {
    let address = DEFAULT_ADDRESS.to_string();
    let is_playground = |found: &RunningPlayground| {
        found.processes.iter().any(|process| process.address == address)
    };
    if registry::running().iter().any(is_playground)
        || TcpStream::connect_timeout(&DEFAULT_ADDRESS, PROBE_TIMEOUT).is_err()
    {
        return false;
    }
    let read_metrics = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        let plaintext = Security::load(SecurityConfig::default()).ok()?;
        runtime.block_on(plaintext.get(&address, "/metrics")).ok()
    };
    #[expect(
        clippy::disallowed_methods,
        reason = "the thread of a task cannot run another runtime"
    )]
    let metrics = std::thread::spawn(read_metrics).join().ok().flatten();
    metrics.as_deref().is_none_or(is_flotilla)
}

/// The token or the certificates given by the user, or those of the playground that [`discover`]
/// finds.
pub(crate) fn security(options: &GlobalOptions) -> Result<Security, Failure> {
    let mut options = options.clone();
    options.endpoints.retain(|given| !given.is_empty());
    pin_playground(&mut options);
    let security = Security::load(options.security_config())?;
    let Some(path) = options.peer_secret_path.as_ref().filter(|path| !path.is_empty()) else {
        return Ok(security);
    };
    match PeerSecret::read(path.as_ref()) {
        Ok(secret) => Ok(security.with_peer_secret(secret)),
        Err(error) => Err(Failure::Usage(format!("--peer-secret-path {path}: {error}"))),
    }
}

/// Writes the playground that would be found now into the options, so that later connections do
/// not go to one that is started meanwhile.
pub(crate) fn pin_playground(options: &mut GlobalOptions) {
    let found = options.endpoints.is_empty().then(choose_playground);
    let Some(playground) = found.flatten() else { return };
    options.endpoints.clone_from(&playground.endpoints);
    // No playground has a token, so one in the environment is meant for another cluster.
    options.token_file = None;
    options.token = TokenText::default();
    if let Some(dir) = &playground.certificates
        && options.security_config() == SecurityConfig::default()
    {
        let files = certificates::config(dir, "admin");
        [options.ca_path, options.cert_path, options.key_path] =
            [files.ca_path, files.cert_path, files.key_path]
                .map(|path| Some(path.display().to_string()));
    }
}

/// Repeats `attempt` while a server at the addresses from [`discover`] may be starting, within the
/// time of `--timeout`. Adds to "cluster unreachable" what the user can do.
pub(crate) async fn connect<T>(
    options: &GlobalOptions,
    security: &Security,
    attempt: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let addresses = discover(&options.endpoints);
    progress::report(&format!("connecting to {}", addresses.join(", ")));
    let started = Instant::now();
    let mut last_failure = None;
    let attempts = async {
        loop {
            match Box::pin(attempt()).await {
                Err(Failure::Client(Error::Unreachable(reason))) => last_failure = Some(reason),
                outcome => return Some(outcome),
            }
            let waited = started.elapsed();
            let ask = async |address: &String| may_be_starting(address, security, waited).await;
            if waited >= START_WAIT || !join_all(addresses.iter().map(ask)).await.contains(&true) {
                return None;
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    if let Ok(Some(outcome)) = timeout(options.timeout, Box::pin(attempts)).await {
        progress::end_step();
        return outcome;
    }
    let reason = last_failure.ok_or_else(|| no_answer(&addresses, options.timeout))?;
    let limit = options.timeout.saturating_sub(started.elapsed()).max(ADVICE_TIME_MIN);
    let advice = Box::pin(advice(&options.endpoints, security, limit)).await;
    Err(Error::Unreachable(format!("{reason}\n{advice}")).into())
}

/// Ends with a failure if all addresses are silent for the time of `--timeout`. It never ends once
/// one of them has answered, or has refused the connection.
pub(crate) async fn silence(options: &GlobalOptions, security: &Security) -> Failure {
    let addresses = discover(&options.endpoints);
    let is_timeout = |error: std::io::Error| error.kind() == ErrorKind::TimedOut;
    let reaction = async |address: &String| {
        while security.get(address, "/livez").await.is_err_and(is_timeout) {}
    };
    let first = select_all(addresses.iter().map(|address| Box::pin(reaction(address))));
    match timeout(options.timeout, first).await.is_ok() {
        true => std::future::pending().await,
        false => no_answer(&addresses, options.timeout),
    }
}

fn no_answer(addresses: &[String], limit: Duration) -> Failure {
    let advice = "check --endpoints, or raise --timeout";
    let reason = format!("{}: no answer within {limit:?}\n{advice}", addresses.join(", "));
    Error::Unreachable(reason).into()
}

/// Whether a server may be starting at an address, where a command has `waited` for it so far.
async fn may_be_starting(address: &str, security: &Security, waited: Duration) -> bool {
    match timeout(METRICS_TIMEOUT, security.get(address, "/metrics")).await {
        Ok(Ok(metrics)) => is_starting(&metrics),
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused && waited < REFUSAL_WAIT,
        Err(_) => false,
    }
}

async fn metrics_at(address: String, security: &Security) -> Option<String> {
    timeout(METRICS_TIMEOUT, security.get(&address, "/metrics")).await.ok()?.ok()
}

/// Whether the metrics are those of a server that has just started. A node has no uptime before
/// its first role runs.
fn is_starting(metrics: &str) -> bool {
    let uptime = |line: &str| {
        let (_, seconds) = line.strip_prefix("flotilla_")?.split_once("uptime_seconds ")?;
        seconds.parse::<u64>().ok()
    };
    let uptime = metrics.lines().filter_map(uptime).max();
    is_flotilla(metrics) && uptime.is_none_or(|seconds| seconds < STARTING_SECONDS)
}

/// Whether the metrics are those of Flotilla. They are empty until a node runs its first role.
fn is_flotilla(metrics: &str) -> bool {
    metrics.is_empty() || metrics.lines().any(|line| line.starts_with("flotilla_"))
}

/// What the user can do if no scheduler answers at the addresses from [`discover`]. A frequent
/// cause is that only a store is running, such as one started with `--standalone`. All
/// addresses are asked side by side, for at most `limit`.
pub(crate) async fn advice(given: &[String], security: &Security, limit: Duration) -> String {
    let ask = async |address: String| timeout(limit, advice_at(&address, security)).await;
    let answers = join_all(discover(given).into_iter().map(ask)).await;
    if let Some(advice) = answers.into_iter().find_map(|answer| answer.ok().flatten()) {
        return advice;
    }
    if !given.iter().all(String::is_empty) {
        return "check that --endpoints has the addresses of the schedulers".to_owned();
    }
    advice_for_this_machine(security).await.unwrap_or_else(|| {
        "`flotilla playground` starts a cluster; --endpoints connects to another one (not to a \
         store started with --standalone, which has no scheduler)"
            .to_owned()
    })
}

/// What the user can do about the server at one address, if one answers there.
async fn advice_at(address: &str, security: &Security) -> Option<String> {
    let metrics = match security.get(address, "/metrics").await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            return Some(format!(
                "a server answers at {address}: call it with its cluster's FLOTILLA_TOKEN or a \
                 valid certificate, or with neither if it has no TLS"
            ));
        }
        answer => answer.unwrap_or_default(),
    };
    if metrics.contains("\netcd_server_version") && metrics.contains("\ngo_goroutines") {
        return Some(format!("{address} is etcd, not Flotilla: --endpoints connects to a cluster"));
    }
    // Of Flotilla's servers, only the further ports of a node have this series.
    if metrics.contains("\netcd_disk_wal_fsync") {
        return Some(format!(
            "{address} serves only etcd's clients: give the node's peer URL as --endpoints"
        ));
    }
    if metrics.lines().any(|line| line == "flotilla_scheduler_awaits_cluster 1") {
        return Some(format!("the node at {address} is empty, and waits for a cluster"));
    }
    // This comes before the other roles, because a node is also a gateway and a store.
    if metrics.lines().any(|line| line == "flotilla_scheduler_has_leader 0") {
        return Some(format!(
            "the scheduler at {address} runs, but has no leader: start a majority of the \
             schedulers; `flotilla doctor` names those that are missing"
        ));
    }
    let has = |name: &str| metrics.contains(&format!("\nflotilla_{name}"));
    if has("writes_total") && (has("scheduler_") || has("etcd_")) {
        return Some(format!("the node at {address} runs; `flotilla doctor` says what it lacks"));
    }
    if has("etcd_") {
        return Some(format!(
            "{address} is a gateway for etcd's clients, but commands connect to a scheduler \
             (--endpoints)"
        ));
    }
    if is_store(address, security).await {
        return Some(format!(
            "{address} is a store, but commands connect to a scheduler (--endpoints). A store \
             started with --standalone has no scheduler and cannot be used by commands: \
             `flotilla playground --stores 1` runs a single store that can"
        ));
    }
    None
}

/// Names a server that listens on the default port at another address of this machine.
async fn advice_for_this_machine(security: &Security) -> Option<String> {
    let sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    let listeners = sockets
        .filter(|socket| socket.state == procfs::net::TcpState::Listen)
        .map(|socket| socket.local_address)
        .map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()));
    let is_other = |at: &SocketAddr| {
        at.port() == SCHEDULER_PORT && *at != DEFAULT_ADDRESS && !at.ip().is_unspecified()
    };
    let ask = async |at: SocketAddr| (at, metrics_at(at.to_string(), security).await);
    let mut servers = join_all(listeners.filter(is_other).map(ask)).await;
    servers.retain(|(_, metrics)| metrics.as_deref().is_none_or(is_flotilla));
    let (address, metrics) = servers.into_iter().max_by_key(|(_, metrics)| metrics.is_some())?;
    Some(match metrics {
        Some(_) => format!(
            "Flotilla runs on this machine at {address}: add `-e {address}`, or run `export \
             FLOTILLA_ENDPOINTS={address}`"
        ),
        None => format!(
            "a server on this machine listens at {address}: if it is a node, add `-e {address}`, \
             and the certificates if it uses TLS"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_timeout_ends_a_connection_that_gets_no_answer() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            options: GlobalOptions,
        }
        let words = ["get", "--endpoints=127.0.0.1:1", "--timeout=20ms"];
        let Line { options } = clap::Parser::parse_from(words);
        let silent = async || std::future::pending::<Result<(), Failure>>().await;
        let failure = connect(&options, &Security::default(), silent).await.unwrap_err();
        assert_eq!(failure.code(), 4);
        assert!(failure.to_string().contains("127.0.0.1:1: no answer within 20ms"), "{failure}");
    }

    #[test]
    fn only_a_young_server_of_flotilla_is_waited_for() {
        for (metrics, expected) in [
            ("", true),
            ("flotilla_scheduler_uptime_seconds 1\n", true),
            ("flotilla_scheduler_uptime_seconds 1\nflotilla_uptime_seconds 60\n", false),
            ("go_goroutines 90\n", false),
        ] {
            assert_eq!(is_starting(metrics), expected, "{metrics}");
        }
    }
}
