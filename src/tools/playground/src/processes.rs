//! The child processes of a playground, which are servers started from one binary.
//!
//! Each child has its own process group, so that Ctrl-C in the terminal reaches only the
//! playground, which then stops the children in order. The playground holds the write end of their
//! stdin: if it is killed, they see the end of stdin and stop.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use node::{Error, Notify};
use tokio::process::{Child, Command};

use super::registry::ProcessInfo;

/// Interval between checks of the child processes.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Lines of the log that are shown when a process has ended.
const LOG_LINES_SHOWN: usize = 5;

/// How long a process may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A server of the playground.
#[derive(Debug)]
pub(crate) struct ChildProcess {
    pub(crate) info: ProcessInfo,
    child: Child,
    binary: PathBuf,
    args: Vec<String>,
    ended: bool,
    notify: Notify,
}

impl ChildProcess {
    /// Starts `binary` with `args`. It logs to `<name>.log` in `data_dir`.
    pub(crate) fn start(
        binary: &Path,
        name: String,
        address: String,
        data_dir: &Path,
        args: Vec<String>,
        notify: Notify,
    ) -> Result<ChildProcess, Error> {
        let log = data_dir.join(format!("{name}.log"));
        let binary = binary.to_owned();
        let (child, pid) = spawn(&binary, &name, &log, &args)?;
        let info = ProcessInfo { name, pid, address, log };
        Ok(ChildProcess { info, child, binary, args, ended: false, notify })
    }

    /// Starts a process that has ended again, with the same settings and data.
    pub(crate) fn restart(&mut self) -> Result<(), Error> {
        if self.check() {
            return Err(Error::Failed(format!("{} is already running", self.info.name)));
        }
        let (child, pid) = spawn(&self.binary, &self.info.name, &self.info.log, &self.args)?;
        self.child = child;
        self.info.pid = pid;
        self.ended = false;
        Ok(())
    }

    /// Whether the process is running. When it has ended, this is reported once, with the end of
    /// its log.
    pub(crate) fn check(&mut self) -> bool {
        if self.ended {
            return false;
        }
        let notify = self.notify;
        match self.child.try_wait() {
            Ok(None) => return true,
            Ok(Some(status)) => notify(&format!("{} has ended: {status}", self.info.name)),
            Err(error) => notify(&format!("the state of {} is unknown: {error}", self.info.name)),
        }
        self.ended = true;
        let log = std::fs::read(&self.info.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        for line in log.lines().skip(log.lines().count().saturating_sub(LOG_LINES_SHOWN)) {
            notify(&format!("    {line}"));
        }
        false
    }

    fn terminate(&self) {
        if !self.ended {
            self.info.signal(Signal::SIGTERM);
        }
    }

    /// Waits until the process has ended, and kills it after a timeout.
    async fn wait_or_kill(&mut self) {
        if self.ended {
            return;
        }
        if tokio::time::timeout(STOP_TIMEOUT, self.child.wait()).await.is_err() {
            let name = &self.info.name;
            (self.notify)(&format!("{name} has not stopped after {STOP_TIMEOUT:?}: killing it"));
            let _ = self.child.kill().await;
        }
        self.ended = true;
    }
}

fn spawn(binary: &Path, name: &str, log: &Path, args: &[String]) -> Result<(Child, u32), Error> {
    let file = File::options().create(true).append(true).open(log);
    let file = file.map_err(Error::file(log))?;
    let mut command = Command::new(binary);
    // Variables such as FLOTILLA_ADDR would apply to every child.
    let inherited =
        std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("FLOTILLA_"));
    command
        .args(args)
        .env_clear()
        .envs(inherited)
        .stdin(Stdio::piped())
        .stdout(Stdio::from(file.try_clone().map_err(Error::file(log))?))
        .stderr(Stdio::from(file))
        .process_group(0)
        .kill_on_drop(true);
    let child = command.spawn().map_err(Error::io(name.to_owned()))?;
    let pid = child.id().ok_or_else(|| Error::Failed(format!("{name} did not start")))?;
    Ok((child, pid))
}

/// Stops the gateways first. Then the stores, in parallel, so that they can transfer leaderships
/// and report to the schedulers; then the schedulers. Nodes stop in parallel.
pub(crate) async fn stop_all(processes: &mut [ChildProcess]) {
    for kind in ["etcd", "store", "scheduler", "node"] {
        let group: Vec<&mut ChildProcess> =
            processes.iter_mut().filter(|process| process.info.name.starts_with(kind)).collect();
        group.iter().for_each(|process| process.terminate());
        for process in group {
            process.wait_or_kill().await;
        }
    }
}

/// Ends the processes at once, for a cluster whose data are deleted next.
pub(crate) async fn kill_all(processes: &mut [ChildProcess]) {
    for process in processes {
        // An error means that it has already ended.
        let _ = process.child.kill().await;
    }
}
