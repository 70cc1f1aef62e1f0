//! The service `Watch`.

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::service::Service;
use crate::api::watch_server::Watch;
use crate::api::{WatchRequest, WatchResponse};
use crate::core::{self, Error};

/// Counts a stream while it is open.
struct OpenStream(Service);

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.watch_streams.send_modify(|count| *count -= 1);
    }
}

#[tonic::async_trait]
impl Watch for Service {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (call, requests) = self.admit("Watch", request)?;
        let requests = requests.map_err(|status| Error::Limit(status.message().to_owned()));
        let responses = self.stream(call, |service, caller, responses| async move {
            let (gateway, interval) = (&service.gateway, service.progress_interval);
            core::watch(gateway, caller.rights(), interval, requests, &responses).await
        });
        self.watch_streams.send_modify(|count| *count += 1);
        let open = OpenStream(self.clone());
        let sign = move |mut response: WatchResponse| {
            let OpenStream(service) = &open;
            service.sign(&mut response.header);
            service.counters.watch_events.add(response.events.len() as u64);
            response
        };
        Ok(Response::new(responses.map_ok(sign).boxed()))
    }
}
