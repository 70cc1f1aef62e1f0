//! Executes *plain* calls: raw calls that name no region, as generated stubs send them.
//!
//! The client library finds the regions, retries, and applies each write at most once. Such callers
//! overlook the error fields of a response, so every failure is a gRPC status ([`status`]).

pub(crate) mod checksum;
mod reads;
mod writes;

use std::sync::Arc;

use admission::{Caller, ResultMemory, UnaryCall, is_denial};
use client::{Class, Client, RawCf};
use futures::future::BoxFuture;
use prost::Message;
use proto::kvrpcpb::{ApiVersion, Context, RawScanRequest};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Response;

use crate::cluster::Cluster;
use crate::envelope::unary_response;

/// The bytes of keys and values in one response.
const RESULT_BYTES_MAX: usize = 64 << 20;

pub(crate) type Method = for<'a> fn(
    &'a Cluster,
    &'a Caller,
    &'a UnaryCall,
) -> BoxFuture<'a, Result<Response<Body>, Status>>;

/// Runs a function that takes an [`Execution`] and a request, until it has a response or a status.
macro_rules! execute {
    ($function:path, $cluster:ident, $caller:ident, $request:expr) => {{
        let memory = ResultMemory::new($caller.reservation());
        let execution = Execution { cluster: $cluster, caller: $caller, memory };
        loop {
            match $function(&execution, $request).await {
                Ok(response) => break Ok(execution.respond(&response)),
                Err(stop) => execution.prepare_retry(stop).await?,
            }
        }
    }};
}

/// Makes a [`Method`] of such a function.
macro_rules! method {
    ($function:path) => {
        |cluster, caller, call| {
            Box::pin(async move { execute!($function, cluster, caller, call.decode()?) })
        }
    };
}

/// Executes a scan in the range that its region had at the epoch of the request.
pub(crate) async fn scan_known_region(
    cluster: &Cluster,
    caller: &Caller,
    request: &RawScanRequest,
) -> Result<Response<Body>, Status> {
    execute!(reads::scan_known_region, cluster, caller, request.clone())
}

/// Returns `None` if the method is not one for raw data.
pub(crate) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "RawGet" => method!(reads::get),
        "RawBatchGet" => method!(reads::batch_get),
        "RawGetKeyTTL" => method!(reads::get_ttl),
        "RawScan" => method!(reads::scan),
        "RawBatchScan" => method!(reads::batch_scan),
        "RawChecksum" => method!(checksum::of_ranges),
        "RawPut" => method!(writes::put),
        "RawBatchPut" => method!(writes::batch_put),
        "RawDelete" => method!(writes::delete),
        "RawBatchDelete" => method!(writes::batch_delete),
        "RawDeleteRange" => method!(writes::delete_range),
        "RawCompareAndSwap" => method!(writes::compare_and_swap),
        _ => return None,
    })
}

/// Why a function has no response.
enum Stop {
    Refused(Status),
    Failed(client::Error),
    /// A read has dropped its result. It begins again when there is memory for this many bytes.
    NeedsMemory(usize),
}

impl Stop {
    fn invalid(reason: impl Into<String>) -> Stop {
        Stop::Refused(Status::invalid_argument(reason))
    }
}

impl From<client::Error> for Stop {
    fn from(error: client::Error) -> Stop {
        Stop::Failed(error)
    }
}

/// One plain call.
struct Execution<'a> {
    cluster: &'a Cluster,
    caller: &'a Caller,
    memory: ResultMemory,
}

impl Execution<'_> {
    async fn client(&self, context: Option<Context>, cf: &str) -> Result<Client, Stop> {
        let Context { api_version, cluster_id, .. } = context.unwrap_or_default();
        if !matches!(ApiVersion::try_from(api_version), Ok(ApiVersion::V1 | ApiVersion::V1ttl)) {
            return Err(Stop::invalid("a request without a region must use API version 1"));
        }
        let cf = match cf {
            "" | "default" => RawCf::Default,
            "lock" => RawCf::Lock,
            "write" => RawCf::Write,
            _ => return Err(Stop::invalid("cf must be empty, or default, lock or write")),
        };
        let client = self.cluster.client_for(self.caller, cf).await?;
        if ![0, client.cluster_id()].contains(&cluster_id) {
            return Err(Stop::invalid(format!("this is not cluster {cluster_id}")));
        }
        Ok(client)
    }

    /// Counts a result that has grown to `bytes` in the caller's memory.
    fn cover(&self, bytes: usize) -> Result<(), Stop> {
        if bytes > RESULT_BYTES_MAX {
            return Err(Stop::Refused(Status::out_of_range(format!(
                "the result exceeds {} MiB: ask for fewer keys, or set a lower limit",
                RESULT_BYTES_MAX >> 20
            ))));
        }
        if !self.memory.try_cover(bytes) {
            return Err(Stop::NeedsMemory(RESULT_BYTES_MAX.min(2 * bytes)));
        }
        Ok(())
    }

    async fn prepare_retry(&self, stop: Stop) -> Result<(), Status> {
        match stop {
            Stop::Refused(status) => Err(status),
            Stop::Failed(error) => {
                drop(self.memory.take());
                if error.class() == Class::Unreachable {
                    Box::pin(self.cluster.drop_outdated_clients()).await;
                }
                Err(status(&error))
            }
            Stop::NeedsMemory(bytes) => {
                self.memory.restart_with(self.caller.reserve_result(bytes)).await;
                Ok(())
            }
        }
    }

    fn respond(self, message: &impl Message) -> Response<Body> {
        let mut response = unary_response(message);
        if let Some(memory) = self.memory.take() {
            // Admission keeps this extension until the response is sent.
            response.extensions_mut().insert(Arc::new(memory));
        }
        response
    }
}

/// Only `UNKNOWN` means that a write may have been applied.
pub fn status(error: &client::Error) -> Status {
    let text = error.to_string();
    match (error, error.class()) {
        (client::Error::Refused(reason), _) if is_denial(reason) => Status::permission_denied(text),
        (client::Error::Malformed(_), _) | (_, Class::Undetermined) => Status::unknown(text),
        (_, Class::Refused) => Status::invalid_argument(text),
        (_, Class::Unreachable | Class::Unavailable) => Status::unavailable(text),
        (_, Class::Conflict) => Status::aborted(text),
    }
}
