//! Parses durations and sizes as people type them.

use std::time::Duration;

/// Parses a duration: `500ms`, `2s`, `1m`, `1h`, `1d`, or a sum such as `1h30m`. A bare number is
/// seconds. Zero is refused.
pub fn duration(typed: &str) -> Result<Duration, String> {
    let malformed = || format!("'{typed}' is not a duration such as 500ms, 10s, 2m or 1h");
    let out_of_range = || format!("'{typed}' is out of range: a duration is at least 1ms");
    let mut total_ms = 0;
    let mut rest = typed;
    loop {
        let (digits, after_digits) = split_before(rest, |c| !c.is_ascii_digit());
        let (unit, after_unit) = split_before(after_digits, |c| c.is_ascii_digit());
        let number: u64 = digits.parse().map_err(|_| malformed())?;
        let unit_ms = match unit {
            // The last number of `1h30` could mean minutes or seconds.
            "" if digits != typed => return Err(malformed()),
            "ms" => 1,
            "s" | "" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            _ => return Err(format!("unknown time unit '{after_digits}' (use ms, s, m, h or d)")),
        };
        let sum_ms = number.checked_mul(unit_ms).and_then(|ms| ms.checked_add(total_ms));
        total_ms = sum_ms.ok_or_else(out_of_range)?;
        rest = after_unit;
        if rest.is_empty() {
            return (total_ms > 0)
                .then(|| Duration::from_millis(total_ms))
                .ok_or_else(out_of_range);
        }
    }
}

/// Splits `text` before the first character that matches, or at its end if none does.
fn split_before(text: &str, matches: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(matches).unwrap_or(text.len()))
}

/// Parses a size in bytes: `4096`, `64KiB`, `1MiB`, `2GiB`.
pub fn size(typed: &str) -> Option<i64> {
    let (digits, unit) = split_before(typed, |c| !c.is_ascii_digit() && c != '_');
    let shift = match unit.trim() {
        "" | "B" => 0,
        "K" | "KiB" => 10,
        "M" | "MiB" => 20,
        "G" | "GiB" => 30,
        "T" | "TiB" => 40,
        _ => return None,
    };
    digits.replace('_', "").parse::<i64>().ok()?.checked_mul(1 << shift)
}

/// Whether a setting of this name is a size, or a size per second.
pub fn is_size(name: &str) -> bool {
    name.split('_').any(|word| word == "bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_units() {
        let sizes = ["7", "64KiB", "256M", "2GiB", "1TiB", "1MB"].map(size);
        assert_eq!(
            sizes,
            [Some(7), Some(64 << 10), Some(256 << 20), Some(2 << 30), Some(1 << 40), None]
        );
    }

    #[test]
    fn durations_have_units() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("2"), Ok(Duration::from_secs(2)));
        assert_eq!(duration("1m"), Ok(Duration::from_secs(60)));
        assert_eq!(duration("18446744073709551615ms"), Ok(Duration::from_millis(u64::MAX)));
    }

    #[test]
    fn the_parts_of_a_duration_are_added() {
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(duration("0h1m2s3ms"), Ok(Duration::from_millis(62_003)));
    }

    #[test]
    fn a_refused_duration_has_its_reason() {
        for (typed, reason) in [
            ("", "is not a duration"),
            ("s", "is not a duration"),
            ("1h30", "is not a duration"),
            ("5 parsecs", "unknown time unit ' parsecs'"),
            ("1 30m", "unknown time unit ' 30m'"),
            ("1h5M", "unknown time unit 'M'"),
            ("0s", "is out of range"),
            ("0h0m", "is out of range"),
            ("18446744073709551615ms2ms", "is out of range"),
        ] {
            let error = duration(typed).unwrap_err();
            assert!(error.contains(reason), "{typed}: {error}");
        }
    }
}
