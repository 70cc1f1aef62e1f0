//! One attempt of a call: sends a request to a store, and waits by the rule of
//! [`crate::core::silence`].

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use proto::ids::RegionId;
use tokio::sync::OnceCell;

use super::{Driver, Response, SentRequest, Transport};
use crate::core::raw_extension::RawExtension;
use crate::core::silence::{Finding, Inquiry, may_move};
use crate::core::{Attempt, Instant, StoreRequest};

/// The interval at which the scheduler is asked whether a silent store has another address.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The result of an inquiry. One of the waiting attempts carries it out, and another takes over if
/// that one ends.
type SharedFinding = OnceCell<Finding>;

/// The inquiries that are under way, by the region and the id of its silent peer.
#[derive(Debug, Default)]
pub(super) struct Inquiries(Mutex<BTreeMap<(RegionId, u64), Weak<SharedFinding>>>);

impl Inquiries {
    fn about(&self, unanswered: &StoreRequest) -> Arc<SharedFinding> {
        let mut running = self.0.lock();
        let key = (unanswered.region, unanswered.peer.id);
        if let Some(shared) = running.get(&key).and_then(Weak::upgrade) {
            return shared;
        }
        running.retain(|_, shared| shared.strong_count() > 0);
        let shared = Arc::default();
        running.insert(key, Arc::downgrade(&shared));
        shared
    }
}

impl<T: Transport> Driver<T> {
    /// Sends one request, and waits until it is answered, another peer leads, its connection
    /// breaks, or the deadline of its call has come.
    pub(super) async fn attempt(
        &self,
        request: &StoreRequest,
        deadline: Instant,
        extension: Option<&mut RawExtension>,
    ) -> Attempt {
        let response = match self.transport.send(request, extension.as_deref()).await {
            Ok(mut sent) => {
                let sent_at = self.now();
                let silent_at = sent_at + sent.time_to_silence().min(request.timeout);
                match self.response_before(silent_at, &mut sent).await {
                    Some(response) => response,
                    None => Box::pin(self.await_late(request, sent, sent_at, deadline)).await,
                }
            }
            Err(error) => Err(error),
        };
        self.transport.decode(request, response, extension)
    }

    /// Returns `None` if no response has come by that time.
    async fn response_before(&self, end: Instant, sent: &mut T::Sent) -> Option<Response<T>> {
        tokio::select! {
            biased;
            response = sent.response() => Some(response),
            () = self.sleep_until(end) => None,
        }
    }

    /// Waits for the response until the deadline, and then gives the request up.
    async fn await_or_give_up(
        &self,
        mut sent: T::Sent,
        sent_at: Instant,
        deadline: Instant,
    ) -> Response<T> {
        match self.response_before(deadline, &mut sent).await {
            Some(response) => response,
            None => {
                let waited = self.now().since(sent_at);
                Err(sent.give_up(format!("no answer within {waited:.1?}")))
            }
        }
    }

    /// Goes on waiting for a request whose store may be silent, and asks the other peers meanwhile.
    async fn await_late(
        &self,
        request: &StoreRequest,
        mut sent: T::Sent,
        sent_at: Instant,
        deadline: Instant,
    ) -> Response<T> {
        let silence = sent.until_silent();
        let inquiry = async {
            tokio::select! {
                biased;
                () = silence => {}
                // A store that answers other requests is alive, but its disk may hang.
                () = self.sleep_until(sent_at + request.timeout) => {}
            }
            *self.inquiries.about(request).get_or_init(|| self.inquire(request)).await
        };
        let finding = tokio::select! {
            biased;
            response = sent.response() => return response,
            () = self.sleep_until(deadline) => None,
            finding = inquiry => Some(finding),
        };
        match finding.filter(|_| may_move(request) || sent.is_unsent()) {
            Some(finding) => Err(sent.give_up(finding.to_string())),
            None => self.await_or_give_up(sent, sent_at, deadline).await,
        }
    }

    /// Ends when there is a finding, which may be never.
    async fn inquire(&self, unanswered: &StoreRequest) -> Finding {
        let refreshing = async {
            loop {
                self.sleep_until(self.now() + ADDRESS_INTERVAL).await;
                if self.transport.refresh_addresses().await {
                    self.core.lock().others_answered_at = self.now();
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
            Inquiry::begin(&mut self.core.lock(), unanswered, self.now());
        let mut answers = FuturesUnordered::new();
        for question in questions {
            answers.push(self.ask_after(Duration::ZERO, question));
        }
        while let Some((question, answer)) = answers.next().await {
            let now = self.now();
            let finding = inquiry.on_answer(&mut self.core.lock(), now, &question, answer);
            match finding {
                Some(finding) => return finding,
                None => answers.push(self.ask_after(inquiry.pause(now), question)),
            }
        }
        pending().await
    }

    async fn ask_after(&self, pause: Duration, question: StoreRequest) -> (StoreRequest, Attempt) {
        self.sleep_until(self.now() + pause).await;
        let response = match self.transport.send(&question, None).await {
            Ok(sent) => {
                let sent_at = self.now();
                self.await_or_give_up(sent, sent_at, sent_at + question.timeout).await
            }
            Err(error) => Err(error),
        };
        let answer = self.transport.decode(&question, response, None);
        (question, answer)
    }
}
