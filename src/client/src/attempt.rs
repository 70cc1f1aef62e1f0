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
use tokio::time::{sleep, timeout};

use crate::clock::Clock;
use crate::core::raw_extension::RawExtension;
use crate::core::silence::{Finding, Inquiry, may_move};
use crate::core::{Attempt, Core, Instant, StoreRequest};
use crate::link::{LinkResult, Pending};
use crate::stores::Stores;

/// The interval at which the scheduler is asked whether a silent store has another address.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The result of an inquiry. One of the waiting attempts carries it out, and another takes over if
/// that one ends.
type SharedFinding = OnceCell<Finding>;

/// The inquiries that are under way, by the region and the id of its silent peer.
#[derive(Debug, Default)]
pub(crate) struct Inquiries(Mutex<BTreeMap<(RegionId, u64), Weak<SharedFinding>>>);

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

/// The parts of a client that an attempt uses.
pub(crate) struct Sender<'a> {
    pub(crate) stores: &'a Stores,
    pub(crate) inquiries: &'a Inquiries,
    pub(crate) core: &'a Mutex<Core>,
    pub(crate) clock: Clock,
}

impl Sender<'_> {
    /// Sends one request, and waits until it is answered, another peer leads, its connection
    /// breaks, or the deadline of its call has come.
    pub(crate) async fn attempt(
        &self,
        request: &StoreRequest,
        deadline: Instant,
        extension: Option<&mut RawExtension>,
    ) -> Attempt {
        let response = match self.stores.send(request, extension.as_deref()).await {
            Ok(mut sent) => {
                let patience = sent.time_to_silence().min(request.timeout);
                match timeout(patience, sent.response()).await {
                    Ok(response) => response,
                    Err(_) => Box::pin(self.await_late(request, sent, patience, deadline)).await,
                }
            }
            Err(error) => Err(error),
        };
        self.stores.decode(request, response, extension)
    }

    /// Goes on waiting for a request that was sent the time `waited` ago.
    async fn await_late(
        &self,
        request: &StoreRequest,
        mut sent: Pending,
        waited: Duration,
        deadline: Instant,
    ) -> LinkResult {
        let time_left = deadline.since(self.clock.now());
        let tracker = sent.tracker();
        let moved = async {
            // A store that answers other requests is alive, but its disk may hang.
            let _ = timeout(request.timeout - waited, tracker.until_silent()).await;
            let finding =
                *self.inquiries.about(request).get_or_init(|| self.inquire(request)).await;
            if may_move(request) || tracker.is_unsent() { finding } else { pending().await }
        };
        let reason = tokio::select! {
            biased;
            response = sent.response() => return response,
            () = sleep(time_left) => format!("no answer within {:.1?}", waited + time_left),
            finding = moved => finding.to_string(),
        };
        Err(sent.give_up(reason))
    }

    /// Ends when there is a finding, which may be never.
    async fn inquire(&self, unanswered: &StoreRequest) -> Finding {
        let refreshing = async {
            loop {
                sleep(ADDRESS_INTERVAL).await;
                if self.stores.refresh().await.is_ok() {
                    self.core.lock().others_answered_at = self.clock.now();
                }
            }
        };
        tokio::select! {
            finding = self.ask_other_voters(unanswered) => finding,
            never = refreshing => never,
        }
    }

    async fn ask_other_voters(&self, unanswered: &StoreRequest) -> Finding {
        let (mut inquiry, questions) =
            Inquiry::begin(&mut self.core.lock(), unanswered, self.clock.now());
        let mut answers = FuturesUnordered::new();
        for question in questions {
            answers.push(self.ask_after(Duration::ZERO, question));
        }
        while let Some((question, answer)) = answers.next().await {
            let now = self.clock.now();
            let finding = inquiry.on_answer(&mut self.core.lock(), now, &question, answer);
            match finding {
                Some(finding) => return finding,
                None => answers.push(self.ask_after(inquiry.pause(now), question)),
            }
        }
        pending().await
    }

    async fn ask_after(&self, pause: Duration, question: StoreRequest) -> (StoreRequest, Attempt) {
        sleep(pause).await;
        let response = match self.stores.send(&question, None).await {
            Ok(sent) => sent.response_within(question.timeout).await,
            Err(error) => Err(error),
        };
        let answer = self.stores.decode(&question, response, None);
        (question, answer)
    }
}
