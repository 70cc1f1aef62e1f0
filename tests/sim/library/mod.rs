//! The client library in the simulator. Every client is a real [`client::Client`], with its
//! retries, time limits, heartbeats and background tasks. Only its transport is the simulator's.
//!
//! A seed draws its election timeout, and the clock of the raw clients is scaled so that this
//! timeout appears as the default one. Transactional clients use virtual time as it is, because
//! locks expire by timestamps.
//!
//! Connections, the stream of timestamps and the search for the scheduler's leader belong to the
//! real transport. Here a request goes to one member, and after a failure the next request goes to
//! another.
//!
//! # Files
//! - `transport`: turns what a client asks for into values, and its time into virtual time
//! - `port`: holds those values until the cluster has answered them
//! - `process`: runs the futures of one client between the events of the cluster

mod port;
mod process;
mod transport;

pub use self::port::{IoEvent, IoRequest, Port, RequestId, Surroundings};
pub use self::process::{ClientProcess, IoRequests, JobId};
pub use self::transport::NO_SCHEDULER;
pub(crate) use self::transport::{CLUSTER_ID, new_client};
