//! Linearizable reads on the caller's own thread.
//!
//! For every region that it leads, the store loop publishes a [`ReadDelegate`]: the region, the
//! term, and the lease. A read usually asks the store loop ([`crate::msg::ReadRequest`]), which
//! answers with a [`ReadPermit`] for one engine read once other stores have confirmed the lease.
//!
//! A read that comes with enough forwarded support gets its permit on the caller's thread.
//!
//! Nor does a read need the store loop if its lease holds by itself: that of a region's only voter
//! always does, and any other for a while if the store trusts its clock. The reader then checks the
//! lease, reads the engine, and checks the lease *again*. If the lease held at both times, it held
//! during the read, so no other leader can have acknowledged a write that the engine did not show.
//!
//! The loop invalidates a delegate before it acts on anything that ends the leadership or makes the
//! data inconsistent (a vote, a step-down, a snapshot installation).
//!
//! # Invariants
//! 1. A delegate is published only once all entries of earlier terms are applied. It never changes,
//!    except for its lease, its validity and its safe point; another term or epoch gets a new
//!    delegate.
//! 2. An invalid delegate never becomes valid again. Its safe point only rises.
//! 3. Each check compares the lease with the clock, so a process that was paused cannot use an
//!    expired lease.
//!
//! A long read takes a snapshot of the engine between the two checks, and reads it after them
//! ([`KeptGrant`]): the snapshot does not change, whatever becomes of the region.
//!
//! Tests: below, and `tests/store/reads.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use parking_lot::{Mutex, RwLock};
use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb;
use raft::Term;

use crate::error::RegionError;
use crate::read_load::{ReadCounters, ReadLoad, ReadMeter};
use crate::request_header::RequestHeader;
use crate::store_leases::{Lease, PingNumber};
use crate::summary::ChangeIndex;
use crate::time::Instant;

/// `lease_until_ns` of a delegate without a lease.
const NO_LEASE: u64 = 0;

/// What readers need to know about a region that this store leads.
#[derive(Debug)]
pub(crate) struct ReadDelegate {
    region: Arc<metapb::Region>,
    peer: PeerId,
    term: Term,
    valid: AtomicBool,
    lease: Mutex<Lease>,
    /// The end of the lease when it was last computed; renewals may have extended it since. It is
    /// written only under the lock of `lease`.
    lease_until_ns: AtomicU64,
    /// Whether the region is idle, so that the store loop must be told of a read.
    reports_next_read: AtomicBool,
    gc_safe_point: AtomicU64,
    /// The store of a full follower that the region needs for a majority; 0 if there is none.
    full_follower: AtomicU64,
    counters: ReadCounters,
}

impl ReadDelegate {
    pub(crate) fn new(region: Arc<metapb::Region>, peer: PeerId, term: Term) -> ReadDelegate {
        ReadDelegate {
            region,
            peer,
            term,
            valid: AtomicBool::new(true),
            lease_until_ns: AtomicU64::new(NO_LEASE),
            lease: Mutex::default(),
            reports_next_read: AtomicBool::new(false),
            gc_safe_point: AtomicU64::new(0),
            full_follower: AtomicU64::new(0),
            counters: ReadCounters::default(),
        }
    }

    fn set_lease(&self, lease: Lease) {
        let mut current = self.lease.lock();
        *current = lease;
        self.lease_until_ns.store(NO_LEASE, Ordering::SeqCst);
    }

    /// From now on reads at a lower timestamp are refused.
    pub(crate) fn raise_safe_point(&self, safe_point: u64) {
        self.gc_safe_point.fetch_max(safe_point, Ordering::SeqCst);
    }

    pub(crate) fn set_full_follower(&self, store: Option<StoreId>) {
        self.full_follower.store(store.map_or(0, StoreId::get), Ordering::Relaxed);
    }

    /// Makes all further checks fail.
    pub(crate) fn void(&self) {
        self.valid.store(false, Ordering::SeqCst);
        self.set_lease(Lease::default());
    }

    /// The next local read adds the region to [`ReadRegistry::take_read_regions`].
    pub(crate) fn report_next_read(&self) {
        self.reports_next_read.store(true, Ordering::Relaxed);
    }

    fn takes_report(&self) -> bool {
        let reports = &self.reports_next_read;
        reports.load(Ordering::Relaxed) && reports.swap(false, Ordering::Relaxed)
    }

    /// Reads since the last call, if there were any.
    pub(crate) fn take_load(&self) -> Option<ReadLoad> {
        self.counters.take()
    }

    fn has_lease(&self, now: Instant) -> bool {
        now.ns() < self.lease_until_ns.load(Ordering::SeqCst) || now < self.compute_lease_end()
    }

    /// Whether the answers to the pings after `last_ping` have confirmed the lease.
    pub(crate) fn is_confirmed(&self, last_ping: PingNumber) -> bool {
        self.lease.lock().is_confirmed(&self.region, self.peer, last_ping)
    }

    fn is_confirmed_by(&self, forwarded: &[u64]) -> bool {
        self.lease.lock().is_confirmed_by(&self.region, self.peer, forwarded)
    }

    pub(crate) fn can_be_confirmed(&self) -> bool {
        self.lease.lock().can_be_confirmed(&self.region, self.peer)
    }

    /// Whether this follower is among the most prompt ones, whose answers would confirm the lease.
    pub(crate) fn is_prompt(&self, follower: PeerId) -> bool {
        self.lease.lock().prompt_followers(&self.region, self.peer).any(|id| id == follower)
    }

    pub(crate) fn region(&self) -> &metapb::Region {
        &self.region
    }

    fn compute_lease_end(&self) -> Instant {
        let lease = self.lease.lock();
        let end = lease.end(&self.region, self.peer);
        self.lease_until_ns.store(end.ns(), Ordering::SeqCst);
        end
    }

    fn grant<'a>(self: &'a Arc<Self>, meter: &'a ReadMeter) -> Grant<'a> {
        Grant { region: &self.region, term: self.term, meter, delegate: self }
    }

    fn is_valid(&self) -> bool {
        self.valid.load(Ordering::SeqCst)
    }
}

/// The delegates of a store, shared by its loop and its readers.
#[derive(Debug, Default)]
pub(crate) struct ReadRegistry {
    delegates: RwLock<BTreeMap<RegionId, Arc<ReadDelegate>>>,
    read_regions: Mutex<Vec<RegionId>>,
    /// It lists the same regions as `delegates`.
    pub(crate) change_index: ChangeIndex,
}

impl ReadRegistry {
    pub(crate) fn new(change_index: ChangeIndex) -> ReadRegistry {
        ReadRegistry { change_index, ..ReadRegistry::default() }
    }

    /// Sets the lease of a published delegate.
    pub(crate) fn set_lease(&self, delegate: &ReadDelegate, lease: Lease) {
        self.change_index.set_lease(delegate.region.id.into(), &lease);
        delegate.set_lease(lease);
    }

    pub(crate) fn publish(&self, region: RegionId, delegate: Arc<ReadDelegate>) {
        self.change_index.publish(&delegate.region, delegate.peer, delegate.term);
        let old = self.delegates.write().insert(region, delegate);
        if let Some(old) = old {
            old.void();
        }
    }

    /// Invalidates and removes a region's delegate.
    pub(crate) fn withdraw(&self, region: RegionId) {
        self.change_index.withdraw(region);
        let old = self.delegates.write().remove(&region);
        if let Some(old) = old {
            old.void();
        }
    }

    /// Invalidates and removes all delegates.
    pub(crate) fn withdraw_all(&self) {
        let mut delegates = self.delegates.write();
        delegates.values().for_each(|delegate| delegate.void());
        delegates.keys().for_each(|region| self.change_index.withdraw(*region));
        delegates.clear();
    }

    /// The idle regions that were read since the last call.
    pub(crate) fn take_read_regions(&self) -> Vec<RegionId> {
        std::mem::take(&mut self.read_regions.lock())
    }

    fn find(&self, region: RegionId) -> Option<Arc<ReadDelegate>> {
        self.delegates.read().get(&region).cloned()
    }

    /// The delegate for a read on `store`, if it meets `condition`. This counts as activity.
    fn admit(
        &self,
        store: StoreId,
        header: &RequestHeader,
        condition: impl Fn(&ReadDelegate) -> bool,
    ) -> Result<Arc<ReadDelegate>, ReadMiss> {
        header.check_store(store).map_err(ReadMiss::Refused)?;
        let delegate = self.find(header.region).filter(|delegate| condition(delegate));
        let delegate = delegate.ok_or(ReadMiss::NoLease)?;
        header.check_peer(delegate.peer).map_err(ReadMiss::Refused)?;
        header.check_term(delegate.term).map_err(ReadMiss::Refused)?;
        // The store loop can answer with the regions that this one was split into.
        header.check_version(&delegate.region).map_err(|_| ReadMiss::NoLease)?;
        if delegate.takes_report() {
            self.read_regions.lock().push(header.region);
        }
        Ok(delegate)
    }

    /// The delegate for a read on `store` that the answers to pings can confirm.
    pub(crate) fn admit_to_pings(
        &self,
        store: StoreId,
        header: &RequestHeader,
    ) -> Option<Arc<ReadDelegate>> {
        self.admit(store, header, ReadDelegate::can_be_confirmed).ok()
    }
}

/// The region, term and meter of a permitted read.
#[derive(Clone, Copy, Debug)]
pub struct Grant<'a> {
    /// The region when the read was permitted.
    pub region: &'a Arc<metapb::Region>,
    /// The term in which this store leads the region.
    pub term: Term,
    /// Counts the keys and bytes that are read.
    pub meter: &'a ReadMeter,
    delegate: &'a Arc<ReadDelegate>,
}

impl Grant<'_> {
    /// Keeps the grant for a read that goes on after this one has ended, in an engine snapshot that
    /// was taken before. Its result counts only if this read succeeds.
    pub fn keep(&self) -> KeptGrant {
        KeptGrant(self.delegate.clone())
    }

    /// Versions of transactional data below this timestamp may be deleted. Call it *after* the
    /// engine's snapshot was taken: the snapshot then holds every version that a reader at this
    /// timestamp or later needs. A leader raises the value here before it proposes the safe point,
    /// hence before any deletion for it can be in a snapshot.
    pub fn gc_safe_point(&self) -> u64 {
        // The safe point must not be read before the engine's snapshot was taken.
        fence(Ordering::SeqCst);
        self.delegate.gc_safe_point.load(Ordering::SeqCst)
    }
}

/// Permission to go on reading an engine snapshot that was taken under a [`Grant`].
#[derive(Clone, Debug)]
pub struct KeptGrant(Arc<ReadDelegate>);

impl KeptGrant {
    /// Runs `read`, which must read nothing but the snapshot.
    pub fn read<T>(&self, read: impl FnOnce(Grant<'_>) -> T) -> T {
        let meter = self.0.counters.meter();
        let value = read(self.0.grant(&meter));
        self.0.counters.add(meter);
        value
    }
}

/// Permission to read a region once: this store's data contain every write that was acknowledged
/// before the read was requested.
#[derive(Clone, Debug)]
pub struct ReadPermit {
    /// The region when the permit was issued.
    pub region: Arc<metapb::Region>,
    delegate: Arc<ReadDelegate>,
}

impl ReadPermit {
    pub(crate) fn new(delegate: Arc<ReadDelegate>) -> ReadPermit {
        ReadPermit { region: delegate.region.clone(), delegate }
    }

    /// Runs `read` and fails if the region's data were replaced meanwhile, by a snapshot for
    /// example.
    pub fn read<T>(&self, read: impl FnOnce(&metapb::Region) -> T) -> Result<T, RegionError> {
        self.read_granted(|grant| read(grant.region))
    }

    /// Reads like [`ReadPermit::read`], and `read` reports on the meter what it found.
    pub fn read_granted<T>(&self, read: impl FnOnce(Grant<'_>) -> T) -> Result<T, RegionError> {
        let meter = self.delegate.counters.meter();
        let value = read(self.delegate.grant(&meter));
        self.delegate.counters.add(meter);
        fence(Ordering::SeqCst);
        if self.delegate.is_valid() { Ok(value) } else { Err(RegionError::StaleCommand) }
    }
}

/// Why the lease does not cover a read.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadMiss {
    /// Ask the store loop for a permit.
    NoLease,
    /// This store cannot serve the request.
    Refused(RegionError),
}

/// Serves reads by lease.
#[derive(Clone, Debug)]
pub struct LocalReader {
    store: StoreId,
    registry: Arc<ReadRegistry>,
}

impl LocalReader {
    /// A store with a full disk that a region led here needs for a majority. The caller must refuse
    /// new data then: the store gets all entries.
    pub fn full_follower(&self, region: RegionId) -> Option<StoreId> {
        let store = self.registry.find(region)?.full_follower.load(Ordering::Relaxed);
        (store != 0).then(|| store.into())
    }

    /// A reader of the regions in `registry`, which belongs to `store`.
    pub(crate) fn new(store: StoreId, registry: Arc<ReadRegistry>) -> LocalReader {
        LocalReader { store, registry }
    }

    /// Runs `read` if the region's lease covers it. `now` reads the monotonic clock that the store
    /// loop uses too; it is called before and after `read`. `read` runs at most once and must take
    /// all it needs from the engine (a value, or a snapshot to keep).
    pub fn read<T>(
        &self,
        header: &RequestHeader,
        now: impl Fn() -> Instant,
        read: impl FnOnce(&Arc<metapb::Region>) -> T,
    ) -> Result<T, ReadMiss> {
        self.read_granted(header, now, |grant| read(grant.region))
    }

    /// Reads like [`LocalReader::read`], and `read` reports on the meter what it found.
    pub fn read_granted<T>(
        &self,
        header: &RequestHeader,
        now: impl Fn() -> Instant,
        read: impl FnOnce(Grant<'_>) -> T,
    ) -> Result<T, ReadMiss> {
        self.read_while(header, |delegate| delegate.has_lease(now()), read)
    }

    /// Reads like [`LocalReader::read_granted`], but without a lease, so the data may be stale.
    /// Nothing may be answered from them until a write in the grant's term has succeeded, or the
    /// leadership was confirmed afterwards.
    pub fn read_unconfirmed<T>(
        &self,
        header: &RequestHeader,
        read: impl FnOnce(Grant<'_>) -> T,
    ) -> Result<T, ReadMiss> {
        self.read_while(header, ReadDelegate::is_valid, read)
    }

    /// Succeeds if a read would need no permit at `now`. It counts as no load.
    pub fn check_lease(&self, header: &RequestHeader, now: Instant) -> Result<(), ReadMiss> {
        self.registry.admit(self.store, header, |delegate| delegate.has_lease(now)).map(drop)
    }

    /// Permits a read if the support ids that came with its request confirm the lease. The caller
    /// must know that a server has added them.
    pub fn permit_by_support(&self, header: &RequestHeader, ids: &[u64]) -> Option<ReadPermit> {
        let is_confirmed = |delegate: &ReadDelegate| delegate.is_confirmed_by(ids);
        self.registry.admit(self.store, header, is_confirmed).ok().map(ReadPermit::new)
    }

    fn read_while<T>(
        &self,
        header: &RequestHeader,
        condition: impl Fn(&ReadDelegate) -> bool,
        read: impl FnOnce(Grant<'_>) -> T,
    ) -> Result<T, ReadMiss> {
        let delegate = self.registry.admit(self.store, header, &condition)?;
        let meter = delegate.counters.meter();
        let value = read(delegate.grant(&meter));
        delegate.counters.add(meter);
        // The engine must be read before the lease is checked again.
        fence(Ordering::SeqCst);
        if condition(&delegate) { Ok(value) } else { Err(ReadMiss::NoLease) }
    }
}

impl LocalReader {
    /// The regions whose leases hold at `now`, or were confirmed after `last_ping`, each with its
    /// leader's term. This is for checks and tests; it does not count as a read.
    pub fn leases(
        &self,
        last_ping: Option<PingNumber>,
        now: Instant,
    ) -> Vec<(Arc<metapb::Region>, Term)> {
        let delegates = self.registry.delegates.read();
        let leased = delegates.values().filter(|delegate| {
            delegate.has_lease(now) || last_ping.is_some_and(|ping| delegate.is_confirmed(ping))
        });
        leased.map(|delegate| (delegate.region.clone(), delegate.term)).collect()
    }

    /// The summaries of the store's regions.
    pub fn change_index(&self) -> &ChangeIndex {
        &self.registry.change_index
    }

    /// The region if this store leads it, as far as its loop has published.
    pub fn led_region(&self, region: RegionId) -> Option<Arc<metapb::Region>> {
        self.registry.find(region).map(|delegate| delegate.region.clone())
    }

    /// Whether this store still leads the region in this term and version, as far as its loop has
    /// published. Does not check the lease, so it does not permit reads: it is for requests that
    /// wait for a lock.
    pub fn leads(&self, region: RegionId, term: Term, version: u64) -> bool {
        self.registry.find(region).is_some_and(|delegate| {
            let epoch = delegate.region.region_epoch.unwrap_or_default();
            delegate.is_valid() && delegate.term == term && epoch.version == version
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn reader() -> (LocalReader, Arc<ReadDelegate>, RequestHeader) {
        let registry = Arc::new(ReadRegistry::default());
        let epoch = metapb::RegionEpoch { conf_ver: 1, version: 1 };
        let peers = vec![metapb::Peer { id: 3, ..Default::default() }];
        let region =
            metapb::Region { id: 7, peers, region_epoch: Some(epoch), ..Default::default() };
        let delegate = Arc::new(ReadDelegate::new(Arc::new(region), PeerId::from(3), Term(6)));
        registry.publish(RegionId::from(7), delegate.clone());
        let header = RequestHeader::new(RegionId::from(7), epoch);
        (LocalReader::new(StoreId::from(1), registry), delegate, header)
    }

    #[test]
    fn the_lease_is_checked_before_and_after_the_read() {
        let (reader, delegate, header) = reader();
        delegate.set_lease(Lease { limit: Instant::from_ms(100), ..Lease::default() });
        let clock = Cell::new(Instant::from_ms(99));
        assert_eq!(reader.read(&header, || clock.get(), |_| 1), Ok(1));
        let late = reader.read(&header, || clock.get(), |_| clock.set(Instant::from_ms(100)));
        assert_eq!(late, Err(ReadMiss::NoLease), "the process was paused while it read");
        let mut ran = false;
        let gone = reader.read(&header, || clock.get(), |_| ran = true);
        assert_eq!((gone, ran), (Err(ReadMiss::NoLease), false));
    }

    #[test]
    fn a_delegate_invalidated_during_the_read_refuses_it() {
        let (reader, delegate, header) = reader();
        delegate.set_lease(Lease { limit: Instant::from_ms(100), ..Lease::default() });
        let read = reader.read(&header, || Instant::ZERO, |_| reader.registry.withdraw_all());
        assert_eq!(read, Err(ReadMiss::NoLease));
        let permit = ReadPermit::new(delegate);
        assert_eq!(permit.read(|_| ()), Err(RegionError::StaleCommand));
    }

    #[test]
    fn leads_checks_term_and_version_and_validity() {
        let (reader, delegate, header) = reader();
        let leads = |term, version| reader.leads(header.region, Term(term), version);
        assert!(leads(6, 1), "with or without a lease");
        assert!(!leads(7, 1) && !leads(6, 2));
        assert!(!reader.leads(RegionId::from(8), Term(6), 1));
        delegate.void();
        assert!(!leads(6, 1));
    }

    #[test]
    fn the_header_is_checked() {
        let (reader, delegate, header) = reader();
        delegate.set_lease(Lease { limit: Instant::from_ms(100), ..Lease::default() });
        let read = |header: &RequestHeader| reader.read(header, || Instant::ZERO, |_| ());
        let other = RequestHeader { store: Some(StoreId::from(2)), ..header.clone() };
        assert!(matches!(read(&other), Err(ReadMiss::Refused(RegionError::StoreNotMatch { .. }))));
        let other = RequestHeader { peer: Some(PeerId::from(9)), ..header.clone() };
        assert!(matches!(read(&other), Err(ReadMiss::Refused(RegionError::MismatchPeerId { .. }))));
        let epoch = metapb::RegionEpoch { conf_ver: 1, version: 2 };
        let other = RequestHeader { epoch, ..header.clone() };
        assert_eq!(read(&other), Err(ReadMiss::NoLease), "the loop will say what it became");
        let other = RequestHeader { region: RegionId::from(8), ..header };
        assert_eq!(read(&other), Err(ReadMiss::NoLease), "unknown here: the loop will say why");
    }
}
