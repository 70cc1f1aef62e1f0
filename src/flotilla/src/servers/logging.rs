//! Logging of the server processes: to stderr, as text or JSON. A separate thread writes, so that
//! logging never blocks.

use serde::{Deserialize, Serialize};
use slog::{Drain, Level, Logger, o};

use crate::servers::settings::declare;

/// Capacity of the queue to the writing thread. Further records are dropped, and their number is
/// logged.
const CHANNEL_RECORDS: usize = 4_096;

declare! {
    #[derive(Clone, Debug)]
    pub(crate) struct Settings {
        /// critical, error, warning, info, debug or trace
        log_level: LogLevel = LogLevel(Level::Info);
        /// text or json
        log_format: Format = Format::Text;
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    Text,
    Json,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct LogLevel(Level);

impl TryFrom<String> for LogLevel {
    type Error = String;

    fn try_from(name: String) -> Result<LogLevel, String> {
        let levels = "critical, error, warning, info, debug or trace";
        name.parse().map(LogLevel).map_err(|()| format!("'{name}' is not {levels}"))
    }
}

impl From<LogLevel> for String {
    fn from(level: LogLevel) -> String {
        level.0.as_str().to_lowercase()
    }
}

/// Starts a logger. Dropping the guard writes the queued records and ends it.
pub(crate) fn start(settings: &Settings) -> (Logger, slog_async::AsyncGuard) {
    let (drain, guard) = match settings.log_format {
        Format::Text => {
            let decorator = slog_term::TermDecorator::new().stderr();
            let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
            let decorator = if plain { decorator.force_plain() } else { decorator }.build();
            let drain = slog_term::FullFormat::new(decorator).use_utc_timestamp().build();
            slog_async::Async::new(drain.ignore_res()).chan_size(CHANNEL_RECORDS).build_with_guard()
        }
        Format::Json => {
            let drain = slog_json::Json::default(std::io::stderr());
            let drain = std::sync::Mutex::new(drain);
            slog_async::Async::new(drain.ignore_res()).chan_size(CHANNEL_RECORDS).build_with_guard()
        }
    };
    let drain = drain.filter_level(settings.log_level.0).ignore_res();
    (Logger::root(drain, o!()), guard)
}
