//! Whether a store may start from its data directory.
//!
//! A store that comes back with less than it had would break Raft: it has forgotten entries that it
//! acknowledged, and votes. So every start draws an *incarnation*, writes it to the data directory,
//! and registers it. A directory without the registered incarnation is a copy from before that
//! start. Stores ask before they open their regions:
//!
//! - While the store is heard of, the copy was started beside it: the copy ends.
//! - If the other stores go on with every region of the cluster, the copy is of no use. All regions
//!   count, because the copy may hold some that were moved away later. It is erased and joins as a
//!   new store, and the peers of the old one are replaced, under new ids.
//! - If they do not, only an administrator can decide. All stores may have been put back from one
//!   backup: then the copies are all there is.
//!
//! Nothing is compared for directories and stores of earlier versions, which have no incarnation.

use proto::flotillapb::check_directory_response::Verdict;
use proto::flotillapb::{CheckDirectoryRequest, CheckDirectoryResponse};
use proto::ids::StoreId;
use proto::metapb::{self, PeerRole};

use super::region_info::{RegionInfo, is_down, is_pending};
use super::store::{StateChange, StoreInfo, WaitingCopy, with_state};
use crate::core::record::Record;
use crate::core::{Change, Error, Scheduler};

/// A heartbeat that arrives so long after a copy has first asked was sent after it.
const HEARTBEAT_DELAY_MS: u64 = 1000;

impl StoreInfo {
    /// Whether a directory with these incarnations is the one that the store used last.
    pub(super) fn has_started_from(&self, incarnations: &[u64]) -> bool {
        self.meta.incarnation == 0 || incarnations.contains(&self.meta.incarnation)
    }

    /// Why the store does not start, if a copy of its directory has asked lately.
    pub(crate) fn copy_problem(&self, now_ms: u64, recent_ms: u64) -> Option<&str> {
        let is_recent = |copy: &&WaitingCopy| now_ms.saturating_sub(copy.last_ms) < recent_ms;
        self.waiting_copy.as_ref().filter(is_recent).map(|copy| &*copy.reason)
    }

    /// Whether a region's last report describes the data that this store runs on: it has not been
    /// started since, and no copy waits in its place.
    pub(crate) fn is_described_by(&self, info: &RegionInfo) -> bool {
        let is_replaced =
            |copy: &WaitingCopy| self.last_heartbeat_ms <= copy.since_ms + HEARTBEAT_DELAY_MS;
        info.last_heartbeat_ms >= self.registered_ms
            && !self.waiting_copy.as_ref().is_some_and(is_replaced)
    }

    /// Notes that a copy asks to start. Returns when it first asked.
    fn note_copy(&mut self, now_ms: u64, recent_ms: u64) -> u64 {
        let known = self.waiting_copy.take();
        let known = known.filter(|copy| now_ms.saturating_sub(copy.last_ms) < recent_ms);
        let since_ms = known.map_or(now_ms, |copy| copy.since_ms);
        self.waiting_copy = Some(WaitingCopy { since_ms, last_ms: now_ms, reason: String::new() });
        since_ms
    }
}

impl Scheduler {
    /// Decides whether a store may start from a data directory. The change must be committed before
    /// the store learns the verdict.
    pub fn check_directory(
        &mut self,
        request: &CheckDirectoryRequest,
        now_ms: u64,
    ) -> Result<(Change, CheckDirectoryResponse), Error> {
        let now_ms = self.time.observe(now_ms);
        let id = StoreId::new(request.store_id);
        let silence_ms = self.settings.store_disconnect_ms;
        let mut change = Change::default();
        let Some(store) = self.stores.get_mut(id) else { return Ok(Default::default()) };
        // After a recovery a removed store has peers, which must not be opened.
        if store.is_tombstone() {
            let verdict = Verdict::End.into();
            let reason = Error::StoreTombstone(id).to_string();
            return Ok((change, CheckDirectoryResponse { header: None, verdict, reason }));
        }
        if store.has_started_from(&request.incarnations) {
            store.waiting_copy = None;
            return Ok(Default::default());
        }
        let since_ms = store.note_copy(now_ms, silence_ms);
        let store = store.clone();
        let copy = format!("this data directory is an older copy of the one of store {id}");
        let (verdict, reason) = if store.last_heartbeat_ms > since_ms + HEARTBEAT_DELAY_MS {
            let reason = format!(
                "{copy}, which runs at {}. Give this process an empty data directory, then it joins \
                 as a new store",
                store.meta.address
            );
            (Verdict::End, reason)
        } else if now_ms < since_ms + silence_ms || store.is_alive(now_ms, silence_ms) {
            (Verdict::Wait, format!("{copy}: waiting to see which stores are up"))
        } else if let Some(region) = self.region_that_needs(id, since_ms + silence_ms) {
            let reason = format!(
                "{copy}, and without this store region {region} has no majority, as far as is known. \
                 Start the other stores. If all of them were put back from one backup, let each of \
                 them start: flotilla store restore {id}"
            );
            (Verdict::Wait, reason)
        } else {
            if !store.is_lost() {
                // The right directory may still exist and return, unless the store was leaving.
                let state =
                    if store.is_leaving() { StateChange::MarkLost } else { StateChange::Replace };
                let meta = with_state(store.meta.clone(), state);
                change.put(Record::Store(meta));
            }
            let reason = format!(
                "{copy}. The other stores have all its regions, so it is erased and joins as a new \
                 store"
            );
            (Verdict::Erase, reason)
        };
        if let Some(store) = self.stores.get_mut(id) {
            // This copy exits, so forget its wait: the next copy is checked from the start.
            store.waiting_copy.take_if(|_| verdict == Verdict::End);
            if let Some(copy) = &mut store.waiting_copy {
                copy.reason.clone_from(&reason);
            }
        }
        Ok((change, CheckDirectoryResponse { header: None, verdict: verdict.into(), reason }))
    }

    /// A region of which the other stores have no leader or no majority, or which has not reported
    /// yet: it may have any peers. `None` if there is none. Only stores that were heard of after
    /// `since_ms` count, and only peers that have the region's data.
    fn region_that_needs(&self, id: StoreId, since_ms: u64) -> Option<u64> {
        if let Some(info) = self.regions.unreported().next() {
            return Some(info.meta.id);
        }
        let goes_on = |info: &RegionInfo| {
            let is_up = |store: u64| {
                let known =
                    self.stores.get(store.into()).filter(|known| known.is_described_by(info));
                store != id.get() && known.is_some_and(|known| known.last_heartbeat_ms > since_ms)
            };
            let is_damaged = |id: u64| {
                let mut damaged = self.stores.damaged_peers(&info.meta);
                damaged.any(|damaged| damaged.peer.is_some_and(|peer| peer.id == id))
            };
            let has_data = |peer: &&metapb::Peer| {
                !is_down(info, peer.id) && !is_pending(info, peer.id) && !is_damaged(peer.id)
            };
            let voters = || info.meta.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
            let up = voters().filter(|peer| is_up(peer.store_id)).filter(has_data).count();
            info.leader.is_some_and(|leader| is_up(leader.store_id)) && up > voters().count() / 2
        };
        self.regions
            .entries_from(&[], usize::MAX)
            .find(|info| !goes_on(info))
            .map(|info| info.meta.id)
    }
}
