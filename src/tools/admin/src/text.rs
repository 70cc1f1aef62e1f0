//! Formats numbers, times, paths and keys for messages and tables.

use std::path::Path;

use chrono::{DateTime, SecondsFormat, Utc};
use client::timestamp::physical_ms;
use indicatif::{BinaryBytes, HumanCount};
use proto::escape::show;
use proto::flotillapb::Damage;

/// A size in binary units.
pub fn size(bytes: u64) -> String {
    BinaryBytes(bytes).to_string()
}

/// A count with thousands separators.
pub fn count(count: u64) -> String {
    HumanCount(count).to_string()
}

/// A duration in the largest fitting unit.
pub fn duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..120_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}

/// A moment, given as Unix time in milliseconds, in UTC.
pub fn unix_time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or("-".to_owned(), |time| time.to_rfc3339_opts(SecondsFormat::Secs, true))
}

/// A moment, and how long before `now_ms` it was.
pub fn time_ago(unix_ms: u64, now_ms: u64) -> String {
    format!("{} ({} ago)", unix_time(unix_ms), duration(now_ms.saturating_sub(unix_ms)))
}

/// Text from a server, safe for one line of a terminal.
pub fn line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// The words that follow a transaction and name its client. An unknown client has an empty name.
pub fn of_client(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!(" of the client '{}'", line(name)) }
}

/// Since when and why a peer serves no requests.
pub fn damage(damage: &Damage) -> String {
    let Damage { index, hash, majority_hash, since_ms } = damage;
    let since = unix_time(*since_ms);
    format!(
        "wrong data since {since}: hash {hash:016x} at log index {index}, where the majority has \
         {majority_hash:016x}; it serves nothing and is being replaced"
    )
}

/// The time of a timestamp in UTC, with milliseconds.
pub fn time(timestamp: u64) -> String {
    let ms = i64::try_from(physical_ms(timestamp)).unwrap_or(i64::MAX);
    match DateTime::<Utc>::from_timestamp_millis(ms) {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        None => format!("{ms} ms after 1970"),
    }
}

/// Milliseconds from a timestamp to a later one.
pub fn age_ms(timestamp: u64, now: u64) -> u64 {
    physical_ms(now).saturating_sub(physical_ms(timestamp))
}

/// A number with its noun: `1 region`, `2 regions`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Ids with commas between them, as flags take them.
pub fn ids(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

/// A path that is safe to print on a terminal.
pub fn path(path: &Path) -> String {
    show(path.as_os_str().as_encoded_bytes())
}

/// A key as an argument that means the same in the system's shell and in that of `flotilla`: one
/// word, followed by `--escaped` if it has escapes.
pub fn key_argument(key: &[u8]) -> String {
    let escape = |(at, byte): (usize, &u8)| {
        let is_plain = byte.is_ascii_alphanumeric() || b"_.,:/".contains(byte);
        match is_plain || (*byte == b'-' && at > 0) {
            true => char::from(*byte).to_string(),
            false => format!("\\x{byte:02x}"),
        }
    };
    let word: String = key.iter().enumerate().map(escape).collect();
    if word.contains('\\') { format!("\"{word}\" --escaped") } else { word }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_the_largest_fitting_unit() {
        let shown = [20, 1_500, 60_000, 600_000, 36_000_000].map(duration);
        assert_eq!(shown, ["20 ms", "1.5 s", "60.0 s", "10 min", "10 h"]);
    }
}
