//! The gRPC services for data: `tikvpb.Tikv` for published clients, `flotilla.Kv` for ours.
//!
//! [`requests`] passes each request to its handler. `BatchCommands` carries many requests on one
//! stream ([`batch_stream`]). Unsupported methods, such as those of the coprocessor, are answered
//! here with `Unimplemented` and their name, which gRPC's own answer would not have.

mod batch_requests;
pub(super) mod batch_stream;
mod requests;
pub(super) mod response_queue;
mod time_slice;

use axum::Router;
use axum::body::Body;
use axum::routing::any;
use tonic::Status;

pub(crate) use self::requests::{METHODS, Service};

fn unsupported(name: &str) -> Status {
    Status::unimplemented(format!("{name} is not supported by this store"))
}

/// Methods that clients of TiKV may call. The supported ones are in `proto/proto/tikvpb.proto`.
const UNSUPPORTED: [&str; 20] = [
    "BatchCoprocessor",
    "CheckLockObserver",
    "Compact",
    "Coprocessor",
    "CoprocessorStream",
    "DelegateCoprocessor",
    "GetLockWaitHistory",
    "GetLockWaitInfo",
    "KvBufferBatchGet",
    "KvFlashbackToVersion",
    "KvFlush",
    "KvGC",
    "KvImport",
    "KvPrepareFlashbackToVersion",
    "MvccGetByStartTs",
    "PhysicalScanLock",
    "ReadIndex",
    "RegisterLockObserver",
    "RemoveLockObserver",
    "VersionedCoprocessor",
];

/// Adds a route for each unsupported method.
pub(crate) fn with_unsupported_methods(router: Router) -> Router {
    let refuse = async || unsupported("ImportSST").into_http::<Body>();
    let router = router.route("/import_sstpb.ImportSST/{method}", any(refuse));
    UNSUPPORTED.into_iter().fold(router, |router, method| {
        let refuse = move || async move { unsupported(method).into_http::<Body>() };
        router.route(&format!("/tikvpb.Tikv/{method}"), any(refuse))
    })
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use tonic::codegen::Service as _;

    use super::*;

    #[tokio::test]
    async fn unsupported_methods_are_named() {
        let mut router = with_unsupported_methods(Router::new());
        for method in UNSUPPORTED {
            let request = Request::post(format!("/tikvpb.Tikv/{method}")).body(Body::empty());
            let answer = router.call(request.expect("a request")).await.expect("an answer");
            let status = Status::from_header_map(answer.headers()).expect("a status");
            assert_eq!(status.code(), tonic::Code::Unimplemented);
            assert!(status.message().starts_with(method), "{}", status.message());
        }
    }
}
