//! Counters, and `incr` and `expire` for raw data: each reads the value, and repeats a
//! compare-and-swap until no other client has come in between.

use std::time::Duration;

use bytes::Bytes;
use client::Database;
use client::database::{Raw, RawEntry};
use tokio::time::Instant;

use super::expiring;
use crate::escape::show;
use crate::failure::Failure;

/// How long `expire` watches a counter for an increment that undoes its change, and how often.
const WATCH_TIME: Duration = Duration::from_millis(250);
const WATCH_INTERVAL: Duration = Duration::from_millis(10);

/// Bytes of a value that an error shows.
const SHOWN_BYTES_MAX: usize = 40;

fn parse(value: &[u8]) -> Option<i64> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// The value of a counter after a step; a missing key counts as 0.
pub(super) fn add(value: Option<&[u8]>, step: i64) -> Result<Bytes, Failure> {
    let value = value.unwrap_or(b"0");
    let Some(number) = parse(value) else {
        let rest = if value.len() > SHOWN_BYTES_MAX { "…" } else { "" };
        let shown = show(&value[..value.len().min(SHOWN_BYTES_MAX)]);
        let reason = format!("the value '{shown}{rest}' is not a decimal integer of 64 bits");
        return Err(Failure::Input(reason));
    };
    match number.checked_add(step) {
        Some(sum) => Ok(sum.to_string().into()),
        None => Err(Failure::Input(format!("the sum of {number} and {step} exceeds 64 bits"))),
    }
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
        let Some(old) = raw.entry(&key).await? else { return Ok(false) };
        let swap = raw.compare_and_swap(&key, old.value(), old.value()).await?;
        if swap.swapped && !is_undone(&raw, &key, &old).await {
            return Ok(true);
        }
    }
    Err(contended())
}

/// Whether an increment that had read `old` has restored its expiry: see [`Raw::replace`].
/// That is possible only while the key has the same value and a later expiry.
async fn is_undone(raw: &Raw, key: &[u8], old: &RawEntry) -> bool {
    let Some(old_expiry) = old.expires_at() else { return false };
    if parse(old.value()).is_none() {
        return false;
    }
    let started = Instant::now();
    // The expiry has been set, so an error of these reads is not one of the command.
    while let Ok(Some(current)) = raw.entry(key).await {
        if current.expires_at() == Some(old_expiry) {
            return true;
        }
        let is_sooner = current.expires_at().is_some_and(|expiry| expiry < old_expiry);
        if is_sooner || current.value() != old.value() || started.elapsed() >= WATCH_TIME {
            break;
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
    false
}

fn contended() -> Failure {
    let reason = "other clients have kept changing the value until --timeout: try again";
    Failure::ConditionFailed(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_integers_of_64_bits_are_counters() {
        let sum = |value: &str, step| add(Some(value.as_bytes()), step).map_err(|e| e.to_string());
        assert_eq!(add(None, -3).unwrap(), "-3");
        assert_eq!(sum("-1", 2).unwrap(), "1");
        for value in ["", "1.5", "5\n", " 5", "0x10", "9223372036854775808"] {
            assert!(sum(value, 1).unwrap_err().contains("not a decimal integer"), "{value}");
        }
        assert!(sum(&"a".repeat(1_000), 1).unwrap_err().len() < 100);
        assert!(sum(&i64::MAX.to_string(), 1).unwrap_err().contains("exceeds"));
        assert!(sum("-1", i64::MIN).unwrap_err().contains("exceeds"));
    }
}
