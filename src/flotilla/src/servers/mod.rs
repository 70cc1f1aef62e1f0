//! The flags, configuration files and logs of the servers, which the crate `node` runs.

pub(crate) mod as_etcd;
pub(crate) mod config;
pub(crate) mod environment;
pub(crate) mod gateway;
mod joining;
pub(crate) mod logging;
pub(crate) mod node;
pub(crate) mod scheduler;
mod start;
pub(crate) mod store;

pub(crate) use input::settings;
