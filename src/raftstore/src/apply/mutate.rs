//! Executes the mutations of a request: all of them or, if one is refused, none.

use bytes::{Bytes, BytesMut};
use engine::{Cf, Engine, Op};
use proto::limits::VALUE_BYTES_MAX;
use proto::metapb;

use super::batch::ApplyBatch;
use super::error::ApplyError;
use super::hash::StateHash;
use super::region::{Context, RegionApply};
use crate::command::{RegionWrite, WriteResult};
use crate::keys::{Family, RawCf};
use crate::raw_value::{self, RawValue, UnixMs};

impl RegionApply {
    pub(super) fn mutate(
        &mut self,
        mutations: Vec<RegionWrite>,
        hash: &mut StateHash,
        context: &mut Context<'_>,
    ) -> Result<WriteResult, ApplyError> {
        let mut staging = Staging::new(self.region(), context.batch, context.engine);
        let staged = staging.stage(mutations);
        let safe_point = staging.safe_point;
        let result = match staged {
            Ok(Ok(result)) => result,
            Ok(Err(refusal)) => {
                context.batch.refuse();
                return Ok(refusal);
            }
            Err(MutateError::Engine(error)) => return Err(error.into()),
            Err(MutateError::Invalid(reason)) => return Err(self.invalid_entry(reason)),
        };
        if let Some(safe_point) = safe_point {
            self.state.gc_safe_point = self.state.gc_safe_point.max(safe_point);
            hash.number(safe_point);
        }
        context.batch.staged().iter().for_each(|op| self.growth.add(op));
        context.batch.accept(hash);
        Ok(result)
    }
}

/// Executes mutations without a log, as the standalone store does. It keeps no safe point. The
/// caller excludes other writers, and syncs the engine.
pub fn mutate_unreplicated(
    engine: &dyn Engine,
    mutations: Vec<RegionWrite>,
) -> Result<WriteResult, MutateError> {
    let all_keys = metapb::Region::default();
    let mut batch = ApplyBatch::default();
    let result = match Staging::new(&all_keys, &mut batch, engine).stage(mutations)? {
        Ok(result) => result,
        Err(refusal) => return Ok(refusal),
    };
    engine.write(&batch.into_staged())?;
    Ok(result)
}

/// Why mutations cannot be executed. The store must stop.
#[derive(Debug, thiserror::Error)]
pub enum MutateError {
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error("a request is invalid: {0}")]
    Invalid(&'static str),
}

/// Converts the mutations of one request into operations of the engine.
struct Staging<'a> {
    region: &'a metapb::Region,
    batch: &'a mut ApplyBatch,
    engine: &'a dyn Engine,
    /// The highest safe point that the mutations ask for.
    safe_point: Option<u64>,
}

impl<'a> Staging<'a> {
    fn new(region: &'a metapb::Region, batch: &'a mut ApplyBatch, engine: &'a dyn Engine) -> Self {
        Staging { region, batch, engine, safe_point: None }
    }

    /// The inner error is the result of a refused request, whose operations must be dropped.
    fn stage(
        &mut self,
        mutations: Vec<RegionWrite>,
    ) -> Result<Result<WriteResult, WriteResult>, MutateError> {
        let mut result = WriteResult::Applied;
        for mutation in mutations {
            match mutation {
                RegionWrite::Put { cf: Family::Raw(cf), key, value } => {
                    self.put_raw(cf, &key, value, None)?;
                }
                RegionWrite::PutExpiring { cf, key, value, expires_at } => {
                    self.put_raw(cf, &key, value, Some(expires_at))?;
                }
                RegionWrite::Put { cf, key, value } => {
                    let (cf, key) = self.engine_key(cf, &key)?;
                    self.batch.stage(Op::Put { cf, key, value });
                }
                RegionWrite::Delete { cf, key } => {
                    let (cf, key) = self.engine_key(cf, &key)?;
                    self.batch.stage(Op::Delete { cf, key });
                }
                RegionWrite::DeleteRange { cf, start, end } => {
                    let (start, end) = self.engine_range(cf, start, end);
                    self.batch.stage(Op::DeleteRange { cf: cf.cf(), start, end });
                }
                RegionWrite::RaiseSafePoint { safe_point: raised } => {
                    self.safe_point = self.safe_point.max(Some(raised));
                }
                RegionWrite::DeleteExpired { cf, key, now } => {
                    let (engine_cf, engine_key) = self.engine_key(cf.into(), &key)?;
                    let old = self.read_raw(&engine_key)?;
                    if old.is_some_and(|old| old.is_expired(now)) {
                        self.batch.stage(Op::Delete { cf: engine_cf, key: engine_key });
                    }
                }
                RegionWrite::Append { cf, key, value, now } => {
                    let old = self.read_alive(cf, &key, now)?;
                    let expires_at = old.as_ref().and_then(|old| old.expires_at);
                    match appended(old.map(|old| old.value), &value) {
                        Ok(value) => {
                            let value_bytes = value.len() as u64;
                            result = WriteResult::Appended { value_bytes };
                            self.put_raw(cf, &key, value, expires_at)?;
                        }
                        Err(reason) => return Ok(Err(WriteResult::Refused { reason })),
                    }
                }
                RegionWrite::CompareAndSwap { cf, key, expected, value, expires_at, now } => {
                    let compared = if now == UnixMs::MAX {
                        let (_, engine_key) = self.engine_key(cf.into(), &key)?;
                        self.read_raw(&engine_key)?.filter(|old| old.expires_at == expires_at)
                    } else {
                        self.read_alive(cf, &key, now)?
                    };
                    let previous = compared.map(|old| old.value);
                    let swapped = previous == expected;
                    if !swapped {
                        return Ok(Err(WriteResult::Swapped { swapped, previous }));
                    }
                    self.put_raw(cf, &key, value, expires_at)?;
                    result = WriteResult::Swapped { swapped, previous };
                }
            }
        }
        Ok(Ok(result))
    }

    fn put_raw(
        &mut self,
        cf: RawCf,
        key: &Bytes,
        value: Bytes,
        expires_at: Option<UnixMs>,
    ) -> Result<(), MutateError> {
        let (cf, key) = self.engine_key(cf.into(), key)?;
        let value = raw_value::encode(value, expires_at);
        self.batch.stage(Op::Put { cf, key, value });
        Ok(())
    }

    /// Reads a raw value; one that has expired by the proposer's clock counts as missing.
    fn read_alive(
        &mut self,
        cf: RawCf,
        key: &Bytes,
        now: UnixMs,
    ) -> Result<Option<RawValue<Bytes>>, MutateError> {
        let (_, key) = self.engine_key(cf.into(), key)?;
        Ok(self.read_raw(&key)?.and_then(|old| old.alive(now)))
    }

    /// The engine's column family and key. The proposer has checked that the key belongs to this
    /// region.
    fn engine_key(&self, family: Family, key: &Bytes) -> Result<(Cf, Bytes), MutateError> {
        if !self.region.contains(family.position(key)) {
            return Err(MutateError::Invalid("it writes outside of the region"));
        }
        if cfg!(debug_assertions) && !family.is_well_formed(key) {
            return Err(MutateError::Invalid("it writes a malformed key"));
        }
        Ok((family.cf(), family.engine_key(key)))
    }

    /// The engine's bounds of the part of `[start, end)` that belongs to this region.
    fn engine_range(&self, family: Family, start: Bytes, end: Bytes) -> (Bytes, Bytes) {
        let metapb::Region { start_key, end_key, .. } = self.region;
        let start = start.max(start_key.clone());
        let end = match (end.is_empty(), end_key.is_empty()) {
            (true, _) => end_key.clone(),
            (false, true) => end,
            (false, false) => end.min(end_key.clone()),
        };
        family.bounds(&start, &end)
    }

    /// Reads a raw value, expired or not.
    fn read_raw(&mut self, key: &[u8]) -> engine::Result<Option<RawValue<Bytes>>> {
        Ok(self.batch.read(self.engine, key)?.map(raw_value::decode).transpose()?)
    }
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
