//! Moves the writer's role to the gateway beside the store that leads the end of the log.
//!
//! A read of the log takes one round trip beside the leading store, which has to confirm it, and
//! two elsewhere. So a forwarding gateway takes over if the writer's reads take longer than its own
//! by a margin, and if its ping to the writer takes that margin too. The second condition keeps a
//! writer that is only busy. Load only lengthens a call, so the fastest calls are compared. That
//! needs no knowledge of machines or zones.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

use crate::core::gateway::Gateway;
use crate::core::kv::request::Request;
use crate::core::link::forward::State;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A smaller difference between two round trips may be due to processor time, not to the network.
const DISTANCE_MIN: Duration = Duration::from_micros(600);
/// The pause after a takeover doubles while another gateway keeps taking the role back, as one does
/// that cannot reach this one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(PAUSE_MIN)
    .with_max_delay(PAUSE_MAX)
    .without_max_times();

/// Never ends.
pub(crate) async fn take_over_when_nearer(gateway: &Gateway) {
    let tail = &gateway.tail;
    let mut pauses = PAUSES.build();
    loop {
        let began = tail.store.now();
        while !is_nearer(gateway) {
            tail.store.sleep(CHECK_INTERVAL).await;
        }
        let was_displaced = tail.store.now() - began < PAUSE_MIN;
        if !was_displaced {
            pauses = PAUSES.build();
        }
        // After a failure the writer stays, and the next round tries again.
        let _ = gateway.write(Request::TakeOver).await;
        tail.store.sleep(pauses.next().unwrap_or(PAUSE_MAX)).await;
    }
}

fn is_nearer(gateway: &Gateway) -> bool {
    let links = &gateway.tail.links;
    let Some(link) = gateway.tail.current_link() else { return false };
    if link.state() != State::Up {
        return false;
    }
    let Some(own_to_log) = links.log_calls.lock().fastest() else { return false };
    // The own read includes processor time, so a round trip is somewhat shorter.
    let margin = (own_to_log * 2 / 3).max(DISTANCE_MIN);
    let writer = link.distances.lock();
    let is_far_from_log = writer.to_log > own_to_log + margin;
    let is_far_from_here = writer.pings.fastest().is_some_and(|ping| ping > margin);
    is_far_from_log && is_far_from_here && !links.is_leaving.load(Relaxed)
}
