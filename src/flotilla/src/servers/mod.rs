//! The server processes, store and scheduler: settings from file, environment and flags; logging.

pub(crate) mod config;
pub(crate) mod environment;
pub(crate) mod logging;
pub(crate) mod scheduler;
pub(crate) mod store;

pub(crate) use input::settings;
