//! The server processes, store, scheduler and gateway: their settings, and logging.

pub(crate) mod config;
pub(crate) mod environment;
pub(crate) mod gateway;
pub(crate) mod logging;
pub(crate) mod scheduler;
pub(crate) mod store;

pub(crate) use input::settings;
