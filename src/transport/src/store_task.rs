//! Runs a store loop as a task beside the links.
//!
//! A Raft message then passes from its socket to the store, and the response to its socket, without
//! waking another thread.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use raftstore::worker::StoreLoop;
use tokio::time::{Instant, sleep_until};

/// Runs `store_loop` until it ends.
pub(crate) async fn run(mut store_loop: StoreLoop) {
    let mut timer = pin!(sleep_until(Instant::now()));
    let mut timer_due = None;
    while let Some(due) = store_loop.turn() {
        // Most turns end with the same deadline, and setting a timer may cost a system call.
        if timer_due.replace(due) != Some(due) || timer.is_elapsed() {
            timer.as_mut().reset(Instant::now() + store_loop.time_until(due));
        }
        let mut has_waited = false;
        poll_fn(|cx| {
            if store_loop.poll_inputs(cx).is_ready() || timer.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            has_waited = true;
            Poll::Pending
        })
        .await;
        if !has_waited {
            // The links send the output of this turn, and read their sockets, before the next.
            tokio::task::yield_now().await;
        }
    }
}
