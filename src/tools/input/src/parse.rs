//! Parsers for typed durations and sizes, environment variables, and suggestions for misspelled
//! names.

pub use settings::units::{duration, size};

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
}
