//! Injects failures into the processes of a playground that runs in another process.
//!
//! Signals are sent directly to the process. Only the playground itself can start a process again,
//! so it listens on a Unix socket: the request is one line with a process name, the response one
//! line, `ok` or an error.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use node::{Error, Notify};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

use super::registry::{self, ProcessInfo, Registration, RunningPlayground};

const REQUEST_BYTES_MAX: u64 = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What to do to a process of a playground.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ends it as in a crash.
    Kill,
    /// Ends it gracefully.
    Stop,
    /// Freezes it.
    Pause,
    /// Continues it after a pause.
    Resume,
    /// Starts it again after it has ended, with its data.
    Start,
}

/// Applies an action to the process `name` of the playground at `endpoints`, or without any, of the
/// one that was started last. Waits up to `timeout` for the end of a killed or stopped process.
pub async fn apply(
    action: Action,
    name: &str,
    endpoints: &[String],
    timeout: Duration,
) -> Result<(), Error> {
    let running = choose(registry::running(), endpoints)?;
    let process = find(&running, name)?;
    let signal = match action {
        Action::Start => return start(&running, name).await,
        Action::Kill => Signal::SIGKILL,
        Action::Stop => Signal::SIGTERM,
        Action::Pause => Signal::SIGSTOP,
        Action::Resume => Signal::SIGCONT,
    };
    if !process.signal(signal) {
        return Err(Error::refused(format!("{name} is not running")));
    }
    if matches!(action, Action::Kill | Action::Stop) {
        wait_for_end(process, timeout).await?;
    }
    Ok(())
}

/// The playground at one of these addresses. Without an address, the last one.
fn choose(
    mut running: Vec<RunningPlayground>,
    endpoints: &[String],
) -> Result<RunningPlayground, Error> {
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
    Err(Error::NotFound(match running.iter().rfind(|playground| !playground.with_parent) {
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
async fn wait_for_end(process: &ProcessInfo, timeout: Duration) -> Result<(), Error> {
    // A paused process does not stop before it continues.
    process.signal(Signal::SIGCONT);
    let ended = async {
        while process.exists() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(timeout, ended).await.map_err(|_| {
        let last = format!("{} is still stopping", process.name);
        Error::Request(client::Error::Timeout { budget: timeout, last }.into())
    })
}

fn find<'a>(running: &'a RunningPlayground, name: &str) -> Result<&'a ProcessInfo, Error> {
    running.processes.iter().find(|process| process.name == name).ok_or_else(|| {
        let known: Vec<&str> = running.processes.iter().map(|p| p.name.as_str()).collect();
        Error::NotFound(format!(
            "the playground has no process '{name}'; its processes are {}",
            known.join(", ")
        ))
    })
}

async fn start(running: &RunningPlayground, name: &str) -> Result<(), Error> {
    let path = registry::socket_path(running.pid)
        .ok_or_else(|| Error::NotFound("there is no home directory".to_owned()))?;
    let response = async {
        let mut stream = UnixStream::connect(&path).await?;
        stream.write_all(format!("{name}\n").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    };
    let response = response.await.map_err(Error::file(&path))?;
    match response.trim() {
        "ok" => Ok(()),
        reason => Err(Error::refused(reason.to_owned())),
    }
}

/// A request to start a process again.
pub(crate) struct StartRequest {
    pub(crate) process_name: String,
    /// The channel for `ok` or an error message.
    pub(crate) response: oneshot::Sender<String>,
}

/// Listens on the control socket; requests arrive on the returned channel. If the socket cannot be
/// created, none arrive.
pub(crate) fn listen(notify: Notify) -> (Option<Registration>, mpsc::Receiver<StartRequest>) {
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
            notify(&format!("`playground start` will not work: {shown}: {error}"));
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
        assert!(matches!(chosen(&["10.0.0.1:2379"]), Err(Error::NotFound(_))));
        let error = chosen(&["127.0.0.1:5000"]).unwrap_err();
        assert!(matches!(error, Error::NotFound(_)));
        assert!(error.to_string().contains("127.0.0.1:5000"), "{error}");
        assert!(matches!(choose(Vec::new(), &[]), Err(Error::NotFound(_))));
    }
}
