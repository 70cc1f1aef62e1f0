//! The rule for servers that do not answer.
//!
//! A machine without power closes no connection, so its clients notice only silence. A slow link
//! or disk causes the same silence, and there a repeated request would wait behind the first one.
//! No time limit tells the two apart, but the other members can:
//!
//! 1. After a *short silence* ([`Silence`]), the client asks the other members who leads. Its
//!    request stays where it is.
//! 2. When one of them answers as the leader, the request moves there.
//! 3. Otherwise the request waits until its connection breaks, or until its caller's deadline.
//!
//! [`Inquiry`] is steps 1 and 2 for the peers of a region. `scheduler::search` does the same for
//! the members of the scheduler. No invariant depends on either: an attempt that is given up counts
//! as lost, and may still be applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::metapb::{Peer, PeerRole};

use super::classify::{Action, classify};
use super::request::{Attempt, Payload, Request, StoreRequest};
use super::state::Core;
use super::time::Instant;

/// A short silence is this many times the usual time of a connection, within these limits.
const USUAL_TIMES: u32 = 4;
pub const SHORT_SILENCE_MIN: Duration = Duration::from_millis(250);
const SHORT_SILENCE_MAX: Duration = Duration::from_secs(1);

/// A connection breaks when no byte has arrived for this long, not even the answer to a ping.
pub const DEAD_AFTER: Duration = Duration::from_secs(7);
/// A ping waits behind the requests, which are given the time for this rate.
const SENT_BYTES_PER_SECOND_MIN: u64 = 32 << 10;

/// The usual time is a moving average over about this many answers.
const AVERAGED_ANSWERS: u32 = 8;

/// The pause between two questions to one peer is this part of the time that they have taken.
const PAUSE_DIVISOR: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// For how long the server of a connection has been silent, and for how long it usually is.
#[derive(Debug, Default)]
pub struct Silence {
    /// Since when an answer is due. A request that was given up stays unanswered.
    since: Option<Instant>,
    usual: Duration,
}

impl Silence {
    pub fn on_request(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// `are_more_due` says whether other requests still wait for their answers.
    pub fn on_answer(&mut self, now: Instant, are_more_due: bool) {
        if let Some(since) = self.since {
            // One stall must not delay the detection of the next failure.
            let lasted = now.since(since).min(self.short());
            self.usual = (self.usual * (AVERAGED_ANSWERS - 1) + lasted) / AVERAGED_ANSWERS;
        }
        self.since = are_more_due.then_some(now);
    }

    /// The length of a short silence on this connection.
    pub fn short(&self) -> Duration {
        (self.usual * USUAL_TIMES).clamp(SHORT_SILENCE_MIN, SHORT_SILENCE_MAX)
    }

    /// The time until the others should be asked, unless an answer comes first.
    pub fn time_left(&self, now: Instant) -> Duration {
        self.short().saturating_sub(now.since(self.since.unwrap_or(now)))
    }
}

/// Whether to give up a connection on which no byte has arrived for the time `quiet`.
pub(crate) fn is_dead(quiet: Duration, unanswered_bytes: u64) -> bool {
    quiet >= DEAD_AFTER + Duration::from_secs(unanswered_bytes / SENT_BYTES_PER_SECOND_MIN)
}

/// Why the requests to a silent peer are given up.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub enum Finding {
    /// This peer has answered as the leader.
    Successor(Peer),
    /// The other peers know another leader, which does not answer either, or another region.
    StaleRoute,
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Finding::Successor(peer) => write!(f, "no answer, and store {} leads", peer.store_id),
            Finding::StaleRoute => write!(f, "no answer, and the region or its leader has changed"),
        }
    }
}

/// What a peer's last answer says about the silent one.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Opinion {
    Leads,
    DoesNotLead,
    Unknown,
}

/// Asks the other voters of a region whether its silent peer still leads.
///
/// The question is a read of no keys, which every store knows and every caller may send. A follower
/// holds it during an election, so the answer comes as soon as there is a successor.
#[derive(Debug)]
pub struct Inquiry {
    silent: Peer,
    began: Instant,
    /// By the id of the peer.
    opinions: BTreeMap<u64, Opinion>,
}

impl Inquiry {
    /// Begins an inquiry about an unanswered request. Returns a question for each other voter,
    /// which is sent again and again until there is a finding.
    pub fn begin(
        core: &mut Core,
        unanswered: &StoreRequest,
        now: Instant,
    ) -> (Inquiry, Vec<StoreRequest>) {
        let silent = unanswered.peer;
        let inquiry = Inquiry { silent, began: now, opinions: BTreeMap::new() };
        let timeout = core.settings.attempt_timeout;
        let Some(route) = core.regions.get_mut(unanswered.region) else {
            return (inquiry, Vec::new());
        };
        let mut questions = Vec::new();
        for &peer in &route.region.peers {
            if peer.store_id != silent.store_id && peer.role() != PeerRole::Learner {
                let request = Arc::new(Request::BatchGet { keys: Vec::new() });
                let body = Payload::Request { request, session: None };
                let epoch = route.epoch;
                questions.push(StoreRequest {
                    region: route.id(),
                    epoch,
                    peer,
                    body,
                    timeout,
                    relayed_for: None,
                });
            }
        }
        (inquiry, questions)
    }

    /// Takes the answer to a question. A finding is also noted in the cache, for later calls.
    pub fn on_answer(
        &mut self,
        core: &mut Core,
        now: Instant,
        question: &StoreRequest,
        answer: Attempt,
    ) -> Option<Finding> {
        if !matches!(answer, Attempt::Lost { .. }) {
            core.others_answered_at = now;
        }
        let opinion = match answer {
            Attempt::Ok(_) => {
                core.unresponsive.remove(question.peer.store_id.into());
                core.regions.set_leader(question.region, question.peer);
                return Some(Finding::Successor(question.peer));
            }
            Attempt::RegionError(error) => self.opinion_of(&classify(*error).action),
            _ => Opinion::Unknown,
        };
        self.opinions.insert(question.peer.id, opinion);
        // A follower that lags may name a former leader, so hearsay counts only after a while, and
        // only if no other peer contradicts it.
        let is_held = |opinion| self.opinions.values().any(|held| *held == opinion);
        let has_waited = now.since(self.began) >= core.settings.attempt_timeout;
        if has_waited && is_held(Opinion::DoesNotLead) && !is_held(Opinion::Leads) {
            core.regions.mark_stale(question.region);
            return Some(Finding::StaleRoute);
        }
        None
    }

    fn opinion_of(&self, advice: &Action) -> Opinion {
        match advice {
            Action::FollowLeader(leader) if leader.id == self.silent.id => Opinion::Leads,
            Action::FollowLeader(_) | Action::UpdateRegions(_) | Action::Refresh => {
                Opinion::DoesNotLead
            }
            Action::TryNextPeer | Action::Wait(_) | Action::Fail => Opinion::Unknown,
        }
    }

    /// The pause before a question is sent again.
    pub fn pause(&self, now: Instant) -> Duration {
        (now.since(self.began) / PAUSE_DIVISOR).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// Whether a request may follow a [`Finding`] after it was sent. A write without a session cannot
/// be repeated, so only its first store can still tell the outcome.
pub fn may_move(request: &StoreRequest) -> bool {
    !matches!(&request.body, Payload::Request { request, session: None } if request.is_write())
}

#[cfg(test)]
mod tests {
    use proto::errorpb;
    use proto::metapb::{Region, RegionEpoch};

    use super::*;
    use crate::core::{Reply, Settings};

    fn at_ms(ms: u64) -> Instant {
        Instant(0) + Duration::from_millis(ms)
    }

    fn peer(id: u64) -> Peer {
        Peer { id, store_id: id, ..Peer::default() }
    }

    fn names(leader: Option<u64>) -> Attempt {
        let not_leader = Some(errorpb::NotLeader { region_id: 9, leader: leader.map(peer) });
        Attempt::RegionError(Box::new(errorpb::Error { not_leader, ..Default::default() }))
    }

    /// Peer 1 of three is silent.
    fn inquiry() -> (Core, Inquiry, Vec<StoreRequest>) {
        let mut core = Core::new(Settings::default(), 1);
        let epoch = RegionEpoch { conf_ver: 1, version: 1 };
        let peers = [1, 2, 3].map(peer).to_vec();
        let region = Region { id: 9, region_epoch: Some(epoch), peers, ..Region::default() };
        core.update_regions([(region, Some(peer(1)))]);
        let body = Payload::OpenSession { client_id: 1 };
        let timeout = Duration::ZERO;
        let unanswered = StoreRequest {
            region: 9.into(),
            epoch,
            peer: peer(1),
            body,
            timeout,
            relayed_for: None,
        };
        let (inquiry, questions) = Inquiry::begin(&mut core, &unanswered, at_ms(0));
        (core, inquiry, questions)
    }

    #[test]
    fn a_short_silence_follows_the_usual_time_but_not_one_stall() {
        let mut silence = Silence::default();
        silence.on_request(at_ms(0));
        silence.on_answer(at_ms(60_000), true);
        assert_eq!(silence.short(), SHORT_SILENCE_MIN);
        for answer in 1..100 {
            silence.on_answer(at_ms(60_000 + 150 * answer), true);
        }
        assert!((590..=600).contains(&silence.short().as_millis()), "{silence:?}");
    }

    #[test]
    fn silence_counts_from_the_first_unanswered_request() {
        let mut silence = Silence::default();
        assert_eq!(silence.time_left(at_ms(5000)), SHORT_SILENCE_MIN);
        silence.on_request(at_ms(5000));
        silence.on_request(at_ms(5200));
        assert_eq!(silence.time_left(at_ms(5250)), Duration::ZERO);
    }

    #[test]
    fn a_quiet_connection_is_kept_while_its_requests_may_be_under_way() {
        assert!(is_dead(DEAD_AFTER, 1000));
        // At 1 Mbit/s, 4 MiB take 34 s.
        assert!(!is_dead(Duration::from_secs(34), 4 << 20));
    }

    #[test]
    fn a_peer_that_answers_as_the_leader_is_the_successor() {
        let (mut core, mut inquiry, questions) = inquiry();
        assert_eq!(inquiry.on_answer(&mut core, at_ms(1), &questions[0], names(Some(3))), None);
        let served = Attempt::Ok(Reply::Pairs(Vec::new()));
        let finding = inquiry.on_answer(&mut core, at_ms(2), &questions[1], served);
        assert_eq!(finding, Some(Finding::Successor(peer(3))));
        assert_eq!(core.regions.locate(b"").unwrap().leader, Some(peer(3)));
    }

    #[test]
    fn hearsay_counts_only_while_nobody_names_the_silent_peer() {
        let (mut core, mut inquiry, questions) = inquiry();
        let mut answer = |peer: usize, leader| {
            inquiry.on_answer(&mut core, at_ms(60_000), &questions[peer], names(leader))
        };
        assert_eq!(answer(0, Some(1)), None);
        assert_eq!(answer(1, Some(7)), None);
        assert_eq!(answer(0, None), Some(Finding::StaleRoute));
    }
}
