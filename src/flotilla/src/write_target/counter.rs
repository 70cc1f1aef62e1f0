//! Counters, and `incr` and `expire` for raw data: each reads the value, and repeats a
//! compare-and-swap until no other client has come in between.

use bytes::Bytes;
use client::Database;
use client::database::RawEntry;
use tokio::time::Instant;

use super::expiring;
use crate::failure::Failure;

/// The value of a counter after a step; a missing key counts as 0.
pub(super) fn add(value: Option<&[u8]>, step: i64) -> Result<Bytes, Failure> {
    proto::counter::add(value, step).map_err(|error| Failure::Input(error.to_string()))
}

pub(super) async fn increment(
    db: &Database,
    key: Bytes,
    step: i64,
    ttl_seconds: u64,
) -> Result<Bytes, Failure> {
    let raw = expiring(db, ttl_seconds);
    let started = Instant::now();
    while started.elapsed() < db.timeout() {
        let entry = raw.entry(&key).await?;
        let sum = add(entry.as_ref().map(RawEntry::value), step)?;
        let swapped = match entry {
            Some(old) if ttl_seconds == 0 => raw.replace(old, &sum).await?,
            Some(old) => raw.compare_and_swap(&key, old.value(), &sum).await?.swapped,
            None => raw.put_if_absent(&key, &sum).await?.swapped,
        };
        if swapped {
            return Ok(sum);
        }
    }
    Err(contended())
}

pub(super) async fn expire(db: &Database, key: Bytes, ttl_seconds: u64) -> Result<bool, Failure> {
    let raw = expiring(db, ttl_seconds);
    let started = Instant::now();
    while started.elapsed() < db.timeout() {
        let Some(value) = raw.get(&key).await? else { return Ok(false) };
        if raw.compare_and_swap(&key, &value, &value).await?.swapped {
            return Ok(true);
        }
    }
    Err(contended())
}

fn contended() -> Failure {
    let reason = "other clients have kept changing the value until --timeout: try again";
    Failure::ConditionFailed(reason.to_owned())
}
