//! `playground kill|stop|pause|resume|start NAME`: injects failures into the processes of a running
//! playground: the one at `--endpoints`, else the one that was started last.
//!
//! Signals are sent directly to the process. Only the playground itself can start a process again,
//! so it listens on a Unix socket: the request is one line with a process name, the response one
//! line, `ok` or an error.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

use super::inventory;
use crate::context::Context;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::output::note;
use crate::playground_registry as registry;
use crate::playground_registry::{ProcessInfo, Registration, RunningPlayground};

const REQUEST_BYTES_MAX: u64 = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List the playgrounds of this user, running or stopped, with their addresses and disk space
    Ls,
    /// Delete the data and logs of stopped playgrounds; other files in their directories are kept
    Clean(inventory::Clean),
    /// Kill a process as in a crash (SIGKILL)
    Kill(Process),
    /// Stop a process gracefully (SIGTERM)
    Stop(Process),
    /// Freeze a process (SIGSTOP)
    Pause(Process),
    /// Continue a paused process (SIGCONT)
    Resume(Process),
    /// Start a killed or stopped process again, with its data
    Start(Process),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Process {
    /// Process name, such as store-2 or scheduler-1
    name: String,
}

/// Runs the verb. After `kill` and `stop`, the process has ended.
pub(crate) async fn run(verb: Verb, options: &GlobalOptions) -> Result<(), Failure> {
    let running = || choose(registry::running(), &options.endpoints);
    let (name, signal) = match verb {
        Verb::Ls => return inventory::list(&Context::new(options.clone())),
        Verb::Clean(args) => return inventory::clean(&Context::new(options.clone()), &args),
        Verb::Start(Process { name }) => return start(&running()?, &name).await,
        Verb::Kill(process) => (process.name, Signal::SIGKILL),
        Verb::Stop(process) => (process.name, Signal::SIGTERM),
        Verb::Pause(process) => (process.name, Signal::SIGSTOP),
        Verb::Resume(process) => (process.name, Signal::SIGCONT),
    };
    let running = running()?;
    let process = find(&running, &name)?;
    if !process.signal(signal) {
        return Err(Failure::refused(format!("{name} is not running")));
    }
    match signal {
        Signal::SIGKILL | Signal::SIGTERM => wait_for_end(process, options.timeout).await,
        _ => Ok(()),
    }
}

/// The playground at one of these addresses. Without an address, the last one.
fn choose(
    mut running: Vec<RunningPlayground>,
    endpoints: &[String],
) -> Result<RunningPlayground, Failure> {
    let ports: Vec<&str> = endpoints.iter().filter_map(|address| local_port(address)).collect();
    let is_named = |playground: &RunningPlayground| {
        playground
            .endpoints
            .iter()
            .any(|own| local_port(own).is_some_and(|own| ports.contains(&own)))
    };
    let chosen = match endpoints.iter().all(String::is_empty) {
        true => running.iter().rposition(|playground| !playground.with_parent),
        false => running.iter().rposition(is_named),
    };
    if let Some(chosen) = chosen {
        return Ok(running.swap_remove(chosen));
    }
    Err(Failure::NotFound(match running.iter().rfind(|playground| !playground.with_parent) {
        None => {
            "no playground is running on this machine (`flotilla playground` starts one)".into()
        }
        Some(last) => format!(
            "no playground is running at {} (--endpoints or FLOTILLA_ENDPOINTS), but one at {}",
            endpoints.join(","),
            last.endpoints.join(",")
        ),
    }))
}

/// The port of an address of this machine, where all playgrounds run.
fn local_port(address: &str) -> Option<&str> {
    let bare = address.split_once("://").map_or(address, |(_, bare)| bare);
    let (host, port) = bare.trim_end_matches('/').rsplit_once(':')?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_local =
        host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
    is_local.then_some(port)
}

/// Waits until the playground has noticed the end of the process, so that `start` can follow.
async fn wait_for_end(process: &ProcessInfo, timeout: Duration) -> Result<(), Failure> {
    // A paused process does not stop before it continues.
    process.signal(Signal::SIGCONT);
    let ended = async {
        while process.exists() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(timeout, ended).await.map_err(|_| {
        let last = format!("{} is still stopping", process.name);
        Failure::Client(client::Error::Timeout { budget: timeout, last })
    })
}

fn find<'a>(running: &'a RunningPlayground, name: &str) -> Result<&'a ProcessInfo, Failure> {
    running.processes.iter().find(|process| process.name == name).ok_or_else(|| {
        let known: Vec<&str> = running.processes.iter().map(|p| p.name.as_str()).collect();
        Failure::NotFound(format!(
            "the playground has no process '{name}'; its processes are {}",
            known.join(", ")
        ))
    })
}

async fn start(running: &RunningPlayground, name: &str) -> Result<(), Failure> {
    find(running, name)?;
    let path = registry::socket_path(running.pid)
        .ok_or_else(|| Failure::NotFound("there is no home directory".to_owned()))?;
    let response = async {
        let mut stream = UnixStream::connect(&path).await?;
        stream.write_all(format!("{name}\n").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    };
    let response = response.await.map_err(Failure::file(&path))?;
    match response.trim() {
        "ok" => Ok(()),
        reason => Err(Failure::refused(reason.to_owned())),
    }
}

/// A request to start a process again.
pub(super) struct StartRequest {
    pub(super) process_name: String,
    /// The channel for `ok` or an error message.
    pub(super) response: oneshot::Sender<String>,
}

/// Listens on the control socket; requests arrive on the returned channel. If the socket cannot be
/// created, none arrive.
pub(super) fn listen() -> (Option<Registration>, mpsc::Receiver<StartRequest>) {
    let (sender, requests) = mpsc::channel(16);
    let pid = i32::try_from(std::process::id()).unwrap_or_default();
    let Some(path) = registry::socket_path(pid) else { return (None, requests) };
    let _ = path.parent().map(std::fs::create_dir_all);
    let _ = std::fs::remove_file(&path);
    match UnixListener::bind(&path) {
        Ok(listener) => {
            tokio::spawn(serve(listener, sender));
            (Some(Registration(path)), requests)
        }
        Err(error) => {
            let shown = Path::display(&path);
            note(&format!("`playground start` will not work: {shown}: {error}"));
            (None, requests)
        }
    }
}

async fn serve(listener: UnixListener, requests: mpsc::Sender<StartRequest>) {
    while let Ok((stream, _)) = listener.accept().await {
        let requests = requests.clone();
        tokio::spawn(async move {
            let (read, mut write) = stream.into_split();
            let mut line = String::new();
            let mut reader = BufReader::new(read.take(REQUEST_BYTES_MAX));
            if reader.read_line(&mut line).await.is_err() {
                return;
            }
            let (sender, response) = oneshot::channel();
            let request = StartRequest { process_name: line.trim().to_owned(), response: sender };
            // If the request cannot be sent, it is dropped, and so is the sender of its response.
            drop(requests.send(request).await);
            let response = response.await.unwrap_or_else(|_| "the playground is stopping".into());
            // An error means that the client has disconnected.
            let _ = write.write_all(format!("{response}\n").as_bytes()).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_playground_at_the_given_address_is_chosen() {
        let playground = |pid, endpoints: &[&str]| RunningPlayground {
            certificates: None,
            pid,
            endpoints: endpoints.iter().map(|address| (*address).to_owned()).collect(),
            data_dir: Default::default(),
            processes: Vec::new(),
            with_parent: pid == 4,
        };
        let running = [
            playground(1, &["127.0.0.1:2379"]),
            playground(2, &["127.0.0.1:3000", "127.0.0.1:3001"]),
            playground(3, &["127.0.0.1:4000"]),
            playground(4, &["127.0.0.1:4001"]),
        ];
        let chosen = |endpoints: &[&str]| {
            let endpoints: Vec<String> = endpoints.iter().map(|e| (*e).to_owned()).collect();
            choose(running.to_vec(), &endpoints).map(|chosen| chosen.pid)
        };
        for (endpoints, expected) in [
            (&[][..], 3),
            (&[""], 3),
            (&["127.0.0.1:4001"], 4),
            (&["127.0.0.1:2379"], 1),
            (&["http://localhost:2379/"], 1),
            (&["127.0.0.1:3001", "127.0.0.1:3000"], 2),
        ] {
            assert_eq!(chosen(endpoints).ok(), Some(expected), "{endpoints:?}");
        }
        assert!(chosen(&["10.0.0.1:2379"]).is_err());
        let error = chosen(&["127.0.0.1:5000"]).unwrap_err();
        assert_eq!(error.code(), 3);
        assert!(error.to_string().contains("127.0.0.1:5000"), "{error}");
        assert_eq!(choose(Vec::new(), &[]).unwrap_err().code(), 3);
    }
}
