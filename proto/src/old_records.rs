//! Reads the settings and checkpoints that releases up to 0.2.0 have stored.
//!
//! | field | earlier form |
//! |---|---|
//! | `Settings.version` | items of the settings |
//! | `barriers` and `pauses` of a checkpoint | items of its settings, in hex digits |
//!
//! Release 0.2.0 writes both forms, and earlier ones only the items. A store passes its checkpoint
//! on as it has stored it, so the items also arrive in messages.

use prost::Message;

use crate::flotillapb::version_record::Countdown;
use crate::flotillapb::{SchedulerCheckpoint, Settings, VersionRecord};

const ACTIVE: &str = "version.active";
const REQUIRED: &str = "version.required";
const COUNTDOWN: &str = "version.countdown";
const BARRIERS: &str = "checkpoint.barriers";
const PAUSES: &str = "checkpoint.pauses";

/// Removes the items that are no settings, and takes the version from them unless it is set.
pub fn read_settings(settings: &mut Settings) {
    let parse_countdown = |value: String| {
        let (since_ms, term) = value.split_once(' ')?;
        Some(Countdown { since_ms: since_ms.parse().ok()?, term: term.parse().ok()? })
    };
    let version = VersionRecord {
        active: take_item(settings, ACTIVE).unwrap_or_default(),
        required: take_item(settings, REQUIRED).unwrap_or_default(),
        countdown: take_item(settings, COUNTDOWN).and_then(parse_countdown),
    };
    if version != VersionRecord::default() {
        settings.version.get_or_insert(version);
    }
    // A scheduler of 0.1.4 has copied these from a checkpoint into its record.
    settings.items.retain(|item| item.name != BARRIERS && item.name != PAUSES);
}

/// Removes the items that are no settings, and fills the fields that are unset.
pub fn read_checkpoint(checkpoint: &mut SchedulerCheckpoint) {
    let Some(settings) = &mut checkpoint.settings else { return };
    checkpoint.barriers = checkpoint.barriers.take().or(take_message(settings, BARRIERS));
    checkpoint.pauses = checkpoint.pauses.take().or(take_message(settings, PAUSES));
    read_settings(settings);
}

impl SchedulerCheckpoint {
    /// The settings, for a program that passes the checkpoint on as it has received it.
    pub fn cluster_settings(&self) -> Settings {
        let mut settings = self.settings.clone().unwrap_or_default();
        read_settings(&mut settings);
        settings
    }
}

fn take_item(settings: &mut Settings, name: &str) -> Option<String> {
    Some(settings.items.extract_if(.., |item| item.name == name).last()?.value)
}

/// An unreadable item counts as absent, so that it does not prevent a recovery.
fn take_message<M: Message + Default>(settings: &mut Settings, name: &str) -> Option<M> {
    M::decode(&hex::decode(take_item(settings, name)?).ok()?[..]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flotillapb::barriers::Barrier;
    use crate::flotillapb::pauses::Pause;
    use crate::flotillapb::{Barriers, ConfigItem, Pauses};

    fn items(pairs: &[(&str, &str)]) -> Vec<ConfigItem> {
        let item = |&(name, value): &(&str, &str)| ConfigItem {
            name: name.into(),
            value: value.into(),
            ..ConfigItem::default()
        };
        pairs.iter().map(item).collect()
    }

    #[test]
    fn a_checkpoint_is_read_from_the_items_or_from_both_forms() {
        let countdown = Some(Countdown { since_ms: 9, term: 4 });
        let version = VersionRecord { active: "0.1.5".into(), required: "0.2.0".into(), countdown };
        let settings = Settings {
            items: items(&[("max_replicas", "5")]),
            version: Some(version),
            ..Settings::default()
        };
        let barrier = Barrier { name: "a".into(), timestamp: 1, until_ms: 2 };
        let original = SchedulerCheckpoint {
            settings: Some(settings),
            barriers: Some(Barriers { barriers: vec![barrier] }),
            pauses: Some(Pauses { pauses: vec![Pause { balancer: "b".into(), until_ms: 0 }] }),
            ..SchedulerCheckpoint::default()
        };
        let old_items = items(&[
            ("max_replicas", "5"),
            ("version.active", "0.1.5"),
            ("version.required", "0.2.0"),
            ("version.countdown", "9 4"),
            ("checkpoint.barriers", "0a070a016110011802"),
            ("checkpoint.pauses", "0a030a0162"),
        ]);
        for mut received in [SchedulerCheckpoint::default(), original.clone()] {
            received.settings.get_or_insert_default().items.clone_from(&old_items);
            read_checkpoint(&mut received);
            assert_eq!(received, original);
        }
    }
}
