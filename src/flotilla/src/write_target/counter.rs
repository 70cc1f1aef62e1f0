//! Counters, and `incr` and `expire` for raw data: each reads the value, and repeats a
//! compare-and-swap until no other client has come in between.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Entry};
use tokio::time::Instant;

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
    client: &Client,
    key: Bytes,
    step: i64,
    ttl_seconds: u64,
) -> Result<Bytes, Failure> {
    let started = Instant::now();
    while started.elapsed() < client.settings().budget {
        let entry = client.get_entry(key.clone()).await?;
        let sum = add(entry.as_ref().map(|entry| &entry.value[..]), step)?;
        let swapped = match entry {
            Some(entry) if ttl_seconds == 0 => client.replace_entry(entry, sum.clone()).await?,
            entry => {
                let old = entry.map(|entry| entry.value);
                client.compare_and_swap(key.clone(), old, sum.clone(), ttl_seconds).await?.0
            }
        };
        if swapped {
            return Ok(sum);
        }
    }
    Err(contended())
}

pub(super) async fn expire(client: &Client, key: Bytes, ttl_seconds: u64) -> Result<bool, Failure> {
    let started = Instant::now();
    while started.elapsed() < client.settings().budget {
        let Some(old) = client.get_entry(key.clone()).await? else { return Ok(false) };
        let expected = Some(old.value.clone());
        let value = old.value.clone();
        let (swapped, _) =
            client.compare_and_swap(key.clone(), expected, value, ttl_seconds).await?;
        if swapped && !is_undone(client, &old).await {
            return Ok(true);
        }
    }
    Err(contended())
}

/// Whether an increment that had read `old` has restored its expiry: see [`Client::replace_entry`].
/// That is possible only while the key has the same value and a later expiry.
async fn is_undone(client: &Client, old: &Entry) -> bool {
    if old.expires_at_ms == 0 || parse(&old.value).is_none() {
        return false;
    }
    let started = Instant::now();
    // The expiry has been set, so an error of these reads is not one of the command.
    while let Ok(Some(current)) = client.get_entry(old.key.clone()).await {
        if current.expires_at_ms == old.expires_at_ms {
            return true;
        }
        let is_sooner = (1..old.expires_at_ms).contains(&current.expires_at_ms);
        if is_sooner || current.value != old.value || started.elapsed() >= WATCH_TIME {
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
