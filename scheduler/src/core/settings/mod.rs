//! Settings that can be changed while the cluster runs. Their values travel and are stored as text.
//!
//! Only settings that differ from their defaults are persisted; a default may change with the
//! version.

mod cluster_flags;
pub(super) mod config;

use proto::flotillapb::{self, ConfigItem};
use proto::limits::STORE_LABELS_MAX;
use settings::{ConfigError, Declared, Setting, Table, Value, check_min, units};

use self::config::Config;
use super::error::Error;

/// Longest name of a label, in bytes.
const LABEL_BYTES_MAX: usize = 64;
const DAY_MS: u64 = 86_400_000;
/// Without the setting `region_max_bytes`, the scheduler splits regions of twice the usual size.
const REGION_BYTES_LIMIT: u64 = 128 << 20;
const REGION_MAX_BYTES_MIN: u64 = 1 << 10;

settings::declare! {
    /// The settings in force.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(crate) struct Settings {
        /// Peers of each region; 0: three, or as many as there are stores.
        max_replicas: u64 = 0, max = 7;
        /// Without max_replicas, each store has a peer of each region, up to so many; 0: three.
        auto_replicas_max: u64 = 0, max = 7;
        /// Labels that say where a store is, from the largest unit to the smallest, with commas.
        location_labels: Vec<String> = vec!["zone".into(), "host".into()];
        /// Peers of a region avoid sharing a value of this label; empty: none.
        isolation_label: Vec<String> = vec!["host".into()];
        /// Silence after which a store gets nothing new.
        store_disconnect_ms: u64 = Config::default().store_down_ms, min = 100, max = DAY_MS;
        /// Silence after which a store's peers are replaced.
        max_store_down_ms: u64 = Config::default().max_store_down_ms, min = 100, max = 30 * DAY_MS;
        /// Time that a store must have run to get the second copy of a region without a third.
        second_copy_delay_ms: u64 = 60_000, max = DAY_MS;
        /// Peers leave a store with less free space than this.
        low_space_percent: u64 = 5, max = 90;
        /// Leaders moved at once to balance.
        leader_schedule_limit: u64 = 8, max = 64;
        /// Peers moved at once to balance.
        region_schedule_limit: u64 = 2048, max = 2048;
        /// Regions repaired at once.
        replica_schedule_limit: u64 = 2048, max = 2048;
        /// Regions merged at once.
        merge_schedule_limit: u64 = 4, max = 64;
        /// Peers that come to or leave one store at once.
        store_operator_limit: u64 = 8, min = 1, max = 256;
        /// A larger region is split; 0: the stores' own setting counts, up to 128 MiB.
        region_max_bytes: u64 = 0, max = 1 << 40;
        /// A smaller region is merged if its keys are few, too.
        merge_max_bytes: u64 = 8 << 20, max = 1 << 40;
        /// A region of fewer keys is merged if it is small, too.
        merge_max_keys: u64 = 80_000, max = 1 << 40;
        /// How long a region is not merged after its split.
        split_merge_interval_ms: u64 = 600_000, max = 30 * DAY_MS;
        /// Work, in written bytes, below which a store is nearly idle and nothing moves for load.
        hot_region_bytes_per_s: u64 = 1 << 20, min = 1, max = 1 << 40;
        /// How long a new leading scheduler waits for the regions to report.
        prepare_ms: u64 = 30_000, max = DAY_MS;
        /// How long overwritten versions stay readable.
        gc_life_ms: u64 = 600_000, min = 1000, max = 3650 * DAY_MS;
        /// An upgrade finishes this long after the last old server has gone; 0: only by command.
        upgrade_finish_after_ms: u64 = 7 * DAY_MS, max = 3650 * DAY_MS;
    }
}

impl Settings {
    /// Two defaults follow the flags of the process.
    pub(super) fn defaults(config: &Config) -> Self {
        Settings {
            store_disconnect_ms: config.store_down_ms,
            max_store_down_ms: config.max_store_down_ms,
            ..Settings::default()
        }
    }

    /// The defaults, changed by the persisted settings. Names that this version does not know are
    /// ignored.
    pub(super) fn restore(config: &Config, set: &flotillapb::Settings) -> Self {
        let mut settings = Self::defaults(config);
        for item in &set.items {
            let _ = settings.set(&item.name, &item.value);
        }
        settings
    }

    /// Changes a setting; nothing changes if the value is rejected.
    pub(super) fn set(&mut self, name: &str, typed: &str) -> Result<(), Error> {
        let setting = self.find(name)?;
        let invalid = |reason| Error::invalid(setting.name, reason);
        let value = parse(&setting, typed).map_err(invalid)?;
        let change = Table::from_iter([(name.to_owned(), value)]);
        // The change is checked alone, because a default from a flag may be outside its limits.
        let alone = Settings::from_table(&change).map_err(invalid)?;
        alone.check().map_err(|error| invalid(error.reason))?;
        self.update(&change).map_err(invalid)
    }

    fn check(&self) -> Result<(), ConfigError> {
        self.check_limits()?;
        if self.region_max_bytes != 0 {
            check_min("region_max_bytes", self.region_max_bytes, REGION_MAX_BYTES_MIN)?;
        }
        check_labels("location_labels", &self.location_labels, STORE_LABELS_MAX)?;
        check_labels("isolation_label", &self.isolation_label, 1)
    }

    fn find(&self, name: &str) -> Result<Setting, Error> {
        let all = self.settings();
        all.iter().find(|setting| setting.name == name).cloned().ok_or_else(|| {
            let near = nearest(name, all.iter().map(|setting| setting.name));
            Error::Refused(format!("there is no setting {name:?}{near}"))
        })
    }

    /// The size above which the scheduler splits a region that its store has not split.
    pub(super) fn region_bytes_limit(&self) -> u64 {
        if self.region_max_bytes == 0 { REGION_BYTES_LIMIT } else { self.region_max_bytes }
    }

    pub(super) fn value_of(&self, name: &str) -> Option<String> {
        self.find(name).ok().as_ref().map(text_of)
    }

    pub(super) fn to_proto(&self, config: &Config) -> Vec<ConfigItem> {
        let show = |(setting, default): (Setting, Setting)| {
            let (initial, rest) = setting.description.split_at(1);
            ConfigItem {
                name: setting.name.into(),
                value: text_of(&setting),
                default_value: text_of(&default),
                meaning: initial.to_lowercase() + rest,
            }
        };
        self.settings().into_iter().zip(Self::defaults(config).settings()).map(show).collect()
    }

    /// The settings that differ from their defaults, to be persisted.
    pub(super) fn record(&self, config: &Config) -> flotillapb::Settings {
        let mut items = self.to_proto(config);
        items.retain(|item| item.value != item.default_value);
        for item in &mut items {
            item.default_value.clear();
            item.meaning.clear();
        }
        flotillapb::Settings { items, ..flotillapb::Settings::default() }
    }
}

fn check_labels(field: &'static str, names: &[String], max: usize) -> Result<(), ConfigError> {
    let refuse = |reason| Err(ConfigError { field, reason });
    if names.len() > max {
        return refuse(format!("{} names, more than {max}", names.len()));
    }
    if names.iter().any(|name| name.len() > LABEL_BYTES_MAX) {
        return refuse(format!("a name of more than {LABEL_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// A number in digits, or names with commas.
fn text_of(setting: &Setting) -> String {
    match &setting.value {
        Some(Value::Array(names)) => {
            names.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")
        }
        Some(Value::Integer(number)) => number.to_string(),
        // Only a program can give a default that is too large for a table.
        _ => u64::MAX.to_string(),
    }
}

/// Reads text as the kind of value that the setting has. The error says what is expected.
fn parse(setting: &Setting, typed: &str) -> Result<Value, String> {
    if setting.value.as_ref().is_some_and(Value::is_array) {
        let names = typed.split(',').map(str::trim).filter(|name| !name.is_empty());
        return Ok(Value::Array(names.map(Value::from).collect()));
    }
    match parse_number(setting.name, typed.trim()) {
        // Every setting has a maximum, which then refuses a number that is too large for a table.
        Ok(number) => Ok(Value::Integer(number.try_into().unwrap_or(i64::MAX))),
        Err(expected) => Err(format!("{typed:?} is not {expected}")),
    }
}

/// Reads a number, with a unit if the setting is a time or a size. The error says what is expected.
fn parse_number(name: &str, typed: &str) -> Result<u64, &'static str> {
    if let Ok(number) = typed.parse() {
        Ok(number)
    } else if name.ends_with("_ms") {
        let ms = units::duration(typed).ok().and_then(|time| time.as_millis().try_into().ok());
        ms.ok_or("a whole number of milliseconds, or a duration such as 10s, 2m or 1h")
    } else if units::is_size(name) {
        let bytes = units::size(typed).and_then(|bytes| bytes.try_into().ok());
        bytes.ok_or("a whole number of bytes, or of KiB, MiB, GiB or TiB, such as 256MiB")
    } else {
        Err("a whole number")
    }
}

/// `: did you mean x?`, or an empty string if no known name is similar.
pub(super) fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    let scored = known.map(|known| (strsim::jaro_winkler(name, known), known));
    match scored.max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((score, known)) if score > 0.7 => format!(": did you mean {known}?"),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> Settings {
        Settings::defaults(&Config::default())
    }

    #[test]
    fn every_setting_takes_its_own_default_back_and_says_what_it_means() {
        let mut copy = settings();
        for item in settings().to_proto(&Config::default()) {
            copy.set(&item.name, &item.default_value).unwrap();
            assert!(!item.meaning.is_empty());
        }
        assert_eq!(copy, settings());
    }

    #[test]
    fn only_what_differs_is_remembered_and_it_comes_back() {
        let config = Config::default();
        let mut changed = settings();
        assert!(changed.record(&config).items.is_empty());
        changed.set("max_replicas", "5").unwrap();
        changed.set("location_labels", "rack, host").unwrap();
        let record = changed.record(&config);
        assert_eq!(record.items.len(), 2);
        assert_eq!(Settings::restore(&config, &record), changed);
        assert_eq!(changed.location_labels, ["rack", "host"]);
    }

    #[test]
    fn sizes_and_times_may_have_units() {
        let mut changed = settings();
        changed.set("region_max_bytes", "256MiB").unwrap();
        changed.set("gc_life_ms", "1h30m").unwrap();
        assert_eq!(changed.value_of("region_max_bytes").unwrap(), "268435456");
        assert_eq!(changed.gc_life_ms, 5_400_000);
        let refusal = changed.set("max_replicas", "1KiB").unwrap_err().to_string();
        assert_eq!(refusal, "max_replicas: \"1KiB\" is not a whole number");
        changed.set("region_max_bytes", "0").unwrap();
        assert_eq!(changed.region_max_bytes, 0);
    }

    #[test]
    fn invalid_settings_are_refused_with_the_reason() {
        let mut settings = settings();
        let mut refusal =
            |name: &str, value: &str| settings.set(name, value).unwrap_err().to_string();
        assert_eq!(
            refusal("max_replica", "3"),
            "there is no setting \"max_replica\": did you mean max_replicas?"
        );
        assert_eq!(refusal("zzz", "3"), "there is no setting \"zzz\"");
        assert_eq!(refusal("max_replicas", "8"), "max_replicas: must be at most 7");
        assert_eq!(
            refusal("max_replicas", &u64::MAX.to_string()),
            "max_replicas: must be at most 7"
        );
        assert_eq!(refusal("region_max_bytes", "1"), "region_max_bytes: must be at least 1024");
        assert_eq!(refusal("max_replicas", "many"), "max_replicas: \"many\" is not a whole number");
        assert_eq!(refusal("isolation_label", "a,b"), "isolation_label: 2 names, more than 1");
        let long = "n".repeat(65);
        assert!(refusal("location_labels", &long).contains("64 bytes"));
        assert_eq!(settings, self::settings());
    }
}
