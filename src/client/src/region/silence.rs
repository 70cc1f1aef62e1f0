//! Waits for a response that is late, by the rule of [`crate::core::silence`]: the other voters are
//! asked who leads, and the attempt is given up only if they name a successor.

use std::future::{pending, poll_fn};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};

use crate::client::Client;
use crate::core::silence::{Finding, Inquiry, may_move};
use crate::core::{Attempt, Instant, StoreRequest};
use crate::transport::{LateRequest, Response};

/// The interval at which the scheduler is asked whether a silent store has another address.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);

impl Client {
    /// Waits for the response until the deadline, and then gives the request up.
    async fn await_or_give_up(
        &self,
        mut sent: Box<dyn LateRequest + '_>,
        sent_at: Instant,
        deadline: Instant,
    ) -> Attempt {
        let response = poll_fn(|context| sent.poll_response(context));
        self.transport().before(deadline, response).await.unwrap_or_else(|| {
            let reason = format!("no answer within {:.1?}", self.now().since(sent_at));
            Attempt::Lost { sent: sent.give_up(), reason }
        })
    }

    /// Goes on waiting for a request whose store may be silent, and asks the other peers meanwhile.
    pub(super) async fn await_late(
        &self,
        request: &StoreRequest,
        mut sent: Box<dyn LateRequest + '_>,
        sent_at: Instant,
        deadline: Instant,
    ) -> Attempt {
        let silence = sent.until_silent();
        let inquiry = async {
            // A store that answers other requests is alive, but its disk may hang.
            self.transport().before(sent_at + request.timeout, silence).await;
            *self.shared.inquiries.about(request).get_or_init(|| self.inquire(request)).await
        };
        let finding = tokio::select! {
            biased;
            response = poll_fn(|context| sent.poll_response(context)) => return response,
            () = self.transport().sleep_until(deadline) => None,
            finding = inquiry => Some(finding),
        };
        match finding.filter(|_| may_move(request) || sent.is_unsent()) {
            Some(finding) => Attempt::Lost { sent: sent.give_up(), reason: finding.to_string() },
            None => self.await_or_give_up(sent, sent_at, deadline).await,
        }
    }

    /// Ends when there is a finding, which may be never.
    async fn inquire(&self, unanswered: &StoreRequest) -> Finding {
        let refreshing = async {
            loop {
                self.transport().sleep(ADDRESS_INTERVAL).await;
                if self.transport().refresh_stores().await {
                    self.with_core(|core| core.others_answered_at = self.now());
                }
            }
        };
        tokio::select! {
            biased;
            finding = self.ask_other_voters(unanswered) => finding,
            never = refreshing => never,
        }
    }

    async fn ask_other_voters(&self, unanswered: &StoreRequest) -> Finding {
        let (mut inquiry, questions) =
            self.with_core(|core| Inquiry::begin(core, unanswered, self.now()));
        let mut answers = FuturesUnordered::new();
        for question in questions {
            answers.push(self.ask_after(Duration::ZERO, question));
        }
        while let Some((question, answer)) = answers.next().await {
            let now = self.now();
            match self.with_core(|core| inquiry.on_answer(core, now, &question, answer)) {
                Some(finding) => return finding,
                None => answers.push(self.ask_after(inquiry.pause(now), question)),
            }
        }
        pending().await
    }

    async fn ask_after(&self, pause: Duration, question: StoreRequest) -> (StoreRequest, Attempt) {
        self.transport().sleep(pause).await;
        let answer = match self.transport().send(&question, None).await {
            Response::InTime(attempt) => attempt,
            Response::Late(sent, sent_at) => {
                self.await_or_give_up(sent, sent_at, sent_at + question.timeout).await
            }
        };
        (question, answer)
    }
}
