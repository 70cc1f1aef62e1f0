//! Translates the flags for limits, compaction, tokens and the log.

use etcd::server::REQUEST_BYTES_MAX;

use super::translation::Translation;

const HOUR_MS: f64 = 3_600_000.0;
/// The units of Go's durations, in milliseconds.
const UNITS: [(&str, f64); 6] =
    [("ns", 1e-6), ("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("m", 60e3), ("h", HOUR_MS)];
/// etcd raises a shorter interval of progress responses to this.
const PROGRESS_MS_MIN: i64 = 100;

pub(super) fn translate(translation: &mut Translation<'_>) -> Result<(), String> {
    for (flag, setting) in
        [("strict-reconfig-check", "strict_reconfig_check"), ("enable-grpc-gateway", "serve_json")]
    {
        if let Some(is_on) = translation.flags.switch(flag)? {
            translation.set(setting, is_on, flag);
        }
    }
    translate_limits(translation)?;
    translate_compaction(translation)?;
    translate_progress(translation)?;
    translate_tokens(translation)?;
    translate_log(translation)
}

fn translate_limits(translation: &mut Translation<'_>) -> Result<(), String> {
    for (flag, setting, highest) in [
        ("max-txn-ops", "max_txn_ops", i64::MAX),
        ("max-request-bytes", "max_request_bytes", REQUEST_BYTES_MAX as i64),
        ("quota-backend-bytes", "quota_bytes", i64::MAX),
        ("bcrypt-cost", "bcrypt_cost", i64::MAX),
    ] {
        let Some(number @ 1..) = translation.flags.number(flag)? else { continue };
        if number > highest {
            translation.warn(flag, &format!("Flotilla lowers it to {highest}"));
        }
        translation.set(setting, number.min(highest), flag);
    }
    Ok(())
}

/// Without these flags, only clients compact.
fn translate_compaction(translation: &mut Translation<'_>) -> Result<(), String> {
    let flags = translation.flags;
    let flag = "auto-compaction-retention";
    let history_ms = match flags.text("auto-compaction-mode")? {
        None | Some("periodic") => {
            let typed = flags.text(flag)?.unwrap_or("0");
            milliseconds(typed, "h").map_err(|reason| flags.error(flag, reason))?
        }
        Some("revision") => {
            translation.set("history_revisions", flags.number(flag)?.unwrap_or(0), flag);
            0
        }
        Some(_) => {
            return Err(flags.error("auto-compaction-mode", "it must be periodic or revision"));
        }
    };
    translation.set("history_ms", history_ms, flag);
    Ok(())
}

fn translate_progress(translation: &mut Translation<'_>) -> Result<(), String> {
    let flags = translation.flags;
    let flag = "watch-progress-notify-interval";
    let typed = flags.text(flag)?.unwrap_or("0");
    // A configuration file has it as a number of nanoseconds.
    let interval_ms = milliseconds(typed, "ns").map_err(|reason| flags.error(flag, reason))?;
    if interval_ms > 0 {
        translation.set("watch_progress_ms", interval_ms.max(PROGRESS_MS_MIN), flag);
    }
    Ok(())
}

fn translate_tokens(translation: &mut Translation<'_>) -> Result<(), String> {
    let flags = translation.flags;
    let flag = "auth-token";
    let invalid = |reason| flags.error(flag, reason);
    let words = flags.list(flag)?;
    let options = match &words[..] {
        [] | ["simple", ..] => {
            if let Some(seconds @ 1..) = flags.number("auth-token-ttl")? {
                translation.set("token_ttl_ms", seconds.saturating_mul(1_000), "auth-token-ttl");
            }
            return Ok(());
        }
        ["jwt", options @ ..] if options.iter().any(|word| word.starts_with("sign-method=")) => {
            options
        }
        _ => return Err(invalid("it must be simple, or jwt with a sign-method".to_owned())),
    };
    for option in options {
        match option.split_once('=') {
            Some(("sign-method", method)) => translation.set("jwt_sign_method", method, flag),
            Some(("pub-key", path)) => translation.set("jwt_public_key_file", path, flag),
            Some(("priv-key", path)) => translation.set("jwt_private_key_file", path, flag),
            Some(("ttl", typed)) => {
                translation.set("token_ttl_ms", milliseconds(typed, "s").map_err(invalid)?, flag);
            }
            _ => translation.warn(flag, &format!("the option '{option}' is unknown")),
        }
    }
    Ok(())
}

fn translate_log(translation: &mut Translation<'_>) -> Result<(), String> {
    match translation.flags.text("log-level")? {
        Some("dpanic" | "panic" | "fatal") => translation.set("log_level", "critical", "log-level"),
        _ => translation.copy("log_level", "log-level")?,
    }
    match translation.flags.text("log-format")? {
        Some("console") => translation.set("log_format", "text", "log-format"),
        _ => translation.copy("log_format", "log-format")?,
    }
    Ok(())
}

/// Reads a duration of Go, such as `1h30m`, `0.5s` or `0s`. A bare number has `bare_unit`.
fn milliseconds(typed: &str, bare_unit: &str) -> Result<i64, String> {
    let malformed = || format!("'{typed}' is not a duration such as 30s, 5m or 1h");
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let mut total = 0.0;
    let mut rest = typed;
    while !rest.is_empty() {
        let after_number = rest.trim_start_matches(is_numeric);
        let number = &rest[..rest.len() - after_number.len()];
        rest = after_number.trim_start_matches(|letter| !is_numeric(letter));
        let unit = &after_number[..after_number.len() - rest.len()];
        let unit = if number == typed { bare_unit } else { unit };
        let (_, unit_ms) = UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(malformed)?;
        total += unit_ms * number.parse::<f64>().map_err(|_| malformed())?;
    }
    Ok(total.ceil() as i64)
}
