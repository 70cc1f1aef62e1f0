//! The playgrounds that run on this machine, so that other commands can find them.
//!
//! Each running playground has one JSON file in the user's state directory and removes it when it
//! stops. If it was killed, the next command that reads the directory removes the file.
//!
//! A symbolic link beside these files leads to each data directory for as long as that exists.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node::Error;
use serde::{Deserialize, Serialize};

use crate::dirs;

/// A running playground.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningPlayground {
    /// Process id of the playground itself.
    pub pid: i32,
    /// The addresses of its nodes or schedulers, host:port.
    pub endpoints: Vec<String>,
    /// The directory of its data and logs.
    pub data_dir: PathBuf,
    /// The directory of its certificates, if it uses TLS.
    pub certificates: Option<PathBuf>,
    /// Its child processes: nodes, or schedulers, stores and gateways.
    pub processes: Vec<ProcessInfo>,
    /// It belongs to the program that has started it: commands use it only if given its address.
    #[serde(default)]
    pub with_parent: bool,
}

/// One child process of a playground.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessInfo {
    /// A name such as `node-1` or `store-2`.
    pub name: String,
    /// The process id of its last start.
    pub pid: u32,
    /// The address that it listens on, host:port.
    pub address: String,
    /// Path of its log file.
    pub log: PathBuf,
}

impl ProcessInfo {
    /// Sends a signal, and returns whether the process has received it.
    pub(crate) fn signal(&self, signal: impl Into<Option<Signal>>) -> bool {
        // The ids up to 0 stand for groups of processes.
        i32::try_from(self.pid).is_ok_and(|pid| pid > 0 && kill(Pid::from_raw(pid), signal).is_ok())
    }

    pub(crate) fn exists(&self) -> bool {
        self.signal(None)
    }
}

/// A file in the state directory that is removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct Registration(pub(crate) PathBuf);

impl Drop for Registration {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Writes the file of this playground, at its start and after a process was restarted. Returns the
/// path, or `None` without a home directory.
pub(crate) fn write(running: &RunningPlayground) -> Result<Option<PathBuf>, Error> {
    let Some(dir) = dir() else { return Ok(None) };
    std::fs::create_dir_all(&dir).map_err(Error::file(&dir))?;
    let path = dir.join(format!("{}.json", running.pid));
    // The file is renamed into place, so that readers never see a part of it.
    let draft = dir.join(format!("{}.new", running.pid));
    let text = serde_json::to_string_pretty(running).map_err(|e| Error::Failed(e.to_string()))?;
    std::fs::write(&draft, text).map_err(Error::file(&dir))?;
    // The time of the file is that of the playground's start.
    if let Ok(started) = path.metadata().and_then(|metadata| metadata.modified()) {
        let dated = std::fs::File::open(&draft).and_then(|file| file.set_modified(started));
        dated.map_err(Error::file(&dir))?;
    }
    std::fs::rename(&draft, &path).map_err(Error::file(&dir))?;
    Ok(Some(path))
}

/// The socket on which a playground listens for `playground start`. `None` without a home
/// directory.
pub(crate) fn socket_path(pid: i32) -> Option<PathBuf> {
    Some(dir()?.join(format!("{pid}.sock")))
}

/// The playground that was started last and is still running.
pub fn newest_running() -> Option<RunningPlayground> {
    discoverable().pop()
}

/// The running playgrounds that commands find without an address, the newest last.
pub fn discoverable() -> Vec<RunningPlayground> {
    running().into_iter().filter(|playground| !playground.with_parent).collect()
}

/// The running playgrounds, the newest last.
pub fn running() -> Vec<RunningPlayground> {
    let mut found = Vec::new();
    let entries = dir().and_then(|dir| std::fs::read_dir(dir).ok());
    for entry in entries.into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let Ok(text) = std::fs::read_to_string(&path) else { continue };
        let Ok(running) = serde_json::from_str::<RunningPlayground>(&text) else { continue };
        let Ok(started) = entry.metadata().and_then(|metadata| metadata.modified()) else {
            continue;
        };
        // Without a signal, `kill` only checks that the process exists.
        if kill(Pid::from_raw(running.pid), None).is_ok() {
            // Another process may have got the id, as after a reboot. Then nobody listens.
            let control = UnixStream::connect(path.with_extension("sock"));
            if !control.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
                found.push((started, running));
            }
        } else {
            let _ = std::fs::remove_file(&path);
            let _ = std::fs::remove_file(path.with_extension("sock"));
        }
    }
    found.sort_by_key(|(started, _)| *started);
    found.into_iter().map(|(_, running)| running).collect()
}

/// The commands that bring back the processes of all running playgrounds.
pub fn restarts() -> doctor::Restarts {
    let processes = running().into_iter().flat_map(|found| found.processes);
    let restart = |process: ProcessInfo| {
        let verb = if process.exists() { "resume" } else { "start" };
        (process.address, format!("playground {verb} {}", process.name))
    };
    processes.map(restart).collect()
}

/// Adds a directory to [`data_dirs`]. If that fails, `playground ls` does not list it.
pub(crate) fn add_data_dir(path: &Path) {
    let (Some(dir), Ok(path)) = (dir(), path.canonicalize()) else { return };
    if data_dirs().contains(&path) || std::fs::create_dir_all(&dir).is_err() {
        return;
    }
    for number in 1_u64.. {
        let created = std::os::unix::fs::symlink(&path, dir.join(format!("data-{number}")));
        if !created.is_err_and(|error| error.kind() == ErrorKind::AlreadyExists) {
            return;
        }
    }
}

/// Removes a directory from [`data_dirs`].
pub(crate) fn remove_data_dir(path: &Path) {
    if let Ok(path) = path.canonicalize() {
        retain_data_dirs(|known| known != path);
    }
}

/// The data directories of running and stopped playgrounds.
pub(crate) fn data_dirs() -> Vec<PathBuf> {
    retain_data_dirs(Path::exists)
}

/// Removes the links to the other directories, and returns the remaining directories.
fn retain_data_dirs(is_kept: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut kept = Vec::new();
    let entries = dir().and_then(|dir| std::fs::read_dir(dir).ok());
    for link in entries.into_iter().flatten().flatten().map(|entry| entry.path()) {
        match std::fs::read_link(&link) {
            Ok(path) if is_kept(&path) => kept.push(path),
            Ok(_) => drop(std::fs::remove_file(link)),
            Err(_) => {}
        }
    }
    kept
}

fn dir() -> Option<PathBuf> {
    Some(dirs::state_dir()?.join("playgrounds"))
}
