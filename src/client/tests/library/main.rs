//! Integration tests of the client library: whole clients against a simulated cluster.

mod breaks;
mod cancelled_futures;
mod changed_ranges;
mod cluster;
mod database;
mod grpc_cluster;
mod history;
mod lock_lifetimes;
mod moving_regions;
mod one_commit;
mod operation_orders;
mod reserved_timestamps;
mod round_trips;
#[path = "../../src/test_network.rs"]
mod test_network;
#[path = "../../src/test_server.rs"]
mod test_server;
mod transactions;
mod watches;

use client as library;
