//! Administrators' changes of stores: drain, remove, replace, label, restore, exclude.

use bytes::Bytes;
use proto::flotillapb::change_store_request::{
    Change as StoreChange, Drain, Label, Remove, Replace,
};
use proto::flotillapb::{ChangeStoreRequest, ChangeStoreResponse};
use proto::ids::{RegionId, StoreId};
use proto::limits::STORE_LABELS_MAX;
use proto::metapb;

use crate::core::cluster::region_info::RegionInfo;
use crate::core::cluster::store::{
    StateChange, StoreCondition, StoreInfo, condition_name, with_state,
};
use crate::core::error::refused;
use crate::core::record::Record;
use crate::core::{Change, Error, Scheduler};

/// Largest size of a label's key, and of its value.
const LABEL_BYTES_MAX: usize = 64;
/// The regions that one step of a restore looks at. Each step is one write.
const FORGOTTEN_REGIONS_PER_STEP: usize = 1024;

impl Scheduler {
    pub fn change_store(
        &mut self,
        request: ChangeStoreRequest,
        unix_ms: u64,
    ) -> Result<(Change, ChangeStoreResponse), Error> {
        let now_ms = self.time.observe(unix_ms);
        let id = StoreId::new(request.store_id);
        let store = self.member_store(id)?.clone();
        let mut change = Change::default();
        let records = match request.change {
            Some(StoreChange::Drain(request)) => vec![self.drain(&store, request, now_ms)?],
            Some(StoreChange::Remove(request)) => vec![self.remove(&store, request, now_ms)?],
            Some(StoreChange::Replace(request)) => self.replace(&store, request, now_ms)?,
            Some(StoreChange::Label(request)) => vec![label(&store, request)?],
            Some(StoreChange::Exclude(_)) => {
                self.check_disconnected(&store, now_ms)?;
                vec![with_state(store.meta.clone(), StateChange::Remove)]
            }
            // The incarnation is cleared; the store's next start registers a new one. The caller
            // has taken all steps of `forget_epochs` before.
            Some(StoreChange::Restore(_)) => {
                // The writes since the copy may be lost.
                self.open_break_of_copy(id, &mut change)?;
                vec![metapb::Store { incarnation: 0, ..store.meta.clone() }]
            }
            None => return Err(Error::invalid("change", "must be set")),
        };
        let after = StoreInfo { meta: records[0].clone(), ..store };
        for record in records {
            change.put(Record::Store(record));
        }
        let store = Some(self.store_view(&after, now_ms));
        Ok((change, ChangeStoreResponse { header: None, store }))
    }

    fn member_store(&self, id: StoreId) -> Result<&StoreInfo, Error> {
        let store = self.stores.get(id).ok_or(Error::StoreUnknown(id))?;
        if store.is_tombstone() {
            return Err(Error::StoreTombstone(id));
        }
        Ok(store)
    }

    /// Prepares the restore of a store, for some regions from a key on. Returns the key for the
    /// next step, if one is needed.
    ///
    /// Restored stores have older epochs and terms: their reports would be rejected, and peers that
    /// were moved since would destroy themselves. So all regions are learned anew, except those
    /// that another running store leads. If the steps break off, the next reports undo them.
    pub fn forget_epochs(
        &mut self,
        restored: StoreId,
        from: &[u8],
        unix_ms: u64,
    ) -> Result<(Change, Option<Bytes>), Error> {
        let now_ms = self.time.observe(unix_ms);
        self.member_store(restored)?;
        let (slice, next_key) = self.regions.slice_from(from, FORGOTTEN_REGIONS_PER_STEP);
        let outdated = slice.into_iter().filter(|info| self.is_outdated(info, restored, now_ms));
        let outdated: Vec<RegionId> = outdated.map(RegionInfo::id).collect();

        let mut change = Change::default();
        for meta in self.regions.reset_epochs(&outdated) {
            // A new range is saved only together with those of its neighbours.
            match self.unsaved.get_mut(&RegionId::from(meta.id)) {
                Some(unsaved) => *unsaved = Some(meta),
                None => change.put(Record::Region(meta)),
            }
        }
        Ok((change, next_key))
    }

    /// Whether something is known of a region that the restore of a store may contradict.
    fn is_outdated(&self, info: &RegionInfo, restored: StoreId, now_ms: u64) -> bool {
        let Some(leader) = info.leader_store() else {
            return info.epoch() != metapb::RegionEpoch::default();
        };
        let Some(store) = self.stores.get(leader) else { return true };
        store.id() == restored
            || store.is_disconnected(&self.settings, now_ms)
            || !store.is_described_by(info)
    }

    fn drain(
        &self,
        store: &StoreInfo,
        request: Drain,
        now_ms: u64,
    ) -> Result<metapb::Store, Error> {
        let id = store.id();
        if request.cancel {
            if !store.is_leaving() {
                return refused(format!("store {id} is not being drained"));
            }
            if store.is_lost()
                && store.heartbeat_age_ms(now_ms) >= self.settings.store_disconnect_ms
            {
                return refused(format!("store {id} was given up and is not heard of"));
            }
            return Ok(with_state(store.meta.clone(), StateChange::Serve));
        }
        if store.is_lost() {
            return refused(format!("store {id} was given up: its peers are being replaced"));
        }
        let serves = |other: &StoreInfo| {
            other.id() != id
                && matches!(
                    other.condition(&self.settings, now_ms),
                    StoreCondition::Up | StoreCondition::Disconnected
                )
        };
        if !self.stores.iter().any(serves) {
            return refused(format!("no store is left that could take the peers of store {id}"));
        }
        Ok(with_state(store.meta.clone(), StateChange::Drain))
    }

    fn remove(
        &self,
        store: &StoreInfo,
        request: Remove,
        now_ms: u64,
    ) -> Result<metapb::Store, Error> {
        let id = store.id();
        let Some(reason) = self.why_not_empty(id) else {
            return Ok(with_state(store.meta.clone(), StateChange::Remove));
        };
        if !request.lost {
            return refused(format!(
                "{reason}: drain it first; if it will never return, remove it as lost"
            ));
        }
        self.check_disconnected(store, now_ms)?;
        Ok(with_state(store.meta.clone(), StateChange::MarkLost))
    }

    /// Marks a store as lost. Returns its record, followed by that of the new store if the request
    /// names one. The address becomes free at once; a store that registers with it inherits the
    /// labels.
    fn replace(
        &self,
        store: &StoreInfo,
        request: Replace,
        now_ms: u64,
    ) -> Result<Vec<metapb::Store>, Error> {
        self.check_disconnected(store, now_ms)?;
        let mut records = vec![with_state(store.meta.clone(), StateChange::MarkLost)];
        if request.new_store_id == 0 {
            return Ok(records);
        }
        let id = StoreId::new(request.new_store_id);
        if id == store.id() {
            return refused(format!("store {id} cannot take its own place"));
        }
        let new_store = self.stores.get(id).ok_or(Error::StoreUnknown(id))?;
        let condition = new_store.condition(&self.settings, now_ms);
        if condition != StoreCondition::Up {
            let condition = condition_name(condition);
            return refused(format!("store {id} is {condition}: it cannot take a place"));
        }
        let mut meta = new_store.meta.clone();
        for label in &store.meta.labels {
            if !meta.labels.iter().any(|known| known.key == label.key) {
                meta.labels.push(label.clone());
            }
        }
        records.push(meta);
        Ok(records)
    }

    fn check_disconnected(&self, store: &StoreInfo, now_ms: u64) -> Result<(), Error> {
        let id = store.id();
        let heartbeat_age_ms = store.heartbeat_age_ms(now_ms);
        let wanted_ms = self.settings.store_disconnect_ms;
        if heartbeat_age_ms < wanted_ms {
            return refused(format!(
                "store {id} was heard of {heartbeat_age_ms} ms ago, so it is not lost: drain it, or stop it and \
                 wait {wanted_ms} ms"
            ));
        }
        Ok(())
    }
}

fn label(store: &StoreInfo, request: Label) -> Result<metapb::Store, Error> {
    let mut meta = store.meta.clone();
    for name in &request.remove {
        let before = meta.labels.len();
        meta.labels.retain(|label| label.key != *name);
        if meta.labels.len() == before {
            return refused(format!("store {} has no label {name:?}", meta.id));
        }
    }
    for label in request.labels {
        let sound = |text: &str| !text.is_empty() && text.len() <= LABEL_BYTES_MAX;
        if !sound(&label.key) || !sound(&label.value) || label.key.contains(',') {
            let reason = format!(
                "{:?} = {:?}: name and value have 1 to {LABEL_BYTES_MAX} bytes, the name no comma",
                label.key, label.value
            );
            return Err(Error::invalid("labels", reason));
        }
        match meta.labels.iter_mut().find(|known| known.key == label.key) {
            Some(known) => known.value = label.value,
            None => meta.labels.push(label),
        }
    }
    if meta.labels.len() > STORE_LABELS_MAX {
        let reason = format!("{} labels, more than {STORE_LABELS_MAX}", meta.labels.len());
        return Err(Error::invalid("labels", reason));
    }
    Ok(meta)
}
