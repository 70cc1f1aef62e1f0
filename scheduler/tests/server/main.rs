//! A scheduler of three members, each on its own runtime, with engines in memory and real sockets.
//! Members are killed, restarted and isolated; what clients were promised must still hold.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "real members, a real clock, deadlines")]

mod clients;
mod failover;
mod followers;
mod group;
mod majority;
mod many_regions;
mod members;
mod pages;
#[path = "../../../tests/support/ports.rs"]
mod ports;
mod service;
mod silence;
