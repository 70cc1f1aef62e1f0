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

use std::collections::BTreeMap;

use proto::ids::StoreId;
use proto::limits::{ADDRESS_BYTES_MAX, STORE_LABELS_MAX};
use proto::metapb::{self, NodeState, StoreState};
use proto::pdpb;

use super::error::Error;
use super::store_state::{StateChange, with_state};
use super::waiting_copy::WaitingCopy;

#[derive(Clone, Debug, PartialEq)]
pub struct StoreInfo {
    /// What the store said when it registered, with the state the scheduler gave it.
    pub meta: metapb::Store,
    /// Its last heartbeat, if there was one since this scheduler started.
    pub stats: Option<pdpb::StoreStats>,
    /// When it was last heard of, in the caller's milliseconds.
    pub last_heartbeat_ms: u64,
    /// When it last registered; 0 if not since this scheduler started.
    pub(super) registered_ms: u64,
    /// Whether it asked for another address than the registered one and waits for it: it does not
    /// use the registered one any more.
    pub(super) is_moving: bool,
    pub(super) waiting_copy: Option<WaitingCopy>,
}

impl StoreInfo {
    /// The store's id.
    pub fn id(&self) -> StoreId {
        self.meta.id.into()
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.meta.state == StoreState::Tombstone as i32
    }

    /// Whether it was heard of within `down_ms`.
    pub fn is_alive(&self, now_ms: u64, down_ms: u64) -> bool {
        !self.is_tombstone() && now_ms.saturating_sub(self.last_heartbeat_ms) < down_ms
    }
}

/// All stores ever registered.
#[derive(Debug, Default)]
pub(super) struct Stores {
    by_id: BTreeMap<StoreId, StoreInfo>,
}

impl Stores {
    /// Applies a persisted record. A new store counts as just seen; for a known one only
    /// [`Self::touch`] and heartbeats update the time.
    pub(super) fn apply(&mut self, meta: metapb::Store, now_ms: u64) {
        match self.by_id.get_mut(&StoreId::new(meta.id)) {
            Some(store) => store.meta = meta,
            None => {
                let id = StoreId::new(meta.id);
                let store = StoreInfo {
                    meta,
                    stats: None,
                    last_heartbeat_ms: now_ms,
                    registered_ms: 0,
                    is_moving: false,
                    waiting_copy: None,
                };
                self.by_id.insert(id, store);
            }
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

    pub(super) fn get(&self, id: StoreId) -> Option<&StoreInfo> {
        self.by_id.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: StoreId) -> Option<&mut StoreInfo> {
        self.by_id.get_mut(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &StoreInfo> {
        self.by_id.values()
    }

    /// The peers of a region whose stores report that their data are wrong.
    pub(super) fn damaged_peers(
        &self,
        region: &metapb::Region,
    ) -> impl Iterator<Item = pdpb::DamagedPeer> {
        let reported = region.peers.iter().flat_map(move |peer| {
            let stats = self.get(peer.store_id.into()).and_then(|store| store.stats.as_ref());
            let damaged = stats.into_iter().flat_map(|stats| &stats.damaged_peers);
            damaged.filter(move |damaged| damaged.peer.is_some_and(|known| known.id == peer.id))
        });
        reported.copied()
    }

    /// Stores that can take part in the first regions.
    pub(super) fn serving(&self) -> impl Iterator<Item = StoreId> {
        let up = |store: &&StoreInfo| store.meta.state == StoreState::Up as i32;
        self.by_id.values().filter(up).map(StoreInfo::id)
    }

    /// Checks a registration. Returns the records to persist: the store's own, and that of a silent
    /// store whose address it takes.
    pub(super) fn register(
        &mut self,
        asked: metapb::Store,
        now_ms: u64,
        down_ms: u64,
    ) -> Result<Vec<metapb::Store>, Error> {
        validate(&asked)?;
        let id = StoreId::new(asked.id);
        let mut asked = asked;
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
        let mut records = match self.take_address(id, &asked.address, now_ms, down_ms) {
            Err(taken @ Error::AddressTaken { .. }) => {
                if let Some(store) = self.by_id.get_mut(&id) {
                    store.is_moving = store.meta.address != asked.address;
                }
                return Err(taken);
            }
            taken => taken?,
        };
        let known = self.by_id.get(&id);
        // Labels set by an administrator are kept unless the store sets them itself; a new store
        // inherits the labels of the store whose address it takes over.
        let before = known.or_else(|| {
            let of_address = |store: &&StoreInfo| store.meta.address == asked.address;
            self.by_id.values().rfind(of_address)
        });
        for label in before.iter().flat_map(|store| &store.meta.labels) {
            let same = |other: &metapb::StoreLabel| other.key == label.key;
            if !asked.labels.iter().any(same) && asked.labels.len() < STORE_LABELS_MAX {
                asked.labels.push(label.clone());
            }
        }
        let known = known.filter(|store| !store.is_replaced());
        let (state, node_state, physically_destroyed) = known
            .map_or((StoreState::Up as i32, NodeState::Serving as i32, false), |store| {
                (store.meta.state, store.meta.node_state, store.meta.physically_destroyed)
            });
        records.push(metapb::Store {
            state,
            node_state,
            physically_destroyed,
            last_heartbeat: 0,
            ..asked
        });
        Ok(records)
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
            let without = metapb::Store { address: String::new(), ..holder.meta.clone() };
            let takes_place = known.is_none_or(StoreInfo::is_replaced);
            records.push(match takes_place && !is_alive && !holder.is_leaving() {
                true => with_state(without, StateChange::Replace),
                false => without,
            });
        }
        Ok(records)
    }

    /// Applies a heartbeat; returns the state that the store should have.
    pub(super) fn heartbeat(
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
    let port = address.rsplit_once(':').and_then(|(host, port)| {
        let port = port.parse::<u16>().ok()?;
        (!host.is_empty() && port != 0).then_some(port)
    });
    if port.is_none() {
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

#[cfg(test)]
mod tests;
