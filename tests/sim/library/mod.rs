//! The client library in the simulator. Its own [`client::region::Driver`] runs every call and
//! every state machine, with its retries, time limits and inquiries about silent stores.
//!
//! A seed draws its election timeout, and the clock of the raw clients is scaled so that this
//! timeout appears as the default one. Transactional clients use virtual time as it is, because
//! locks expire by timestamps.
//!
//! Connections, the stream of timestamps and the search for the scheduler's leader are not the
//! library's. A request goes to one member, and after a failure the next request goes to another.
//!
//! # Files
//! - `transport`: turns what the driver asks for into values, and its time into virtual time
//! - `process`: runs the futures of one client between the events of the cluster

mod process;
mod transport;

pub use self::process::{ClientProcess, IoRequests, JobId};
pub use self::transport::{Driver, IoEvent, IoRequest, NO_SCHEDULER, Port, RequestId};
