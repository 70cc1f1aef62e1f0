//! Formats numbers and times as PD's HTTP API does.

use chrono::{DateTime, SecondsFormat};

/// Size in MiB, rounded up.
pub(super) fn mebibytes(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// Size with a unit and at most four digits: `1.968TiB`, `512B`.
pub(crate) fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let step = bytes.ilog2() / 10;
    let value = bytes as f64 / f64::from(step * 10).exp2();
    let decimals = match value {
        value if value < 10.0 => 3,
        value if value < 100.0 => 2,
        value if value < 1000.0 => 1,
        _ => 0,
    };
    let text = format!("{value:.decimals$}");
    let text = if decimals > 0 { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{}", UNITS[step as usize - 1])
}

/// Unix milliseconds as `2026-11-20T14:00:00.123Z`.
pub(crate) fn time(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Milliseconds as `26h3m7.5s`.
pub(crate) fn duration(ms: u64) -> String {
    let hours = ms / 3_600_000;
    let minutes = ms / 60_000 % 60;
    let rest = ms % 60_000;
    let seconds = format!("{}.{:03}", rest / 1000, rest % 1000);
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    match (hours, minutes) {
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_as_tools_write_them() {
        let sizes = [0, 1023, 1024, 1536, 10 << 20, 2_164_663_517_184, 1023 << 20, u64::MAX];
        let texts = sizes.map(bytes);
        assert_eq!(
            texts,
            ["0B", "1023B", "1KiB", "1.5KiB", "10MiB", "1.969TiB", "1023MiB", "16EiB"]
        );
        assert_eq!([0, 1, 1 << 20, (1 << 20) + 1].map(mebibytes), [0, 1, 1, 2]);
    }

    #[test]
    fn times_are_dates() {
        assert_eq!(time(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(time(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(time(1_709_251_199_999), "2024-02-29T23:59:59.999Z");
        assert_eq!(time(1_795_183_445_006), "2026-11-20T14:04:05.006Z");
        assert_eq!(time(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
        assert_eq!([7_500, 90_000, 93_787_500].map(duration), ["7.5s", "1m30s", "26h3m7.5s"]);
    }
}
