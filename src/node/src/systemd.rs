//! Sends notifications to systemd, for which the units of etcd wait. `sd_notify(3)` has the
//! protocol.

use std::ffi::OsStr;
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// Each extension asks systemd to wait this much longer for the start.
const EXTENSION: Duration = Duration::from_secs(90);
const EXTENSION_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn notify_ready() -> io::Result<()> {
    notify("STATUS=\nREADY=1\n")
}

/// Shows what the start waits for. [`notify_ready`] reports it if systemd cannot be reached.
pub(crate) fn notify_waiting(reason: &str, extends_timeout: bool) {
    let mut message = format!("STATUS={}\n", reason.replace('\n', " "));
    if extends_timeout {
        message += &format!("EXTEND_TIMEOUT_USEC={}\n", EXTENSION.as_micros());
    }
    let _ = notify(&message);
}

/// Keeps the start from timing out until it is dropped, also while the work blocks its thread.
pub(crate) struct LongStep {
    _until_dropped: mpsc::Sender<()>,
}

impl LongStep {
    #[expect(clippy::disallowed_methods, reason = "the thread of the work cannot send meanwhile")]
    pub(crate) fn begin(what: &'static str) -> LongStep {
        let (sender, dropped) = mpsc::channel();
        notify_waiting(what, true);
        std::thread::spawn(move || {
            while dropped.recv_timeout(EXTENSION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                notify_waiting(what, true);
            }
        });
        LongStep { _until_dropped: sender }
    }
}

fn notify(message: &str) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|it| !it.is_empty()) else {
        return Ok(());
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address_of(&socket)?).map(drop)
}

fn address_of(socket: &OsStr) -> io::Result<SocketAddr> {
    match socket.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(socket),
    }
}
