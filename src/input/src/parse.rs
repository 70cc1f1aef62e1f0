//! Parsers for typed durations and sizes, environment variables, and suggestions for misspelled
//! names.

use std::time::Duration;

/// Parses a duration: `500ms`, `2s`, `1m`, `1h`; a bare number is seconds. Zero is refused.
pub fn duration(typed: &str) -> Result<Duration, String> {
    let digits_end = typed.find(|c: char| !c.is_ascii_digit()).unwrap_or(typed.len());
    let (digits, unit) = typed.split_at(digits_end);
    let number: u64 = digits
        .parse()
        .map_err(|_| format!("'{typed}' is not a duration such as 500ms, 10s, 2m or 1h"))?;
    let millis = match unit {
        "ms" => 1,
        "s" | "" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(format!("unknown time unit '{unit}' (use ms, s, m, h or d)")),
    };
    number
        .checked_mul(millis)
        .filter(|total| *total > 0)
        .map(Duration::from_millis)
        .ok_or_else(|| format!("'{typed}' is out of range: a duration is at least 1ms"))
}

/// Parses a size in bytes: `4096`, `64KiB`, `1MiB`, `2GiB`.
pub fn size(typed: &str) -> Option<i64> {
    let digits_end = typed.find(|c: char| !c.is_ascii_digit() && c != '_').unwrap_or(typed.len());
    let (digits, unit) = typed.split_at(digits_end);
    let shift = match unit.trim() {
        "" | "B" => 0,
        "K" | "KiB" => 10,
        "M" | "MiB" => 20,
        "G" | "GiB" => 30,
        _ => return None,
    };
    digits.replace('_', "").parse::<i64>().ok()?.checked_mul(1 << shift)
}

/// A size that [`size`] can parse, as typed.
pub fn size_text(typed: &str) -> Result<String, String> {
    match size(typed) {
        Some(_) => Ok(typed.to_owned()),
        None => Err("not a size such as 4096, 64KiB, 1MiB or 2GiB".to_owned()),
    }
}

/// The name of an environment variable for an option; `None` if the variable is empty, which counts
/// as unset.
pub fn set_variable(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name).is_none_or(|value| !value.is_empty()).then_some(name)
}

/// `, did you mean …?` with the most similar known name; empty if none is similar.
pub fn suggestion<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    const SIMILARITY_MIN: f64 = 0.75;
    let scored = known.map(|known| (strsim::jaro_winkler(name, known), known));
    match scored.max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((score, known)) if score >= SIMILARITY_MIN => format!(", did you mean `{known}`?"),
        _ => String::new(),
    }
}

/// The labels in `zone=a, host=h1`. A comma without a further `=` is part of a value.
pub fn labels(typed: &str) -> Vec<&str> {
    let parts: Vec<&str> =
        typed.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    if !parts.is_empty() && parts.iter().all(|part| part.contains('=')) {
        parts
    } else {
        vec![typed.trim()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_argument_may_hold_several_labels() {
        assert_eq!(labels("zone=a, host=h1,"), ["zone=a", "host=h1"]);
        assert_eq!(labels("city=Paris, Texas"), ["city=Paris, Texas"]);
    }

    #[test]
    fn durations_have_units() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("2"), Ok(Duration::from_secs(2)));
        assert_eq!(duration("1m"), Ok(Duration::from_secs(60)));
        assert!(duration("0s").is_err());
        assert!(duration("s").is_err());
        assert!(duration("5 parsecs").is_err());
    }
}
