//! Watches the processes of a ready playground, and keeps its entry in the registry up to date.

use std::convert::Infallible;

use node::{Error, Notify};
use tokio::sync::mpsc;

use super::control::{self, StartRequest};
use super::processes::{CHECK_INTERVAL, ChildProcess};
use super::registry::{self, Registration, RunningPlayground};

/// A playground that other commands can find. Dropping this removes it from the registry.
pub struct Supervisor<'a> {
    running: RunningPlayground,
    processes: &'a mut [ChildProcess],
    start_requests: mpsc::Receiver<StartRequest>,
    notify: Notify,
    _socket: Option<Registration>,
    _file: Option<Registration>,
}

impl Supervisor<'_> {
    pub(crate) fn register(
        running: RunningPlayground,
        processes: &mut [ChildProcess],
        notify: Notify,
    ) -> Supervisor<'_> {
        let file = registry::write(&running).unwrap_or_else(|error| {
            let endpoints = running.endpoints.join(",");
            notify(&format!("{error}\nOther commands need FLOTILLA_ENDPOINTS={endpoints}"));
            None
        });
        let _file = file.map(Registration);
        let (_socket, start_requests) = control::listen(notify);
        Supervisor { running, processes, start_requests, notify, _socket, _file }
    }

    /// The addresses and processes of the playground.
    pub fn running(&self) -> &RunningPlayground {
        &self.running
    }

    /// Reports processes that end, and restarts them on request. It goes on even if none is
    /// running, because all nodes of a cluster may be killed and started again.
    pub async fn run(&mut self) -> Infallible {
        loop {
            for process in self.processes.iter_mut() {
                process.check();
            }
            match tokio::time::timeout(CHECK_INTERVAL, self.start_requests.recv()).await {
                Ok(Some(request)) => {
                    let response = match self.restart(&request.process_name) {
                        Ok(()) => "ok".to_owned(),
                        Err(error) => error.to_string(),
                    };
                    // An error means that the client has disconnected.
                    let _ = request.response.send(response);
                }
                // The control socket could not be created.
                Ok(None) => tokio::time::sleep(CHECK_INTERVAL).await,
                Err(_) => {}
            }
        }
    }

    fn restart(&mut self, name: &str) -> Result<(), Error> {
        let process = self.processes.iter_mut().find(|process| process.info.name == name);
        let process = process.ok_or_else(|| Error::NotFound(name.to_owned()))?;
        process.restart()?;
        (self.notify)(&format!("{name} was started again, pid {}", process.info.pid));
        self.running.processes =
            self.processes.iter().map(|process| process.info.clone()).collect();
        if let Err(error) = registry::write(&self.running) {
            (self.notify)(&error.to_string());
        }
        Ok(())
    }
}
