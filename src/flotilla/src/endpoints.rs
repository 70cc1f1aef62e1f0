//! Finds the scheduler addresses to connect to, and explains why none can be reached.

use admin::is_store;
use security::{Security, SecurityConfig};
use serve::certificates;
use serve::playground::{SCHEDULER_PORT, registry};

use crate::failure::Failure;
use crate::options::GlobalOptions;

/// The addresses given by the user; else those of the playground started last, if one is running;
/// else the default port on this machine.
pub(crate) fn discover(given: &[String]) -> Vec<String> {
    let given: Vec<String> = given.iter().filter(|given| !given.is_empty()).cloned().collect();
    if !given.is_empty() {
        return given;
    }
    match registry::newest_running() {
        Some(playground) => playground.endpoints,
        None => vec![format!("127.0.0.1:{SCHEDULER_PORT}")],
    }
}

/// The certificates given by the user. Without any, and without addresses: those of the admin of
/// the playground that [`discover`] finds.
pub(crate) fn security(options: &GlobalOptions) -> Result<Security, Failure> {
    let GlobalOptions { ca_path, cert_path, key_path, endpoints, .. } = options.clone();
    let [ca, cert, key] = [ca_path, cert_path, key_path].map(Option::unwrap_or_default);
    let mut config = SecurityConfig::new(ca, cert, key);
    if config == SecurityConfig::default()
        && endpoints.iter().all(String::is_empty)
        && let Some(dir) = registry::newest_running().and_then(|p| p.certificates)
    {
        config = certificates::config(&dir, "admin");
    }
    Ok(Security::load(config)?)
}

/// Writes the playground that would be found now into the options, so that later connections do
/// not go to one that is started meanwhile.
pub(crate) fn pin_playground(options: &mut GlobalOptions) {
    let found = options.endpoints.is_empty().then(registry::newest_running);
    let Some(playground) = found.flatten() else { return };
    options.endpoints = playground.endpoints;
    if let Some(dir) = playground.certificates
        && let (None, None, None) = (&options.ca_path, &options.cert_path, &options.key_path)
    {
        let files = certificates::config(&dir, "admin");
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
        if metrics.contains("\nflotilla_etcd_") {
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
        if metrics.lines().any(|line| line == "flotilla_scheduler_has_leader 0") {
            return format!(
                "the scheduler at {address} runs, but has no leader: start a majority of the \
                 schedulers; `flotilla doctor` names those that are missing"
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
