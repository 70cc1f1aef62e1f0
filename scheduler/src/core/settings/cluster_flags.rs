//! The flags of a scheduler process that are policy of the whole cluster.
//!
//! They give the first values. Once the cluster has regions, its leader adds them to the record of
//! the settings, and the recorded values replace the flags of every later leader. Earlier releases
//! ignore these items.

use proto::flotillapb::{self, ConfigItem};

use super::Settings;
use crate::core::{Change, Config, Record, Scheduler};

/// Distinguishes the items of flags from those of settings.
const PREFIX: &str = "flag.";

struct Flag {
    name: &'static str,
    value_in: fn(&Config) -> u64,
    /// The setting that changes the flag's effect while the cluster runs.
    setting: &'static str,
}

const FLAGS: [Flag; 3] = [
    Flag { name: "replicas", value_in: |config| config.replicas.into(), setting: "max_replicas" },
    Flag {
        name: "store_down_ms",
        value_in: |config| config.store_down_ms,
        setting: "store_disconnect_ms",
    },
    Flag {
        name: "max_store_down_ms",
        value_in: |config| config.max_store_down_ms,
        setting: "max_store_down_ms",
    },
];

fn recorded<T: std::str::FromStr>(record: &flotillapb::Settings, flag: &str) -> Option<T> {
    let item = record.items.iter().find(|item| item.name.strip_prefix(PREFIX) == Some(flag))?;
    item.value.parse().ok()
}

impl Config {
    /// Replaces the flags by their recorded values, if the record has any.
    pub(crate) fn adopt(&mut self, record: &flotillapb::Settings) {
        self.replicas = recorded(record, "replicas").unwrap_or(self.replicas);
        self.store_down_ms = recorded(record, "store_down_ms").unwrap_or(self.store_down_ms);
        self.max_store_down_ms =
            recorded(record, "max_store_down_ms").unwrap_or(self.max_store_down_ms);
    }
}

impl Scheduler {
    /// The record of these settings, with the version and the revoked names as they are. It lacks
    /// the flags until the cluster has regions, so that they may be corrected.
    pub(crate) fn record_of(&self, settings: &Settings) -> flotillapb::Settings {
        let mut record = settings.record(&self.config);
        record.version.clone_from(&self.settings_record.version);
        record.revoked_names.clone_from(&self.settings_record.revoked_names);
        if self.plan.is_some() {
            for Flag { name, value_in, .. } in FLAGS {
                record.items.push(ConfigItem {
                    name: format!("{PREFIX}{name}"),
                    value: value_in(&self.config).to_string(),
                    ..ConfigItem::default()
                });
            }
        }
        record
    }

    /// Records the flags if that is due. It waits for the stores' checkpoints, which may have them.
    pub(crate) fn record_flags(&mut self, change: &mut Change) {
        let is_recorded = recorded::<u32>(&self.settings_record, "replicas").is_some();
        if is_recorded || self.plan.is_none() || !self.has_confirmed_records() {
            return;
        }
        // After an upgrade, this leader may not be the member that has created the cluster.
        let first_regions = self.plan.iter().flat_map(|plan| &plan.regions);
        let first_replicas = first_regions.map(|region| region.peers.len() as u32);
        self.config.replicas = first_replicas.fold(self.config.replicas, Ord::max);
        change.put(Record::Settings(self.record_of(&self.settings)));
    }

    /// A warning for each flag of a process that is not the default, and has no effect.
    pub fn ignored_flags(&self, process: &Config) -> Vec<String> {
        let mut warnings = Vec::new();
        for Flag { name, value_in, setting } in FLAGS {
            let given = value_in(process);
            let default = value_in(&Config::default());
            let kept = value_in(&self.config);
            // Fewer replicas than the default apply only to the first regions.
            let is_set = if name == "replicas" { given > default } else { given != default };
            let in_force = self.settings.value_of(setting);
            if is_set && given != kept && in_force != Some(given.to_string()) {
                warnings.push(format!(
                    "{name} = {given} of this process is ignored, because the cluster was created \
                     with {kept}; `flotilla config set {setting}={given}` changes the cluster"
                ));
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::ConfigRequest;

    use super::*;
    use crate::core::test_leader::{Leader, NOW, Records};

    #[test]
    fn a_leader_with_other_flags_keeps_the_policy_of_the_cluster() {
        let first = Config { initial_stores: 5, replicas: 5, ..Config::default() };
        let first = Config { max_store_down_ms: 3_600_000, ..first };
        let mut old = Leader::start_with(first.clone(), &Records::new(), 1, NOW);
        old.decide(|core, _| Ok(core.alloc_ids(9)));
        (1..=5).for_each(|id| old.register(id, 100));
        old.pass(100);

        let other = Config { store_down_ms: 77_000, ..Config::default() };
        let mut new = Leader::start_with(other.clone(), &old.records, 2, NOW + 200);
        new.pass(100);
        assert_eq!(new.core.settings, old.core.settings);
        assert_eq!(new.core.config.replicas, 5);
        let [warning] = &new.core.ignored_flags(&other)[..] else { panic!("one flag differs") };
        assert!(warning.contains("`flotilla config set store_disconnect_ms=77000`"), "{warning}");

        // This is the default of the new leader's process.
        let name = "max_store_down_ms".into();
        let value = "600000".into();
        let set = vec![ConfigItem { name, value, ..ConfigItem::default() }];
        new.decide(|core, _| core.configure(&ConfigRequest { set, ..ConfigRequest::default() }));
        let back = Leader::start_with(first, &new.records, 3, NOW + 400);
        assert_eq!(back.core.settings.max_store_down_ms, 600_000);
    }
}
