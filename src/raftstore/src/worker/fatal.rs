//! Stops the store at the first failure: reports it to the log, to the store loop and to the code
//! that started the worker.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::Mutex;

use super::router::Router;
use crate::msg::StoreMsg;

/// The function that is called with the reason of the first failure.
type OnFatal = Box<dyn FnOnce(&str) + Send>;

/// Reports the first failure. Later ones are only logged.
#[derive(Clone)]
pub(super) struct Fatal {
    router: Router,
    on_fatal: Arc<Mutex<Option<OnFatal>>>,
    log: slog::Logger,
}

impl Fatal {
    pub(super) fn new(router: Router, on_fatal: OnFatal, log: slog::Logger) -> Fatal {
        Fatal { router, on_fatal: Arc::new(Mutex::new(Some(on_fatal))), log }
    }

    pub(super) fn log(&self) -> &slog::Logger {
        &self.log
    }

    /// The store continues, but an operator must learn of a fault.
    pub(super) fn alarm(&self, text: &str) {
        slog::error!(self.log, "{text}");
    }

    /// The store cannot continue.
    pub(super) fn report(&self, thread: &'static str, reason: &str) {
        // If the store loop has ended too, its queue is closed, and dropping the replies in it
        // answers the clients.
        let _ = self.router.send(StoreMsg::WriteFailed { reason: reason.to_owned() });
        let first = self.on_fatal.lock().take();
        if let Some(on_fatal) = first {
            slog::crit!(self.log, "the store has stopped"; "thread" => thread, "reason" => reason);
            on_fatal(reason);
        } else {
            slog::warn!(self.log, "another failure"; "thread" => thread, "reason" => reason);
        }
    }

    /// Runs work of a thread. An error or a panic is reported, and gives `None`.
    pub(super) fn watch<T>(
        &self,
        thread: &'static str,
        run: impl FnOnce() -> Result<T, String>,
    ) -> Option<T> {
        // After a panic nothing that the thread owned is used again. It shares only the engine,
        // which refuses further use after a failure.
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(Ok(value)) => return Some(value),
            Ok(Err(reason)) => self.report(thread, &reason),
            Err(panic) => self.report(thread, &format!("panic: {}", text(panic.as_ref()))),
        }
        None
    }
}

fn text(panic: &(dyn Any + Send)) -> &str {
    if let Some(text) = panic.downcast_ref::<&str>() {
        text
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text
    } else {
        "of unknown kind"
    }
}
