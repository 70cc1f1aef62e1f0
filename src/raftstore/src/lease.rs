//! How long a leader may serve reads without asking a quorum.
//!
//! A quorum that answered a message sent at time `t` elects no other leader before `t` plus the
//! election timeout (ensured by check-quorum and pre-vote), or plus the lease that the leader's
//! store has announced (`store_liveness.rs`). So the lease starts when the message
//! was *sent*, by the leader's monotonic clock, and is shorter than that timeout ([`crate::config`]
//! has the limit). The clock must go on while the process is paused or the machine is suspended
//! ([`crate::worker::Clock`]), because the followers' clocks do.
//!
//! # Invariants
//! 1. A lease belongs to one term and is never used in another.
//! 2. It is extended from the time when a confirmed message was sent, never from the time of the
//!    confirmation: followers count from when they received the message.
//! 3. It is void during a leader transfer. Once `MsgTimeoutNow` was sent it stays void for the rest
//!    of the term, even if the transfer seems to have failed: the message may still be under way,
//!    and the election it starts does not wait for the election timeout.

use std::time::Duration;

use raft::Term;

use crate::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    term: Term,
    duration: Duration,
    until: Option<Instant>,
    is_void: bool,
}

impl Lease {
    /// The lease of the leader of `term`, which is not confirmed yet.
    pub(crate) fn new(term: Term, duration: Duration) -> Lease {
        Lease { term, duration, until: None, is_void: false }
    }

    /// A quorum has confirmed a message that was sent at `sent` in `term`. Returns whether the
    /// lease was extended.
    pub(crate) fn renew(&mut self, term: Term, sent: Instant) -> bool {
        if term != self.term || self.is_void {
            return false;
        }
        let until = sent + self.duration;
        let longer = self.until.is_none_or(|old| old < until);
        if longer {
            self.until = Some(until);
        }
        longer
    }

    /// Sets the duration of later renewals.
    pub(crate) fn set_duration(&mut self, duration: Duration) {
        self.duration = duration;
    }

    /// A leader transfer has started.
    pub(crate) fn void_for_transfer(&mut self) {
        self.is_void = true;
        self.until = None;
    }

    /// The transfer has ended, and no `MsgTimeoutNow` was sent in this term.
    pub(crate) fn allow_renewal(&mut self) {
        self.is_void = false;
    }

    /// Ends the lease until a quorum confirms the leader again: it stops sending heartbeats.
    pub(crate) fn suspend(&mut self) {
        self.until = None;
    }

    pub(crate) fn is_void(&self) -> bool {
        self.is_void
    }

    /// When it ends; `None` if it is not held.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Whether less than half of it is left.
    pub(crate) fn is_running_out(&self, now: Instant) -> bool {
        !self.is_void && self.until.is_none_or(|until| until < now + self.duration / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(400);

    fn at(ms: u64) -> Instant {
        Instant::from_ms(ms)
    }

    #[test]
    fn the_lease_starts_when_the_message_was_sent() {
        let mut lease = Lease::new(Term(3), LEASE);
        assert_eq!(lease.until(), None);
        assert!(lease.renew(Term(3), at(100)));
        assert_eq!(lease.until(), Some(at(500)));
        assert!(!lease.renew(Term(3), at(90)), "an older confirmation does not shorten it");
        assert_eq!(lease.until(), Some(at(500)));
        assert!(!lease.is_running_out(at(290)));
        assert!(lease.is_running_out(at(310)));
    }

    #[test]
    fn a_confirmation_of_another_term_is_ignored() {
        let mut lease = Lease::new(Term(3), LEASE);
        assert!(!lease.renew(Term(2), at(100)));
        assert_eq!(lease.until(), None);
    }

    #[test]
    fn a_transfer_ends_the_lease_for_the_rest_of_the_term() {
        let mut lease = Lease::new(Term(3), LEASE);
        assert!(lease.renew(Term(3), at(100)));
        lease.void_for_transfer();
        assert_eq!(lease.until(), None);
        assert!(!lease.renew(Term(3), at(900)));
        assert!(!lease.is_running_out(at(900)), "nothing to renew");
    }
}
