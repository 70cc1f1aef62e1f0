//! The client library in the simulator. Its own [`client::driver::Driver`] runs every call and
//! every state machine, with its retries, time limits and inquiries about silent stores.
//!
//! # Files
//! - `transport`: turns what the driver asks for into values, and its time into virtual time
//! - `process`: runs the futures of one client between the events of the cluster

mod process;
mod transport;

pub use self::process::{ClientProcess, IoRequests, JobId};
pub use self::transport::{Driver, IoEvent, IoRequest, NO_SCHEDULER, Port, RequestId};
