//! Integration tests of the client library: whole clients against simulated clusters, and a compile
//! test of the public names.

mod cancelled_futures;
mod grpc_cluster;
mod lock_lifetimes;
mod moving_regions;
mod older_stores;
mod operation_orders;
mod published_names;
mod raw_cluster;
mod transactions;
mod txn_cluster;
