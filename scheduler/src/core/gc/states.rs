//! Garbage collection as PD's clients see it.
//!
//! | PD | here |
//! |---|---|
//! | transaction safe point | the safe point |
//! | GC safe point | the resolved part of it |
//! | GC barrier, service safe point | a barrier |
//! | service safe point of `gc_worker` | the safe point |
//!
//! PD leaves garbage collection to its clients; here a store runs it, and waits for a client that
//! has asked for a safe point. A target that is reached already is no error, unlike in PD: the
//! store may have passed it before the client's first call.

use proto::barriers::COLLECTOR;
use proto::pdpb;

use super::Barrier;
use crate::core::{Change, Error, Scheduler};

/// PD's id for a client without a key space.
const NO_KEYSPACE: u32 = u32::MAX;
/// PD treats larger ids like [`NO_KEYSPACE`].
const KEYSPACE_ID_MAX: u32 = 0x00ff_ffff;
/// PD's time to live of a barrier that never expires.
const FOREVER: i64 = i64::MAX;

/// Refuses the id of a key space that does not exist.
fn check_keyspace(scope: Option<pdpb::KeyspaceScope>) -> Result<(), Error> {
    match scope.map_or(NO_KEYSPACE, |scope| scope.keyspace_id) {
        id @ 1..=KEYSPACE_ID_MAX => Err(Error::Refused(format!("there is no key space {id}"))),
        _ => Ok(()),
    }
}

fn barrier_info(name: &str, barrier: &Barrier, now_ms: u64) -> pdpb::GcBarrierInfo {
    let seconds = barrier.until_ms.saturating_sub(now_ms) / 1000;
    let ttl_seconds = match barrier.until_ms {
        u64::MAX => FOREVER,
        _ => i64::try_from(seconds).unwrap_or(FOREVER),
    };
    pdpb::GcBarrierInfo { barrier_id: name.to_owned(), barrier_ts: barrier.timestamp, ttl_seconds }
}

impl Scheduler {
    /// Only versions that no snapshot at or above this timestamp can see are removed.
    fn gc_safe_point(&self) -> u64 {
        self.gc_progress.resolved.min(self.safe_point)
    }

    /// The state of a client without a key space.
    fn gc_state(&self, exclude_barriers: bool, now_ms: u64) -> pdpb::GcState {
        let barriers = self.barriers.0.iter().filter(|(name, barrier)| {
            !exclude_barriers && *name != COLLECTOR && barrier.until_ms > now_ms
        });
        pdpb::GcState {
            keyspace_scope: Some(pdpb::KeyspaceScope { keyspace_id: NO_KEYSPACE }),
            is_keyspace_level_gc: false,
            txn_safe_point: self.safe_point,
            gc_safe_point: self.gc_safe_point(),
            gc_barriers: barriers
                .map(|(name, barrier)| barrier_info(name, barrier, now_ms))
                .collect(),
        }
    }

    pub fn get_gc_state(
        &self,
        request: &pdpb::GetGcStateRequest,
        now_ms: u64,
    ) -> Result<pdpb::GetGcStateResponse, Error> {
        check_keyspace(request.keyspace_scope)?;
        let gc_state = Some(self.gc_state(request.exclude_gc_barriers, now_ms));
        Ok(pdpb::GetGcStateResponse { header: None, gc_state })
    }

    /// As in PD, the default key space is listed without numbers: it has no state of its own.
    pub fn all_gc_states(
        &self,
        exclude_barriers: bool,
        now_ms: u64,
    ) -> pdpb::GetAllKeyspacesGcStatesResponse {
        let default = pdpb::GcState {
            keyspace_scope: Some(pdpb::KeyspaceScope::default()),
            ..pdpb::GcState::default()
        };
        let gc_states = vec![self.gc_state(exclude_barriers, now_ms), default];
        pdpb::GetAllKeyspacesGcStatesResponse { header: None, gc_states }
    }

    /// Advances the safe point as far as barriers allow.
    pub fn advance_txn_safe_point(
        &mut self,
        request: &pdpb::AdvanceTxnSafePointRequest,
        now_ms: u64,
    ) -> Result<(Change, pdpb::AdvanceTxnSafePointResponse), Error> {
        check_keyspace(request.keyspace_scope)?;
        let (change, reached) = self.collect_up_to(request.target, now_ms)?;
        let blocker_description = match self.barriers.first(self.aged(now_ms), now_ms) {
            Some((name, timestamp)) if reached < request.target => {
                format!("barrier {name:?} at {timestamp}")
            }
            _ => String::new(),
        };
        let response = pdpb::AdvanceTxnSafePointResponse {
            header: None,
            old_txn_safe_point: self.safe_point,
            new_txn_safe_point: reached,
            blocker_description,
        };
        Ok((change, response))
    }

    /// Checks that the target does not exceed the safe point. Changes nothing: the versions are
    /// collected once the store that runs garbage collection has resolved the locks itself.
    pub fn advance_gc_safe_point(
        &self,
        request: &pdpb::AdvanceGcSafePointRequest,
    ) -> Result<pdpb::AdvanceGcSafePointResponse, Error> {
        check_keyspace(request.keyspace_scope)?;
        let target = request.target;
        let safe_point = self.safe_point;
        if target > safe_point {
            let reason = format!("{target} exceeds the transaction safe point, {safe_point}");
            return Err(Error::invalid("target", reason));
        }
        let old_gc_safe_point = self.gc_safe_point();
        let new_gc_safe_point = old_gc_safe_point.max(target);
        Ok(pdpb::AdvanceGcSafePointResponse { header: None, old_gc_safe_point, new_gc_safe_point })
    }

    pub fn set_gc_barrier(
        &mut self,
        request: &pdpb::SetGcBarrierRequest,
        now_ms: u64,
    ) -> Result<(Change, pdpb::SetGcBarrierResponse), Error> {
        check_keyspace(request.keyspace_scope)?;
        let pdpb::SetGcBarrierRequest { barrier_id, barrier_ts, ttl_seconds, .. } = request;
        check_barrier_name(barrier_id)?;
        if *ttl_seconds <= 0 {
            return Err(Error::invalid("ttl_seconds", "must be greater than 0"));
        }
        let (change, granted) =
            self.set_barrier(barrier_id.as_bytes(), *barrier_ts, *ttl_seconds, now_ms)?;
        if !granted {
            return Err(self.too_late(barrier_id));
        }
        let info = pdpb::GcBarrierInfo {
            barrier_id: barrier_id.clone(),
            barrier_ts: *barrier_ts,
            ttl_seconds: *ttl_seconds,
        };
        Ok((change, pdpb::SetGcBarrierResponse { header: None, new_barrier_info: Some(info) }))
    }

    pub fn delete_gc_barrier(
        &mut self,
        request: &pdpb::DeleteGcBarrierRequest,
        now_ms: u64,
    ) -> Result<(Change, pdpb::DeleteGcBarrierResponse), Error> {
        check_keyspace(request.keyspace_scope)?;
        let name = &request.barrier_id;
        check_barrier_name(name)?;
        let known = self.barriers.0.get(name).filter(|barrier| barrier.until_ms > now_ms);
        let deleted_barrier_info = known.map(|barrier| barrier_info(name, barrier, now_ms));
        let (change, _) = self.set_barrier(name.as_bytes(), 0, 0, now_ms)?;
        Ok((change, pdpb::DeleteGcBarrierResponse { header: None, deleted_barrier_info }))
    }

    /// Sets a barrier or, for the service `gc_worker`, advances the safe point.
    pub fn update_service_safe_point(
        &mut self,
        request: pdpb::UpdateServiceGcSafePointRequest,
        now_ms: u64,
    ) -> Result<(Change, pdpb::UpdateServiceGcSafePointResponse), Error> {
        let pdpb::UpdateServiceGcSafePointRequest { service_id, ttl, safe_point, .. } = request;
        let (change, ttl, min_safe_point) = if service_id == COLLECTOR && ttl > 0 {
            if ttl != FOREVER {
                return Err(Error::invalid("TTL", format!("must be {FOREVER} for {COLLECTOR}")));
            }
            let (change, reached) = self.collect_up_to(safe_point, now_ms)?;
            (change, ttl, reached)
        } else {
            let (change, granted) = self.set_barrier(&service_id, safe_point, ttl, now_ms)?;
            (change, if granted { ttl } else { 0 }, self.safe_point)
        };
        let response = pdpb::UpdateServiceGcSafePointResponse {
            header: None,
            service_id,
            ttl,
            min_safe_point,
        };
        Ok((change, response))
    }
}

fn check_barrier_name(name: &str) -> Result<(), Error> {
    match name {
        COLLECTOR => Err(Error::invalid("barrier_id", format!("{COLLECTOR} is reserved"))),
        _ => Ok(()),
    }
}
