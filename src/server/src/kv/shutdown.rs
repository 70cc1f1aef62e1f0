//! Ends the `BatchCommands` streams of a store that stops, without leaving a request in doubt.
//!
//! If a connection is just closed, its client cannot tell whether the store has executed the writes
//! that were under way. So each stream stops reading, answers the requests that it has read, and
//! ends with [`closed_status`]. The client may then send the other requests to another store.
//!
//! Tests: `tests/processes/serving.rs`.

use std::sync::Arc;

use proto::UNANSWERED_NOT_EXECUTED_KEY;
use tokio::sync::watch;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// The signal that ends the streams of a store; clones share it.
#[derive(Clone, Default)]
pub(crate) struct Shutdown(Arc<watch::Sender<bool>>);

/// [`Shutdown::close_streams`] waits until this and its clones are dropped.
#[derive(Clone)]
pub(super) struct OpenStream {
    _counted: watch::Receiver<bool>,
}

impl Shutdown {
    pub(super) fn open_stream(&self) -> OpenStream {
        OpenStream { _counted: self.0.subscribe() }
    }

    /// Waits until the streams are told to end.
    pub(crate) fn begun(&self) -> impl Future<Output = ()> + use<> {
        let mut signal = self.0.subscribe();
        async move {
            // Waiting fails only if the store has ended.
            let _ = signal.wait_for(|has_begun| *has_begun).await;
        }
    }

    /// Tells the streams to end, and waits until all have.
    pub(crate) async fn close_streams(&self) {
        self.0.send_replace(true);
        self.0.closed().await;
    }
}

/// The last status of a stream that has answered all requests that it has read.
pub(super) fn closed_status() -> Status {
    let mut status = Status::unavailable("the store is stopping");
    status.metadata_mut().insert(UNANSWERED_NOT_EXECUTED_KEY, MetadataValue::from_static("1"));
    status
}
