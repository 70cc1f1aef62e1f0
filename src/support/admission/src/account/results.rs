//! Handlers that wait for the memory of their results.
//!
//! A caller has one line for each kind of result, so a single value does not wait behind long
//! lists. Only the first of a line looks for memory. The wait ends at the latest with its call.

use tokio::sync::Mutex;

use super::Account;
use super::memory::{GRANT_INTERVAL, Reservation};

/// A result of up to this size is short.
const SHORT_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct ResultLines {
    short: Mutex<()>,
    long: Mutex<()>,
    streamed: Mutex<()>,
}

impl Account {
    pub(crate) async fn reserve_result(&self, bytes: usize) -> Reservation {
        let ResultLines { short, long, .. } = &self.result_lines;
        let line = if bytes <= SHORT_BYTES_MAX { short } else { long };
        self.wait_in(line, |memory| memory.try_grow_result(bytes)).await
    }

    pub(crate) async fn reserve_streamed_result(&self, bytes: usize) -> Reservation {
        let line = &self.result_lines.streamed;
        self.wait_in(line, |memory| memory.try_grow_streamed_result(bytes)).await
    }

    async fn wait_in(
        &self,
        line: &Mutex<()>,
        try_grow: impl Fn(&mut Reservation) -> bool,
    ) -> Reservation {
        let _first = line.lock().await;
        let mut memory = self.memory.count(0);
        if !try_grow(&mut memory) {
            self.shared.count_delay();
            while !try_grow(&mut memory) {
                tokio::time::sleep(GRANT_INTERVAL).await;
            }
        }
        memory
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use crate::account::traffic::tests::traffic;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn paused_streams_and_waiting_lists_do_not_stop_a_short_result() {
        let account = traffic().account.clone();
        let open_stream = || account.reserve_streamed_result(10 * MIB).now_or_never();
        let streams: Vec<_> = std::iter::from_fn(open_stream).collect();
        assert_eq!(streams.len(), 4);

        let first = account.reserve_result(99 * MIB).now_or_never().expect("it overdraws");
        let mut second = pin!(account.reserve_result(99 * MIB));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(account.reserve_result(MIB).now_or_never().is_some());
        drop(first);
        assert!(!second.await.is_empty());
    }
}
