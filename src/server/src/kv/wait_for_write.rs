//! `WaitForWrite`: waits until the mark of a range ([`super::watched_ranges`]) differs from the one
//! that the request names. The wait involves no region, so it wakes none.
//!
//! Tests: `tests/processes/watch.rs`.

use bytes::Bytes;
use engine::KeyRange;
use proto::flotillapb::{WaitForWriteRequest, WaitForWriteResponse};
use txn::executor::Unavailable;

use super::context::KeyEncoding;
use super::handlers::KvHandlers;
use super::sink::ResponseSink;
use super::watched_ranges::{DataKind, WAIT};
use crate::limits::check_bounds;

impl KvHandlers {
    pub(crate) fn wait_for_write(
        &self,
        request: WaitForWriteRequest,
        sink: ResponseSink<WaitForWriteResponse>,
    ) {
        let WaitForWriteRequest { context, start_key, end_key, raw, mark: known } = request;
        let kind = if raw { DataKind::Raw } else { DataKind::Transactional };
        let checked = self.check_cluster(context.as_ref()).and(check_bounds(&start_key, &end_key));
        let encoding = checked.and_then(|()| match kind {
            DataKind::Raw => KeyEncoding::for_api_version(context.unwrap_or_default().api_version),
            DataKind::Transactional | DataKind::Attested => Ok(KeyEncoding::Memcomparable),
        });
        let encoding = match encoding {
            Ok(encoding) => encoding,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        // The bounds are copied, because they share the memory of a whole message.
        let bound = |key: &[u8]| encoding.encode_bound(Bytes::copy_from_slice(key));
        let upper = (!end_key.is_empty()).then(|| bound(&end_key));
        let range = KeyRange { lower: bound(&start_key), upper };
        let memory = self.memory_for(sink.origin());
        let Some(mut mark) = self.txn_runner.watched_ranges().subscribe(range, kind, memory) else {
            let busy = self.unavailable(Unavailable::Overloaded, sink.client());
            return sink.send(busy);
        };
        let shutdown = self.shutdown.begun();
        tokio::spawn(async move {
            // The response is the same whatever ends the wait.
            tokio::select! {
                _ = tokio::time::timeout(WAIT, mark.wait_for(|mark| *mark != known)) => {}
                () = shutdown => {}
            }
            let mark = *mark.borrow();
            sink.send(WaitForWriteResponse { mark, ..WaitForWriteResponse::default() });
        });
    }
}
