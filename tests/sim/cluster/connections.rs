//! The attempts of raw clients wait by the library's rule for silence ([`client::core::silence`]).
//!
//! An attempt has no time limit but the deadline of its call. So a store that leaves a request
//! unanswered, while the other peers name no successor, shows as a call that does not end.

use super::Cluster;
use super::call_wire::attempt_result;
use crate::event::Event;
use crate::layout::store_index;
use crate::request::{ClientReply, RequestKind};
use crate::time::Nanos;
use client::core::silence::{DEAD_AFTER, Inquiry, SHORT_SILENCE_MIN, may_move};
use client::core::{Instant, StoreRequest};
use std::collections::BTreeMap;
use std::time::Duration;

/// An attempt that has no reply yet.
struct Unanswered {
    client: u64,
    request: StoreRequest,
    sent_at: Nanos,
    deadline: Instant,
    /// Which process of the store has the connection.
    incarnation: u64,
    inquiry: Option<(Inquiry, Vec<StoreRequest>)>,
}

#[derive(Default)]
pub(super) struct Silences {
    by_attempt: BTreeMap<u64, Unanswered>,
    /// The questions under way by their numbers, with the attempts that they are about.
    questions: BTreeMap<u64, (u64, StoreRequest)>,
}

impl Silences {
    pub(super) fn end(&mut self, attempt: u64) {
        self.by_attempt.remove(&attempt);
    }
}

impl Cluster {
    /// Returns the time after which [`Cluster::keeps_waiting`] is due.
    pub(super) fn await_reply(
        &mut self,
        attempt: u64,
        client: u64,
        request: StoreRequest,
        deadline: Instant,
    ) -> Duration {
        let patience = request.timeout.min(SHORT_SILENCE_MIN);
        let incarnation = self.processes[store_index(request.peer.store_id)].incarnation;
        let sent_at = self.now();
        let unanswered =
            Unanswered { client, request, sent_at, deadline, incarnation, inquiry: None };
        self.calls.silences.by_attempt.insert(attempt, unanswered);
        patience
    }

    /// Whether an attempt went to a machine without power, which refuses no connection.
    pub(super) fn has_vanished(&self, attempt: u64) -> bool {
        self.calls.silences.by_attempt.get(&attempt).is_some_and(|unanswered| {
            self.processes[store_index(unanswered.request.peer.store_id)].has_lost_power
        })
    }

    /// Asks the other peers about a silent attempt. Returns false if the attempt has to end.
    pub(super) fn keeps_waiting(&mut self, attempt: u64) -> bool {
        let Some(mut unanswered) = self.calls.silences.by_attempt.remove(&attempt) else {
            return false;
        };
        let now = self.calls.clock.read(self.now());
        if now >= unanswered.deadline || self.has_lost_connection(&unanswered) {
            return false;
        }
        let core = self.calls.core(unanswered.client);
        let begin = || Inquiry::begin(core, &unanswered.request, now);
        let (inquiry, questions) = unanswered.inquiry.get_or_insert_with(begin);
        for question in questions {
            let number = self.calls.next_number();
            self.send_to_store(number, question, RequestKind::NoKeys);
            self.calls.silences.questions.insert(number, (attempt, question.clone()));
        }
        let pause = inquiry.pause(now).min(unanswered.deadline.since(now));
        self.queue.after(self.calls.clock.virtual_span(pause), Event::AttemptTimeout { attempt });
        self.calls.silences.by_attempt.insert(attempt, unanswered);
        true
    }

    fn has_lost_connection(&self, unanswered: &Unanswered) -> bool {
        let process = &self.processes[store_index(unanswered.request.peer.store_id)];
        if process.is_up() {
            return process.incarnation != unanswered.incarnation;
        }
        let dead_at = unanswered.sent_at + self.calls.clock.virtual_span(DEAD_AFTER);
        !process.has_lost_power || self.now() >= dead_at
    }

    /// Takes the reply to a question. Returns the attempt that is given up because of it.
    pub(super) fn on_inquiry_reply(&mut self, number: u64, reply: &ClientReply) -> Option<u64> {
        let (attempt, question) = self.calls.silences.questions.remove(&number)?;
        let mut unanswered = self.calls.silences.by_attempt.remove(&attempt)?;
        let now = self.calls.clock.read(self.now());
        let answer = attempt_result(Some(reply.clone())).expect("a read is not refused");
        let (inquiry, _) = unanswered.inquiry.as_mut().expect("it has asked the question");
        let finding = inquiry.on_answer(self.calls.core(unanswered.client), now, &question, answer);
        if finding.is_some() && may_move(&unanswered.request) {
            return Some(attempt);
        }
        self.calls.silences.by_attempt.insert(attempt, unanswered);
        None
    }
}
