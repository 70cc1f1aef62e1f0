//! Settings that can be changed while the cluster runs: a table of names, meanings, defaults and
//! limits.
//!
//! Only settings that differ from their defaults are persisted; a default may change with the
//! version.

mod cluster_flags;
pub(super) mod config;

use proto::flotillapb::{self, ConfigItem};
use proto::limits::STORE_LABELS_MAX;
use settings::units;

use self::config::Config;
use super::error::Error;

/// Longest name of a label, in bytes.
const LABEL_BYTES_MAX: usize = 64;
const DAY_MS: u64 = 86_400_000;
/// Without the setting `region_max_bytes`, the scheduler splits regions of twice the usual size.
const REGION_BYTES_LIMIT: u64 = 128 << 20;

/// Accepted values of a setting, and its field.
#[derive(Clone, Copy, Debug)]
enum SettingKind {
    Number {
        min: u64,
        max: u64,
        field: fn(&mut Settings) -> &mut u64,
    },
    /// A number, or 0 for a setting that is not set.
    Optional {
        min: u64,
        max: u64,
        field: fn(&mut Settings) -> &mut u64,
    },
    Names {
        max: usize,
        field: fn(&mut Settings) -> &mut Vec<String>,
    },
}

#[derive(Clone, Copy, Debug)]
struct Setting {
    name: &'static str,
    meaning: &'static str,
    kind: SettingKind,
}

/// Makes [`Settings`], their defaults and `SETTINGS` from one entry for each setting: its name,
/// type and default, the values that it accepts, and its meaning.
macro_rules! cluster_settings {
    (|$config:ident| $(
        $name:ident: $type:ty = $default:expr, $kind:ident { $($limits:tt)* }, $meaning:literal;
    )*) => {
        /// The settings in force.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) struct Settings {
            $(pub(super) $name: $type,)*
        }

        impl Settings {
            pub(super) fn defaults($config: &Config) -> Self {
                Self { $($name: $default,)* }
            }
        }

        const SETTINGS: &[Setting] = &[$(Setting {
            name: stringify!($name),
            meaning: $meaning,
            kind: SettingKind::$kind { field: |settings| &mut settings.$name, $($limits)* },
        },)*];
    };
}

cluster_settings! { |config|
    max_replicas: u64 = 0, Number { min: 0, max: 7 },
        "peers of each region; 0: three, or as many as there are stores";
    auto_replicas_max: u64 = 0, Number { min: 0, max: 7 },
        "without max_replicas, each store has a peer of each region, up to so many; 0: three";
    location_labels: Vec<String> = vec!["zone".into(), "host".into()],
        Names { max: STORE_LABELS_MAX },
        "labels that say where a store is, from the largest unit to the smallest, with commas";
    isolation_label: Vec<String> = vec!["host".into()], Names { max: 1 },
        "peers of a region avoid sharing a value of this label; empty: none";
    store_disconnect_ms: u64 = config.store_down_ms, Number { min: 100, max: DAY_MS },
        "silence after which a store gets nothing new";
    max_store_down_ms: u64 = config.max_store_down_ms, Number { min: 100, max: 30 * DAY_MS },
        "silence after which a store's peers are replaced";
    second_copy_delay_ms: u64 = 60_000, Number { min: 0, max: DAY_MS },
        "time that a store must have run to get the second copy of a region without a third";
    low_space_percent: u64 = 5, Number { min: 0, max: 90 },
        "peers leave a store with less free space than this";
    leader_schedule_limit: u64 = 8, Number { min: 0, max: 64 },
        "leaders moved at once to balance";
    region_schedule_limit: u64 = 2048, Number { min: 0, max: 2048 },
        "peers moved at once to balance";
    replica_schedule_limit: u64 = 2048, Number { min: 0, max: 2048 },
        "regions repaired at once";
    merge_schedule_limit: u64 = 4, Number { min: 0, max: 64 },
        "regions merged at once";
    store_operator_limit: u64 = 8, Number { min: 1, max: 256 },
        "peers that come to or leave one store at once";
    region_max_bytes: u64 = 0, Optional { min: 1 << 10, max: 1 << 40 },
        "a larger region is split; 0: the stores' own setting counts, up to 128 MiB";
    merge_max_bytes: u64 = 8 << 20, Number { min: 0, max: 1 << 40 },
        "a smaller region is merged if its keys are few, too";
    merge_max_keys: u64 = 80_000, Number { min: 0, max: 1 << 40 },
        "a region of fewer keys is merged if it is small, too";
    split_merge_interval_ms: u64 = 600_000, Number { min: 0, max: 30 * DAY_MS },
        "how long a region is not merged after its split";
    hot_region_bytes_per_s: u64 = 1 << 20, Number { min: 1, max: 1 << 40 },
        "work, in written bytes, below which a store is nearly idle and nothing moves for load";
    prepare_ms: u64 = 30_000, Number { min: 0, max: DAY_MS },
        "how long a new leading scheduler waits for the regions to report";
    gc_life_ms: u64 = 600_000, Number { min: 1000, max: 3650 * DAY_MS },
        "how long overwritten versions stay readable";
    upgrade_finish_after_ms: u64 = 7 * DAY_MS, Number { min: 0, max: 3650 * DAY_MS },
        "an upgrade finishes this long after the last old server has gone; 0: only by command";
}

impl Settings {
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
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<(), Error> {
        let item = find(name)?;
        let refuse = |reason: String| Err(Error::invalid(item.name, reason));
        match item.kind {
            SettingKind::Optional { field, .. } if value.trim() == "0" => *field(self) = 0,
            SettingKind::Number { min, max, field } | SettingKind::Optional { min, max, field } => {
                match parse_number(name, value.trim()) {
                    Ok(number) if (min..=max).contains(&number) => *field(self) = number,
                    Ok(number) => {
                        return refuse(format!("{number} is not between {min} and {max}"));
                    }
                    Err(expected) => return refuse(format!("{value:?} is not {expected}")),
                }
            }
            SettingKind::Names { max, field } => {
                let names = value.split(',').map(str::trim).filter(|name| !name.is_empty());
                let names: Vec<String> = names.map(str::to_owned).collect();
                if names.len() > max {
                    return refuse(format!("{} names, more than {max}", names.len()));
                }
                if names.iter().any(|name| name.len() > LABEL_BYTES_MAX) {
                    return refuse(format!("a name of more than {LABEL_BYTES_MAX} bytes"));
                }
                *field(self) = names;
            }
        }
        Ok(())
    }

    /// The size above which the scheduler splits a region that its store has not split.
    pub(super) fn region_bytes_limit(&self) -> u64 {
        if self.region_max_bytes == 0 { REGION_BYTES_LIMIT } else { self.region_max_bytes }
    }

    pub(super) fn value_of(&self, name: &str) -> Option<String> {
        find(name).ok().map(|item| self.value(item))
    }

    fn value(&self, item: &Setting) -> String {
        let mut copy = self.clone();
        match item.kind {
            SettingKind::Number { field, .. } | SettingKind::Optional { field, .. } => {
                field(&mut copy).to_string()
            }
            SettingKind::Names { field, .. } => field(&mut copy).join(","),
        }
    }

    pub(super) fn to_proto(&self, config: &Config) -> Vec<ConfigItem> {
        let defaults = Self::defaults(config);
        let show = |item: &Setting| ConfigItem {
            name: item.name.into(),
            value: self.value(item),
            default_value: defaults.value(item),
            meaning: item.meaning.into(),
        };
        SETTINGS.iter().map(show).collect()
    }

    /// The settings that differ from their defaults, to be persisted.
    pub(super) fn record(&self, config: &Config) -> flotillapb::Settings {
        let mut items = self.to_proto(config);
        items.retain(|item| item.value != item.default_value);
        for item in &mut items {
            item.default_value.clear();
            item.meaning.clear();
        }
        flotillapb::Settings { items, revision: 0 }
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
        bytes.ok_or("a whole number of bytes, or a size such as 64KiB or 256MiB")
    } else {
        Err("a whole number")
    }
}

fn find(name: &str) -> Result<&'static Setting, Error> {
    SETTINGS.iter().find(|item| item.name == name).ok_or_else(|| {
        let near = nearest(name, SETTINGS.iter().map(|item| item.name));
        Error::Refused(format!("there is no setting {name:?}{near}"))
    })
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
        assert!(changed.set("max_replicas", "1KiB").is_err());
        assert!(changed.set("region_max_bytes", "1").is_err());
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
        assert_eq!(refusal("max_replicas", "8"), "max_replicas: 8 is not between 0 and 7");
        assert_eq!(refusal("max_replicas", "many"), "max_replicas: \"many\" is not a whole number");
        assert_eq!(refusal("isolation_label", "a,b"), "isolation_label: 2 names, more than 1");
        let long = "n".repeat(65);
        assert!(refusal("location_labels", &long).contains("64 bytes"));
        assert_eq!(settings, self::settings());
    }
}
