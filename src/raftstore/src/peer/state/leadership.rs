//! The term in which this peer leads, and its right to serve reads.
//!
//! Invariants:
//! 1. Lease and delegate belong to one term; [`Leadership::end`] drops them.
//! 2. A delegate that was published is in the store's registry until it is withdrawn.
//! 3. After a transfer has begun the lease stays void for the rest of the term: the new leader's
//!    campaign overrides the followers' election timeouts, whenever the request reaches it.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{PeerId, RegionId};
use raft::Term;

use crate::lease::Lease;
use crate::local_reader::{ReadDelegate, ReadRegistry};
use crate::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Leadership {
    term: Option<Term>,
    lease: Option<Lease>,
    delegate: Option<Arc<ReadDelegate>>,
    /// A transfer was started and has not been seen to end.
    transferring: bool,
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
    pub(crate) fn renew_lease(&mut self, sent: Instant, now: Instant) -> bool {
        let Some(term) = self.term else { return false };
        self.lease.as_mut().is_some_and(|lease| lease.renew(term, sent, now))
    }

    /// This leader stops sending heartbeats: it has no lease until a later round is confirmed.
    pub(crate) fn suspend_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.suspend();
        }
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

    pub(crate) fn begin_transfer(&mut self, to: PeerId) {
        self.last_transferee = NonZeroU64::new(to.get());
        if let Some(lease) = &mut self.lease {
            lease.void_for_transfer();
        }
        self.transferring = true;
    }

    pub(crate) fn last_transferee(&self) -> Option<PeerId> {
        self.last_transferee.map(|id| PeerId::from(id.get()))
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.transferring
    }

    /// The transfer timed out; this peer goes on as leader.
    pub(crate) fn give_up_transfer(&mut self) {
        self.transferring = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_ends_with_the_term_and_its_lease_before() {
        let at = Instant::from_ms;
        let mut leadership = Leadership::default();
        assert!(!leadership.renew_lease(at(0), at(0)), "a follower has none");
        leadership.begin(Term(7), Duration::from_millis(400));
        assert!(leadership.renew_lease(at(100), at(110)));
        leadership.begin_transfer(PeerId::from(2));
        leadership.give_up_transfer();
        assert!(!leadership.renew_lease(at(200), at(210)), "void for the rest of the term");
        leadership.begin_transfer(PeerId::from(2));
        leadership.end();
        leadership.begin(Term(8), Duration::from_millis(400));
        assert!(!leadership.is_transferring() && leadership.renew_lease(at(300), at(310)));
    }
}
