//! The thread that reads old log entries, so that a cold or slow disk delays no heartbeat.

use std::sync::Arc;

use crossbeam_channel::Receiver;
use engine::Engine;

use super::router::Router;
use crate::log_read::LogRead;
use crate::msg::StoreMsg;

pub(super) struct LogReader {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) router: Router,
}

impl LogReader {
    /// The store decides whether a failed read is fatal.
    pub(super) fn run(self, queue: &Receiver<LogRead>) -> Result<(), String> {
        for read in queue {
            // Fails only if the store has stopped.
            let _ = self.router.send(StoreMsg::LogRead(read.run(self.engine.as_ref())));
        }
        Ok(())
    }
}
