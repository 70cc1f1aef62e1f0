//! The term in which this peer leads, and its right to serve reads.
//!
//! Invariants:
//! 1. Lease and delegate belong to one term; [`Leadership::end`] drops them.
//! 2. A delegate that was published is in the store's registry until it is withdrawn.
//! 3. There is no lease during a transfer, nor for the rest of the term once `MsgTimeoutNow` was
//!    sent: the campaign that it starts overrides the followers' election timeouts, whenever it
//!    arrives.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{PeerId, RegionId};
use raft::Term;

use crate::lease::Lease;
use crate::local_reader::{ReadDelegate, ReadRegistry};
use crate::time::Instant;

/// The steps of a leader transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Transfer {
    #[default]
    None,
    /// The leader serves, and waits this many more ticks for a response of the target.
    Asking { ticks_left: u32 },
    /// Raft transfers the leadership, and requests are refused.
    Running,
}

#[derive(Debug, Default)]
pub(crate) struct Leadership {
    term: Option<Term>,
    lease: Option<Lease>,
    delegate: Option<Arc<ReadDelegate>>,
    transfer: Transfer,
    /// The target of the last transfer in this term.
    last_transferee: Option<NonZeroU64>,
}

impl Leadership {
    /// The term that this peer leads.
    pub(crate) fn term(&self) -> Option<Term> {
        self.term
    }

    pub(crate) fn begin(&mut self, term: Term, lease: Duration) {
        self.term = Some(term);
        self.lease = Some(Lease::new(term, lease));
    }

    /// Leadership is lost. The delegate must have been withdrawn before.
    pub(crate) fn end(&mut self) {
        debug_assert!(self.delegate.is_none(), "readers would go on");
        *self = Leadership::default();
    }

    /// Where readers find the region, its lease and its safe point; published only while this peer
    /// may serve.
    pub(crate) fn delegate(&self) -> Option<&Arc<ReadDelegate>> {
        self.delegate.as_ref()
    }

    pub(crate) fn publish(
        &mut self,
        region: RegionId,
        delegate: ReadDelegate,
        registry: &ReadRegistry,
    ) {
        let delegate = Arc::new(delegate);
        registry.publish(region, delegate.clone());
        self.delegate = Some(delegate);
    }

    pub(crate) fn withdraw(&mut self, region: RegionId, registry: &ReadRegistry) {
        if self.delegate.take().is_some() {
            registry.withdraw(region);
        }
    }

    pub(crate) fn set_lease_duration(&mut self, duration: Duration) {
        if let Some(lease) = &mut self.lease {
            lease.set_duration(duration);
        }
    }

    /// Extends the lease after a quorum has confirmed a message sent at `sent`. Returns whether it
    /// became longer.
    pub(crate) fn renew_lease(&mut self, sent: Instant) -> bool {
        let Some(term) = self.term else { return false };
        self.lease.as_mut().is_some_and(|lease| lease.renew(term, sent))
    }

    /// This leader stops sending heartbeats: it has no lease until a later round is confirmed.
    pub(crate) fn suspend_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.suspend();
        }
    }

    pub(crate) fn is_lease_void(&self) -> bool {
        self.lease.is_some_and(|lease| lease.is_void())
    }

    pub(crate) fn is_lease_running_out(&self, now: Instant) -> bool {
        self.lease.is_some_and(|lease| lease.is_running_out(now))
    }

    /// Publishes the end of the lease to the readers.
    pub(crate) fn publish_lease(&self) {
        if let (Some(lease), Some(delegate)) = (self.lease, &self.delegate) {
            delegate.set_lease(lease.until());
        }
    }

    /// A transfer begins if `to` responds within `ticks`.
    pub(crate) fn ask_transferee(&mut self, to: PeerId, ticks: u32) {
        self.last_transferee = NonZeroU64::new(to.get());
        self.transfer = Transfer::Asking { ticks_left: ticks };
    }

    /// Whether a transfer waits for a response of this peer.
    pub(crate) fn is_asking(&self, peer: PeerId) -> bool {
        matches!(self.transfer, Transfer::Asking { .. }) && self.last_transferee() == Some(peer)
    }

    /// The target has responded that it cannot lead.
    pub(crate) fn stop_asking(&mut self) {
        self.transfer = Transfer::None;
    }

    pub(crate) fn tick_asking(&mut self) {
        if let Transfer::Asking { ticks_left } = self.transfer {
            let left = ticks_left.checked_sub(1);
            self.transfer =
                left.map_or(Transfer::None, |ticks_left| Transfer::Asking { ticks_left });
        }
    }

    pub(crate) fn begin_transfer(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.void_for_transfer();
        }
        self.transfer = Transfer::Running;
    }

    pub(crate) fn last_transferee(&self) -> Option<PeerId> {
        self.last_transferee.map(|id| PeerId::from(id.get()))
    }

    /// Whether a transfer has stopped this leader from serving.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer == Transfer::Running
    }

    /// Whether a transfer is at any of its steps.
    pub(crate) fn has_transfer(&self) -> bool {
        self.transfer != Transfer::None
    }

    /// The transfer timed out; this peer goes on as leader.
    pub(crate) fn give_up_transfer(&mut self, has_sent_timeout_now: bool) {
        self.transfer = Transfer::None;
        if let Some(lease) = self.lease.as_mut().filter(|_| !has_sent_timeout_now) {
            lease.allow_renewal();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_ends_with_the_term_and_its_lease_before() {
        let at = Instant::from_ms;
        let mut leadership = Leadership::default();
        assert!(!leadership.renew_lease(at(0)), "a follower has none");
        leadership.begin(Term(7), Duration::from_millis(400));
        assert!(leadership.renew_lease(at(100)));
        leadership.begin_transfer();
        leadership.give_up_transfer(true);
        assert!(!leadership.renew_lease(at(200)), "void for the rest of the term");
        leadership.begin_transfer();
        leadership.end();
        leadership.begin(Term(8), Duration::from_millis(400));
        assert!(!leadership.is_transferring() && leadership.renew_lease(at(300)));
    }
}
