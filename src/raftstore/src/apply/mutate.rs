//! Executes the mutations of a request: all of them or, if one is refused, none.

use bytes::{Bytes, BytesMut};
use engine::{Cf, Op};
use proto::limits::VALUE_BYTES_MAX;
use proto::metapb;

use super::error::ApplyError;
use super::hash::StateHash;
use super::region::{Context, RegionApply};
use crate::command::{Mutation, WriteResult};
use crate::keys::{Family, RawCf};
use crate::raw_value::{self, RawValue, UnixMs};

impl RegionApply {
    pub(super) fn mutate(
        &mut self,
        mutations: Vec<Mutation>,
        hash: &mut StateHash,
        context: &mut Context<'_>,
    ) -> Result<WriteResult, ApplyError> {
        let mut result = WriteResult::Applied;
        let mut safe_point = None;
        for mutation in mutations {
            match mutation {
                Mutation::Put { cf: Family::Raw(cf), key, value } => {
                    self.put_raw(cf, &key, value, None, context)?;
                }
                Mutation::PutExpiring { cf, key, value, expires_at } => {
                    self.put_raw(cf, &key, value, Some(expires_at), context)?;
                }
                Mutation::Put { cf, key, value } => {
                    let (cf, key) = self.engine_key(cf, &key)?;
                    context.batch.stage(Op::Put { cf, key, value });
                }
                Mutation::Delete { cf, key } => {
                    let (cf, key) = self.engine_key(cf, &key)?;
                    context.batch.stage(Op::Delete { cf, key });
                }
                Mutation::DeleteRange { cf, start, end } => {
                    let (start, end) = self.engine_range(cf, start, end);
                    context.batch.stage(Op::DeleteRange { cf: cf.cf(), start, end });
                }
                Mutation::RaiseSafePoint { safe_point: raised } => {
                    safe_point = safe_point.max(Some(raised));
                }
                Mutation::DeleteExpired { cf, key, now } => {
                    let (engine_cf, engine_key) = self.engine_key(cf.into(), &key)?;
                    let old = read_raw(&engine_key, context)?;
                    if old.is_some_and(|old| old.is_expired(now)) {
                        context.batch.stage(Op::Delete { cf: engine_cf, key: engine_key });
                    }
                }
                Mutation::Append { cf, key, value, now } => {
                    let old = self.read_alive(cf, &key, now, context)?;
                    let expires_at = old.as_ref().and_then(|old| old.expires_at);
                    match appended(old.map(|old| old.value), &value) {
                        Ok(value) => {
                            let value_bytes = value.len() as u64;
                            result = WriteResult::Appended { value_bytes };
                            self.put_raw(cf, &key, value, expires_at, context)?;
                        }
                        Err(reason) => {
                            context.batch.refuse();
                            return Ok(WriteResult::Refused { reason });
                        }
                    }
                }
                Mutation::CompareAndSwap { cf, key, expected, value, expires_at, now } => {
                    let previous = self.read_alive(cf, &key, now, context)?.map(|old| old.value);
                    let swapped = previous == expected;
                    if !swapped {
                        context.batch.refuse();
                        return Ok(WriteResult::Swapped { swapped, previous });
                    }
                    self.put_raw(cf, &key, value, expires_at, context)?;
                    result = WriteResult::Swapped { swapped, previous };
                }
            }
        }
        if let Some(safe_point) = safe_point {
            self.state.gc_safe_point = self.state.gc_safe_point.max(safe_point);
            hash.number(safe_point);
        }
        context.batch.staged().iter().for_each(|op| self.growth.add(op));
        context.batch.accept(hash);
        Ok(result)
    }

    fn put_raw(
        &self,
        cf: RawCf,
        key: &Bytes,
        value: Bytes,
        expires_at: Option<UnixMs>,
        context: &mut Context<'_>,
    ) -> Result<(), ApplyError> {
        let (cf, key) = self.engine_key(cf.into(), key)?;
        let value = raw_value::encode(value, expires_at);
        context.batch.stage(Op::Put { cf, key, value });
        Ok(())
    }

    /// Reads a raw value; one that has expired by the proposer's clock counts as missing.
    fn read_alive(
        &self,
        cf: RawCf,
        key: &Bytes,
        now: UnixMs,
        context: &mut Context<'_>,
    ) -> Result<Option<RawValue<Bytes>>, ApplyError> {
        let (_, key) = self.engine_key(cf.into(), key)?;
        Ok(read_raw(&key, context)?.and_then(|old| old.alive(now)))
    }

    /// The engine's column family and key. The proposer has checked that the key belongs to this
    /// region.
    fn engine_key(&self, family: Family, key: &Bytes) -> Result<(Cf, Bytes), ApplyError> {
        let metapb::Region { start_key, end_key, .. } = self.region();
        let position = family.position(key);
        let inside = position >= start_key && (end_key.is_empty() || position < end_key);
        if !inside {
            return Err(self.invalid_entry("it writes outside of the region"));
        }
        if cfg!(debug_assertions) && !family.is_well_formed(key) {
            return Err(self.invalid_entry("it writes a malformed key"));
        }
        Ok((family.cf(), family.engine_key(key)))
    }

    /// The engine's bounds of the part of `[start, end)` that belongs to this region.
    fn engine_range(&self, family: Family, start: Bytes, end: Bytes) -> (Bytes, Bytes) {
        let metapb::Region { start_key, end_key, .. } = self.region();
        let start = start.max(start_key.clone());
        let end = match (end.is_empty(), end_key.is_empty()) {
            (true, _) => end_key.clone(),
            (false, true) => end,
            (false, false) => end.min(end_key.clone()),
        };
        family.bounds(&start, &end)
    }
}

/// Reads a raw value, expired or not.
fn read_raw(key: &[u8], context: &mut Context<'_>) -> Result<Option<RawValue<Bytes>>, ApplyError> {
    let stored = context.batch.read(context.engine, key)?;
    let decoded = stored.map(raw_value::decode).transpose();
    decoded.map_err(|error| ApplyError::from(engine::Error::from(error)))
}

/// Returns the value after an append, or the reason why it is refused.
fn appended(old: Option<Bytes>, added: &Bytes) -> Result<Bytes, String> {
    let old = old.unwrap_or_default();
    let size_bytes = old.len() + added.len();
    if size_bytes > VALUE_BYTES_MAX {
        // Sessions store this text, and the state hash depends on it: never change it.
        return Err(format!("value would have {size_bytes} bytes; the limit is {VALUE_BYTES_MAX}"));
    }
    if old.is_empty() {
        return Ok(added.clone());
    }
    let mut value = BytesMut::with_capacity(size_bytes);
    value.extend_from_slice(&old);
    value.extend_from_slice(added);
    Ok(value.freeze())
}
