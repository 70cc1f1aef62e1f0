//! Counters, and `incr` and `expire` for raw data: each reads the value, and repeats a
//! compare-and-swap until no other client has come in between.

use bytes::Bytes;
use client::Database;
use client::database::RawEntry;
use tokio::time::Instant;

use super::expiring;
use crate::escape::show;
use crate::failure::Failure;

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
