//! The gRPC services for data: `tikvpb.Tikv` for published clients, `flotilla.Kv` for ours.
//!
//! [`requests`] passes each request to its handler. `BatchCommands` carries many requests on one
//! stream ([`batch_stream`]).

mod batch_requests;
pub(super) mod batch_stream;
mod requests;

pub(crate) use self::requests::{METHODS, Service};
use super::KvHandlers;

impl Service {
    pub(crate) fn new(handlers: KvHandlers) -> Service {
        Service { handlers, open_stream: batch_stream::open }
    }
}
