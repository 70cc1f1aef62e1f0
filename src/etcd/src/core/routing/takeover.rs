//! Moves the writer's role to the gateway beside the store that leads the end of the log.
//!
//! That saves each write a round trip. The gateway of a node has the address of its store, and a
//! separate one may have its host. So a forwarding gateway compares three addresses: its own, the
//! writer's, and that of the leading store.
//!
//! It takes over only if it is nearer than the writer, and has been so for some time. Gateways that
//! know the same leader therefore never take the role from each other, and a leader that passes
//! quickly moves no writer.
//!
//! A writer that `move-leader` has *appointed* keeps its role for some minutes in any case. That
//! command moves the leader of the log too, but balancing may move it again at once.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

use crate::core::error::Result;
use crate::core::gateway::Gateway;
use crate::core::kv::request::Request;
use crate::core::link::forward::State;
use crate::core::log::tail::Tail;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A gateway must be nearer in this many checks in a row. Meanwhile it hears whether the writer is
/// appointed.
const CHECKS_MIN: usize = 10;
/// An operator has this long to stop the node from which the role was moved.
const APPOINTMENT_TIME: Duration = Duration::from_secs(300);
/// The pause after a takeover doubles while another gateway keeps taking the role back, as one does
/// that cannot reach this one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(PAUSE_MIN)
    .with_max_delay(PAUSE_MAX)
    .without_max_times();

/// Where a gateway is, seen from a store. The nearest comes first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    SameNode,
    SameHost,
    OtherHost,
}

impl Distance {
    fn between(gateway: &[u8], store: &[u8]) -> Distance {
        if gateway == store {
            Distance::SameNode
        } else if host_of(gateway) == host_of(store) {
            Distance::SameHost
        } else {
            Distance::OtherHost
        }
    }
}

fn host_of(address: &[u8]) -> &[u8] {
    address.iter().rposition(|byte| *byte == b':').map_or(address, |colon| &address[..colon])
}

impl Gateway {
    /// Makes this gateway the writer, also if another is nearer to the log.
    pub async fn appoint(&self) -> Result {
        *self.tail.links.appointed_until.lock() = self.tail.store.now() + APPOINTMENT_TIME;
        self.write(Request::TakeOver).await.map(drop)
    }

    pub(super) fn is_appointed(&self) -> bool {
        self.tail.store.now() < *self.tail.links.appointed_until.lock()
    }
}

/// Never ends.
pub(crate) async fn take_over_when_nearer(gateway: &Gateway) {
    let tail = &gateway.tail;
    let mut pauses = PAUSES.build();
    loop {
        let began = tail.store.now();
        while !is_nearer(tail) {
            tail.store.sleep(CHECK_INTERVAL).await;
        }
        let was_displaced = tail.store.now() - began < PAUSE_MIN;
        if !was_displaced {
            pauses = PAUSES.build();
        }
        if stays_nearer(tail).await {
            // After a failure the writer stays, and the next round tries again.
            let _ = gateway.write(Request::TakeOver).await;
            tail.store.sleep(pauses.next().unwrap_or(PAUSE_MAX)).await;
        }
    }
}

async fn stays_nearer(tail: &Tail) -> bool {
    for _ in 0..CHECKS_MIN {
        tail.store.sleep(CHECK_INTERVAL).await;
        if !is_nearer(tail) {
            return false;
        }
    }
    // A gateway that is cut off from the stores may know a former leader. This read corrects that.
    tail.sync().await.is_ok() && is_nearer(tail)
}

fn is_nearer(tail: &Tail) -> bool {
    let Some(link) = tail.current_link().filter(|link| link.state() == State::Up) else {
        return false;
    };
    let Some(leader) = tail.store.log_leader() else { return false };
    let own = Distance::between(&tail.links.own_address, leader.as_bytes());
    let of_writer = Distance::between(link.address.as_bytes(), leader.as_bytes());
    own < of_writer && !link.is_appointed.load(Relaxed) && !tail.links.is_leaving.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_is_as_near_as_its_address_says() {
        for (gateway, store, expected) in [
            ("10.0.0.1:2380", "10.0.0.1:2380", Distance::SameNode),
            ("10.0.0.1:23790", "10.0.0.1:2380", Distance::SameHost),
            ("10.0.0.11:2380", "10.0.0.1:2380", Distance::OtherHost),
            ("[fd00::1]:1", "[fd00::1]:2", Distance::SameHost),
            ("[fd00::1]:1", "[fd00::2]:1", Distance::OtherHost),
            ("", "10.0.0.1:2380", Distance::OtherHost),
        ] {
            assert_eq!(Distance::between(gateway.as_bytes(), store.as_bytes()), expected);
        }
    }
}
