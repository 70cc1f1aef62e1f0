//! The support that this store gives.
//!
//! It is given to a holder id, not to a store: the pings of a restarted store must not keep
//! followers bound to the leaders of its earlier process. A holder fails by the rules of
//! [`crate::store_liveness`], but only its pings count, and never before the promise has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::StoreId;
use proto::internalpb::{Notice, SupportRequest, SupportResponse};
use proto::support_ids::SupportIds;

use super::lease::SupportId;
use crate::config::Config;
use crate::store_liveness::{Contact, STORES_MAX};
use crate::time::Instant;

#[derive(Debug)]
struct Given {
    id: SupportId,
    contact: Contact,
    /// The notices below this number were handled.
    next_notice: u64,
}

impl Given {
    /// The notices of a request that are next in order. Those behind a gap are sent again.
    fn take_new_notices(&mut self, request: SupportRequest) -> Vec<Notice> {
        // The first notices may have been acknowledged under an earlier support id.
        self.next_notice = self.next_notice.max(request.first_unacknowledged);
        let Some(handled) = self.next_notice.checked_sub(request.first_notice) else {
            return Vec::new();
        };
        let handled = usize::try_from(handled).unwrap_or(usize::MAX);
        let notices: Vec<Notice> = request.notices.into_iter().skip(handled).collect();
        self.next_notice = self.next_notice.saturating_add(notices.len() as u64);
        notices
    }
}

#[derive(Debug)]
pub(crate) struct GivenSupport {
    /// The support of each holder, by its store and its holder id.
    holders: BTreeMap<(StoreId, u64), Given>,
    last_id: u64,
    /// Where the threads that forward requests find the ids, if this store runs in a node.
    published: Option<SupportIds>,
}

/// The node may outlive its store, whose successor is bound under none of these ids.
impl Drop for GivenSupport {
    fn drop(&mut self) {
        self.holders.clear();
        self.publish();
    }
}

impl GivenSupport {
    pub(crate) fn new(config: &Config) -> GivenSupport {
        GivenSupport { holders: BTreeMap::new(), last_id: config.process_id(), published: None }
    }

    pub(crate) fn publish_in(&mut self, ids: SupportIds) {
        self.published = Some(ids);
        self.publish();
    }

    /// A store that has just restarted has two holders. With the wrong one's id, its leaders ping.
    fn publish(&self) {
        let Some(published) = &self.published else { return };
        let ids = self.holders.iter().map(|((store, _), given)| (*store, given.id.0));
        published.replace(ids.collect());
    }

    /// Begins or renews the support for a holder on `store`. Returns the response and the notices
    /// that are to be handled, or `None` if there are too many holders.
    pub(crate) fn on_request(
        &mut self,
        store: StoreId,
        request: SupportRequest,
        tick: u64,
        now: Instant,
        config: &Config,
    ) -> Option<(SupportResponse, Vec<Notice>)> {
        let holder = (store, request.holder_id);
        if self.holders.len() >= STORES_MAX && !self.holders.contains_key(&holder) {
            return None;
        }
        // After a restart, the election timeout here must cover the promise.
        let lease_ms = request.lease_ms.min(config.announced_lease_ms());
        let promised_until = now + config.with_drift(Duration::from_millis(lease_ms.into()));
        let given = self.holders.entry(holder).or_insert_with(|| {
            self.last_id = self.last_id.wrapping_add(1);
            let contact = Contact::new(tick, promised_until);
            Given { id: SupportId(self.last_id), contact, next_notice: 0 }
        });
        given.contact.renew(tick, promised_until);
        let SupportRequest { holder_id, sent_ns, .. } = request;
        let notices = given.take_new_notices(request);
        let response = SupportResponse {
            holder_id,
            sent_ns,
            lease_ms,
            support_id: given.id.0,
            next_notice: given.next_notice,
            confirmed: Vec::new(),
        };
        Some((response, notices))
    }

    /// The connection to `store` was closed, or cannot be made.
    pub(crate) fn suspect(&mut self, store: StoreId, tick: u64) {
        for (_, given) in self.holders.range_mut((store, 0)..=(store, u64::MAX)) {
            given.contact.suspect(tick);
        }
    }

    /// Whether the support for a holder on `store` may be about to end.
    pub(crate) fn is_suspected(&self, store: StoreId) -> bool {
        let mut holders = self.holders.range((store, 0)..=(store, u64::MAX));
        holders.any(|(_, given)| !given.contact.is_live())
    }

    /// Withdraws the support of the holders that have failed, and returns its ids. They are no
    /// longer published by then, so no request carries one after its followers have voted.
    pub(crate) fn tick(&mut self, tick: u64, now: Instant, config: &Config) -> Vec<SupportId> {
        let mut withdrawn = Vec::new();
        self.holders.retain(|_, given| {
            given.contact.tick(tick, now, config);
            let has_ended = given.contact.has_failed() && given.contact.has_promise_ended(now);
            if has_ended {
                withdrawn.push(given.id);
            }
            !has_ended
        });
        self.publish();
        withdrawn
    }
}
