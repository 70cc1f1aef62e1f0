//! Registered stores and their heartbeats.
//!
//! A store is identified by the id in its data directory; its address may change with every start.
//! Registrations are persisted, heartbeat times are not: after a restart every store counts as just
//! seen.
//!
//! **Addresses.** An address belongs to the store that registered it last. Another store gets it
//! once the owner was silent for some seconds, or has itself asked for another one. The owner then
//! has no address, and stays a member: it registers again when it starts.
//!
//! **Replacement.** A store that registers for the first time, at the address of a silent one, is
//! taken for a new disk of the same machine: the peers of the silent store are replaced at once. It
//! remains a member until the last of them is replaced and it was silent for `max_store_down_ms`.
//! If it returns before that, it goes on, and the store that had taken its place is replaced in
//! turn.
//!
//! **States.** A store is *disconnected* after a silence of `store_disconnect_ms`, and then gets no
//! new replicas. After `max_store_down_ms` it is *down*, and its replicas are replaced. A
//! *draining* store serves while its replicas move away. An *offline* one was given up, and its
//! replicas are replaced. The id of a removed store is never used again.

use std::collections::BTreeMap;

use proto::ids::StoreId;
use proto::internalpb::Machine;
use proto::limits::{ADDRESS_BYTES_MAX, STORE_LABELS_MAX};
use proto::metapb::{self, NodeState, StoreState};
use proto::pdpb;

use super::machine_use::MachineUse;
use super::store::{StateChange, StoreInfo, with_state};
use crate::core::error::Error;

/// All stores ever registered.
#[derive(Debug, Default)]
pub(crate) struct Stores {
    by_id: BTreeMap<StoreId, StoreInfo>,
}

impl Stores {
    /// Applies a persisted record. A new store counts as just seen; for a known one only
    /// [`Self::touch`] and heartbeats update the time.
    pub(crate) fn apply(&mut self, meta: metapb::Store, now_ms: u64) {
        match self.by_id.get_mut(&StoreId::new(meta.id)) {
            Some(store) => store.meta = meta,
            None => {
                let id = StoreId::new(meta.id);
                let store = StoreInfo {
                    meta,
                    stats: None,
                    problem_requests: Vec::new(),
                    last_heartbeat_ms: now_ms,
                    registered_ms: 0,
                    known_since_ms: now_ms,
                    is_moving: false,
                    waiting_copy: None,
                    machine: MachineUse::default(),
                };
                self.by_id.insert(id, store);
            }
        }
    }

    /// Lets the silence of all stores begin now.
    pub(crate) fn count_as_heard(&mut self, now_ms: u64) {
        for store in self.by_id.values_mut() {
            store.last_heartbeat_ms = now_ms;
        }
    }

    /// Notes that a store has registered.
    pub(super) fn touch(&mut self, id: StoreId, now_ms: u64) {
        if let Some(store) = self.by_id.get_mut(&id) {
            store.last_heartbeat_ms = now_ms;
            store.registered_ms = now_ms;
            store.is_moving = false;
            store.waiting_copy = None;
        }
    }

    pub(crate) fn get(&self, id: StoreId) -> Option<&StoreInfo> {
        self.by_id.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: StoreId) -> Option<&mut StoreInfo> {
        self.by_id.get_mut(&id)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &StoreInfo> {
        self.by_id.values()
    }

    /// The peers of a region whose stores report that their data are wrong.
    pub(crate) fn damaged_peers(
        &self,
        region: &metapb::Region,
    ) -> impl Iterator<Item = pdpb::DamagedPeer> {
        region.peers.iter().flat_map(move |peer| self.damage_reports(peer))
    }

    /// The reports of damage to a peer in the last heartbeat of its store.
    fn damage_reports(&self, peer: &metapb::Peer) -> impl Iterator<Item = pdpb::DamagedPeer> {
        let stats = self.get(peer.store_id.into()).and_then(|store| store.stats.as_ref());
        let reports = stats.into_iter().flat_map(|stats| &stats.damaged_peers).copied();
        reports.filter(move |report| matches!(report.peer, Some(damaged) if damaged.id == peer.id))
    }

    /// Stores that can take part in the first regions.
    pub(crate) fn serving(&self) -> impl Iterator<Item = StoreId> {
        let up = |store: &&StoreInfo| store.meta.state == StoreState::Up as i32;
        self.by_id.values().filter(up).map(StoreInfo::id)
    }

    /// Checks a registration. Returns the records to persist: the store's own, and that of a silent
    /// store whose address it takes.
    pub(crate) fn register(
        &mut self,
        mut asked: metapb::Store,
        now_ms: u64,
        down_ms: u64,
    ) -> Result<Vec<metapb::Store>, Error> {
        validate(&asked)?;
        let id = StoreId::new(asked.id);
        self.check_incarnation(&mut asked)?;
        let mut records = match self.take_address(id, &asked.address, now_ms, down_ms) {
            Err(taken @ Error::AddressTaken { .. }) => {
                if let Some(store) = self.by_id.get_mut(&id) {
                    store.is_moving = store.meta.address != asked.address;
                }
                return Err(taken);
            }
            other => other?,
        };
        self.inherit_labels(&mut asked);
        asked.last_heartbeat = 0;
        let own_record = match self.by_id.get(&id) {
            // A restart does not change the state, except that a replaced store serves again.
            Some(known) if !known.is_replaced() => metapb::Store {
                state: known.meta.state,
                node_state: known.meta.node_state,
                physically_destroyed: known.meta.physically_destroyed,
                ..asked
            },
            _ => with_state(asked, StateChange::Serve),
        };
        records.push(own_record);
        Ok(records)
    }

    /// Refuses a removed store, and one that runs on an older copy of its directory. Leaves in
    /// `asked` only the incarnation to record: its own, or the known one if it names none.
    fn check_incarnation(&self, asked: &mut metapb::Store) -> Result<(), Error> {
        let id = StoreId::new(asked.id);
        let mut incarnations = std::mem::take(&mut asked.earlier_incarnations);
        incarnations.push(asked.incarnation);
        match self.by_id.get(&id) {
            Some(known) if known.is_tombstone() => return Err(Error::StoreTombstone(id)),
            Some(known) if asked.incarnation == 0 => asked.incarnation = known.meta.incarnation,
            Some(known) if !known.has_started_from(&incarnations) => {
                return Err(Error::DirectoryCopied(id));
            }
            _ => {}
        }
        Ok(())
    }

    /// Keeps the labels that an administrator has set, unless the store sets them itself. A new
    /// store inherits the labels of the store whose address it takes over.
    fn inherit_labels(&self, asked: &mut metapb::Store) {
        let predecessor = match self.by_id.get(&StoreId::new(asked.id)) {
            Some(known) => Some(known),
            None => self.by_id.values().rfind(|store| store.meta.address == asked.address),
        };
        let Some(predecessor) = predecessor else { return };
        for label in &predecessor.meta.labels {
            let is_set = asked.labels.iter().any(|own| own.key == label.key);
            if !is_set && asked.labels.len() < STORE_LABELS_MAX {
                asked.labels.push(label.clone());
            }
        }
    }

    /// Takes an address from the stores that have it, for store `id`. Returns their new records.
    fn take_address(
        &self,
        id: StoreId,
        address: &str,
        now_ms: u64,
        down_ms: u64,
    ) -> Result<Vec<metapb::Store>, Error> {
        let known = self.by_id.get(&id);
        let has_address = |store: &&StoreInfo| {
            store.id() != id
                && !store.is_tombstone()
                && !store.is_given_up()
                && store.meta.address == address
        };
        let mut records = Vec::new();
        for holder in self.by_id.values().filter(has_address) {
            let holder_id = holder.id();
            if known.is_some_and(StoreInfo::is_given_up) {
                return Err(Error::Refused(format!(
                    "store {id} was given up, and store {holder_id} has its address {address} now"
                )));
            }
            let is_alive = holder.is_alive(now_ms, down_ms);
            if is_alive && !holder.is_moving {
                return Err(Error::AddressTaken {
                    address: address.to_owned(),
                    holder: holder_id,
                    store: id,
                    age_ms: now_ms.saturating_sub(holder.last_heartbeat_ms),
                });
            }
            let mut record = metapb::Store { address: String::new(), ..holder.meta.clone() };
            let takes_place = known.is_none_or(StoreInfo::is_replaced);
            if takes_place && !is_alive && !holder.is_leaving() {
                record = with_state(record, StateChange::Replace);
            }
            records.push(record);
        }
        Ok(records)
    }

    /// Applies a heartbeat; returns the state that the store should have.
    pub(crate) fn heartbeat(
        &mut self,
        stats: pdpb::StoreStats,
        now_ms: u64,
    ) -> Result<NodeState, Error> {
        let id = StoreId::new(stats.store_id);
        let store = self.by_id.get_mut(&id).ok_or(Error::StoreUnknown(id))?;
        if store.is_tombstone() {
            return Err(Error::StoreTombstone(id));
        }
        let registered = store.meta.incarnation;
        if stats.incarnation != registered && stats.incarnation != 0 {
            if registered == 0 {
                return Err(Error::StartUnknown(id));
            }
            return Err(Error::StartedAgain { store: id, address: store.meta.address.clone() });
        }
        if store.meta.address.is_empty() {
            return Err(Error::AddressLost(id));
        }
        store.last_heartbeat_ms = now_ms;
        store.stats = Some(stats);
        Ok(store.meta.node_state())
    }

    pub(crate) fn report_machine(&mut self, report: Machine, now_ms: u64) {
        if let Some(store) = self.by_id.get_mut(&StoreId::new(report.store_id)) {
            let rates = store.rates();
            let requests = rates.reads.per_second.saturating_add(rates.writes.per_second);
            store.machine.observe(report, requests, now_ms);
        }
    }
}

fn validate(store: &metapb::Store) -> Result<(), Error> {
    if store.id == 0 {
        return Err(Error::invalid("store.id", "must not be 0; ask AllocID for one"));
    }
    let address = &store.address;
    if address.len() > ADDRESS_BYTES_MAX {
        let reason = format!("{} bytes, more than {ADDRESS_BYTES_MAX}", address.len());
        return Err(Error::invalid("store.address", reason));
    }
    if !is_host_and_port(address) {
        return Err(Error::invalid("store.address", format!("{address:?} is not host:port")));
    }
    if store.labels.len() > STORE_LABELS_MAX {
        let reason = format!("{} labels, more than {STORE_LABELS_MAX}", store.labels.len());
        return Err(Error::invalid("store.labels", reason));
    }
    if store.state != StoreState::Up as i32 {
        return Err(Error::invalid("store.state", "a store registers as Up"));
    }
    Ok(())
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOWN_MS: u64 = 10_000;

    fn store(id: u64, address: &str) -> metapb::Store {
        metapb::Store { id, address: address.into(), ..Default::default() }
    }

    fn register(stores: &mut Stores, asked: metapb::Store, now_ms: u64) -> Result<(), Error> {
        let id = asked.id.into();
        for record in stores.register(asked, now_ms, DOWN_MS)? {
            stores.apply(record, now_ms);
        }
        stores.touch(id, now_ms);
        Ok(())
    }

    #[test]
    fn a_store_may_come_back_and_move() {
        let mut stores = Stores::default();
        register(&mut stores, store(1, "a:1"), 0).unwrap();
        register(&mut stores, store(1, "a:1"), 1).unwrap();
        register(&mut stores, store(1, "b:2"), 2).unwrap();
        assert_eq!(stores.get(1.into()).unwrap().meta.address, "b:2");
        assert_eq!(stores.serving().collect::<Vec<_>>(), [StoreId::new(1)]);
    }

    #[test]
    fn only_a_dead_stores_address_can_be_taken_over() {
        let mut stores = Stores::default();
        register(&mut stores, store(1, "a:1"), 0).unwrap();
        let error = register(&mut stores, store(2, "a:1"), DOWN_MS - 1).unwrap_err();
        assert_eq!(
            error.to_string(),
            "address a:1 belongs to store 1, heard of 9999 ms ago; \
             stop it or give store 2 another address; \
             if store 1 is gone for good, say: flotilla store replace 1"
        );
        assert!(stores.get(2.into()).is_none());
        register(&mut stores, store(2, "a:1"), DOWN_MS).unwrap();
        assert_eq!(stores.get(1.into()).unwrap().meta.state(), StoreState::Offline);
        assert_eq!(stores.serving().collect::<Vec<_>>(), [StoreId::new(2)]);
    }

    fn state(stores: &Stores, id: u64) -> (StoreState, &str) {
        let store = stores.get(id.into()).unwrap();
        (store.meta.state(), &store.meta.address)
    }

    #[test]
    fn a_replaced_store_that_returns_goes_on_and_its_successor_is_replaced() {
        let mut stores = Stores::default();
        register(&mut stores, store(1, "a:1"), 0).unwrap();
        register(&mut stores, store(2, "a:1"), DOWN_MS).unwrap();
        assert_eq!(state(&stores, 1), (StoreState::Offline, ""));
        let taken = register(&mut stores, store(1, "a:1"), DOWN_MS + 1).unwrap_err();
        assert!(matches!(taken, Error::AddressTaken { .. }), "{taken}");
        register(&mut stores, store(1, "a:1"), 2 * DOWN_MS).unwrap();
        assert_eq!(state(&stores, 1), (StoreState::Up, "a:1"));
        assert_eq!(state(&stores, 2), (StoreState::Offline, ""));
        // The successor has an address of its own: both are members.
        register(&mut stores, store(2, "a:2"), 2 * DOWN_MS).unwrap();
        assert_eq!(stores.serving().count(), 2);
    }

    #[test]
    fn a_store_that_was_given_up_stays_so() {
        let mut stores = Stores::default();
        register(&mut stores, store(1, "a:1"), 0).unwrap();
        let lost = with_state(stores.get(1.into()).unwrap().meta.clone(), StateChange::MarkLost);
        stores.apply(lost, 0);
        register(&mut stores, store(2, "a:1"), 0).unwrap();
        assert!(matches!(register(&mut stores, store(1, "a:1"), 0), Err(Error::Refused(_))));
        register(&mut stores, store(1, "a:3"), 0).unwrap();
        assert_eq!(state(&stores, 1), (StoreState::Offline, "a:3"));
    }

    #[test]
    fn the_owner_of_an_address_loses_it_but_not_its_membership() {
        let mut stores = Stores::default();
        register(&mut stores, store(1, "a:1"), 0).unwrap();
        register(&mut stores, store(2, "a:2"), 0).unwrap();
        register(&mut stores, store(1, "a:2"), DOWN_MS).unwrap();
        assert_eq!(state(&stores, 2), (StoreState::Up, ""));
        // If it still runs, it has to register again.
        let stats = pdpb::StoreStats { store_id: 2, ..Default::default() };
        assert_eq!(stores.heartbeat(stats, DOWN_MS), Err(Error::AddressLost(2.into())));
        register(&mut stores, store(2, "a:3"), DOWN_MS).unwrap();
        assert_eq!(state(&stores, 2), (StoreState::Up, "a:3"));
        assert_eq!(state(&stores, 1), (StoreState::Up, "a:2"));
    }

    #[test]
    fn two_stores_exchange_addresses_without_waiting() {
        let mut stores = Stores::default();
        register(&mut stores, store(1, "a:1"), 0).unwrap();
        register(&mut stores, store(2, "a:2"), 0).unwrap();
        let early = register(&mut stores, store(1, "a:2"), 1);
        assert!(matches!(early, Err(Error::AddressTaken { .. })), "{early:?}");
        register(&mut stores, store(2, "a:1"), 2).unwrap();
        assert_eq!(state(&stores, 1), (StoreState::Up, ""));
        register(&mut stores, store(1, "a:2"), 3).unwrap();
        assert_eq!((state(&stores, 1).1, state(&stores, 2).1), ("a:2", "a:1"));
    }

    #[test]
    fn only_the_directory_of_the_last_start_can_register() {
        let mut stores = Stores::default();
        let start = |incarnation, earlier_incarnations: &[u64]| metapb::Store {
            incarnation,
            earlier_incarnations: earlier_incarnations.to_vec(),
            ..store(1, "a:1")
        };
        let stats =
            |incarnation| pdpb::StoreStats { store_id: 1, incarnation, ..Default::default() };
        register(&mut stores, start(0, &[]), 0).unwrap();
        register(&mut stores, start(5, &[]), 0).unwrap();
        register(&mut stores, start(5, &[]), 0).unwrap();
        register(&mut stores, start(7, &[5, 6]), 0).unwrap();
        assert!(stores.get(1.into()).unwrap().meta.earlier_incarnations.is_empty());
        // A copy from before the last start.
        let refused = Err(Error::DirectoryCopied(1.into()));
        assert_eq!(register(&mut stores, start(8, &[5]), 0), refused);
        // The process of an earlier start ends; one of an earlier version goes on.
        assert!(matches!(stores.heartbeat(stats(5), 0), Err(Error::StartedAgain { .. })));
        assert_eq!(stores.heartbeat(stats(7), 0), Ok(NodeState::Serving));
        assert_eq!(stores.heartbeat(stats(0), 0), Ok(NodeState::Serving));
        // A store of an earlier version does not make the scheduler forget.
        register(&mut stores, start(0, &[]), 0).unwrap();
        assert_eq!(register(&mut stores, start(8, &[5]), 0), refused);
    }

    #[test]
    fn a_store_goes_on_when_the_scheduler_was_restored_from_a_backup() {
        let mut stores = Stores::default();
        let start = |incarnation, earlier_incarnations| metapb::Store {
            incarnation,
            earlier_incarnations,
            ..store(1, "a:1")
        };
        // The backup was made before the last two starts.
        register(&mut stores, start(5, vec![]), 0).unwrap();
        let stats = || pdpb::StoreStats { store_id: 1, incarnation: 7, ..Default::default() };
        assert!(matches!(stores.heartbeat(stats(), 0), Err(Error::StartedAgain { .. })));
        register(&mut stores, start(7, vec![5, 6]), 0).unwrap();
        assert_eq!(stores.heartbeat(stats(), 0), Ok(NodeState::Serving));
    }

    #[test]
    fn heartbeats_keep_a_store_alive_and_unknown_ones_are_refused() {
        let mut stores = Stores::default();
        register(&mut stores, store(1, "a:1"), 0).unwrap();
        let stats = |store_id| pdpb::StoreStats { store_id, ..Default::default() };
        assert_eq!(stores.heartbeat(stats(1), 5000), Ok(NodeState::Serving));
        assert_eq!(stores.heartbeat(stats(2), 0), Err(Error::StoreUnknown(2.into())));
        let one = stores.get(1.into()).unwrap();
        assert!(one.is_alive(14_999, DOWN_MS) && !one.is_alive(15_000, DOWN_MS));
        assert!(one.is_alive(4000, DOWN_MS), "a clock that fell back kills nobody");
        // A new registration keeps the statistics.
        register(&mut stores, store(1, "a:1"), 1).unwrap();
        assert!(stores.get(1.into()).unwrap().stats.is_some());
    }

    #[test]
    fn a_tombstone_stays_one() {
        let mut stores = Stores::default();
        let mut dead = store(1, "a:1");
        dead.state = StoreState::Tombstone as i32;
        stores.apply(dead, 0);
        let refused = Err(Error::StoreTombstone(1.into()));
        assert_eq!(register(&mut stores, store(1, "a:1"), 0), refused);
        let stats = pdpb::StoreStats { store_id: 1, ..Default::default() };
        assert_eq!(stores.heartbeat(stats, 0), Err(Error::StoreTombstone(1.into())));
        register(&mut stores, store(2, "a:1"), 0).unwrap();
    }

    #[test]
    fn bad_registrations_name_the_field() {
        let mut stores = Stores::default();
        let long = format!("{}:1", "h".repeat(ADDRESS_BYTES_MAX));
        for (asked, field) in [
            (store(0, "a:1"), "store.id"),
            (store(1, ""), "store.address"),
            (store(1, "a"), "store.address"),
            (store(1, ":1"), "store.address"),
            (store(1, "a:0"), "store.address"),
            (store(1, "a:port"), "store.address"),
            (store(1, &long), "store.address"),
            (
                metapb::Store { labels: vec![Default::default(); 33], ..store(1, "a:1") },
                "store.labels",
            ),
            (metapb::Store { state: 2, ..store(1, "a:1") }, "store.state"),
        ] {
            let error = register(&mut stores, asked, 0).unwrap_err();
            assert!(error.to_string().starts_with(field), "{error}");
        }
    }

    #[test]
    fn a_store_whose_start_is_not_recorded_registers_again() {
        let mut stores = Stores::default();
        register(&mut stores, store(1, "a:1"), 0).unwrap();
        let stats = || pdpb::StoreStats { store_id: 1, incarnation: 7, ..Default::default() };
        assert_eq!(stores.heartbeat(stats(), 0), Err(Error::StartUnknown(1.into())));
        register(&mut stores, metapb::Store { incarnation: 7, ..store(1, "a:1") }, 0).unwrap();
        assert_eq!(stores.heartbeat(stats(), 0), Ok(NodeState::Serving));
    }
}
