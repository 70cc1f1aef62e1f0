//! gRPC's reflection, by which programs such as `grpcurl` learn the services of a server.

use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_reflection::server::Builder;

const VALID: &str = "the build has written the descriptors";

/// Adds both versions of the service, with the descriptors of stores and schedulers.
pub fn with_reflection(routes: Routes) -> Routes {
    routes
        .add_service(OnDemand::new(|| descriptors().build_v1().expect(VALID)))
        .add_service(OnDemand::new(|| descriptors().build_v1alpha().expect(VALID)))
}

fn descriptors() -> Builder<'static> {
    Builder::configure()
        .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// A service that is built at its first call. Most servers never get one, and the index of the
/// descriptors takes more than a megabyte.
#[derive(Clone)]
struct OnDemand<S>(Arc<LazyLock<S>>);

impl<S> OnDemand<S> {
    fn new(build: fn() -> S) -> OnDemand<S> {
        OnDemand(Arc::new(LazyLock::new(build)))
    }
}

impl<S: NamedService> NamedService for OnDemand<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<R> + Clone, R> Service<R> for OnDemand<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    /// The services that tonic generates are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> S::Future {
        S::clone(&self.0).call(request)
    }
}
