//! The forms in which release 0.1.5 sends and stores what has fields now.
//!
//! | field | form of 0.1.5 |
//! |---|---|
//! | `Settings.version` | items of the settings |
//! | `barriers` and `pauses` of a checkpoint | items of its settings, in hex digits |
//! | `version` of a request, `HistoryResponse.cluster_version` | gRPC metadata |
//! | `ListStoresResponse.is_second_copy_undelayed` | an item of `ConfigResponse` |
//!
//! That release drops the fields when it stores a message or passes it on. So the functions `add_*`
//! add the old form to what is sent or saved, and `read_*` fill the fields of what is received or
//! loaded. Once no such server can run, only the readers of settings and checkpoints must stay.

use prost::Message;

use crate::flotillapb::version_record::Countdown;
use crate::flotillapb::{ConfigItem, SchedulerCheckpoint, Settings, VersionRecord};

const ACTIVE: &str = "version.active";
const REQUIRED: &str = "version.required";
const COUNTDOWN: &str = "version.countdown";
const BARRIERS: &str = "checkpoint.barriers";
const PAUSES: &str = "checkpoint.pauses";

/// Adds the version as items.
pub fn add_to_settings(settings: &mut Settings) {
    let VersionRecord { active, required, countdown } =
        settings.version.clone().unwrap_or_default();
    let countdown = countdown.map(|Countdown { since_ms, term }| format!("{since_ms} {term}"));
    add_item(settings, ACTIVE, active);
    add_item(settings, REQUIRED, required);
    add_item(settings, COUNTDOWN, countdown.unwrap_or_default());
}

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

/// Adds the version, the barriers and the pauses as items of the settings.
pub fn add_to_checkpoint(checkpoint: &mut SchedulerCheckpoint) {
    let Some(settings) = &mut checkpoint.settings else { return };
    add_to_settings(settings);
    add_message(settings, BARRIERS, checkpoint.barriers.as_ref());
    add_message(settings, PAUSES, checkpoint.pauses.as_ref());
}

/// Undoes [`add_to_checkpoint`], and fills the fields that are unset.
pub fn read_checkpoint(checkpoint: &mut SchedulerCheckpoint) {
    let Some(settings) = &mut checkpoint.settings else { return };
    checkpoint.barriers = checkpoint.barriers.take().or(take_message(settings, BARRIERS));
    checkpoint.pauses = checkpoint.pauses.take().or(take_message(settings, PAUSES));
    read_settings(settings);
}

/// Whether a scheduler with these settings gives a second store its copies at once.
pub fn is_second_copy_undelayed(items: &[ConfigItem]) -> bool {
    items.iter().any(|item| item.name == "second_copy_delay_ms" && item.value == "0")
}

impl SchedulerCheckpoint {
    /// The settings, for a program that passes the checkpoint on as it has received it.
    pub fn cluster_settings(&self) -> Settings {
        let mut settings = self.settings.clone().unwrap_or_default();
        read_settings(&mut settings);
        settings
    }
}

fn add_item(settings: &mut Settings, name: &str, value: String) {
    if !value.is_empty() {
        settings.items.push(ConfigItem { name: name.to_owned(), value, ..ConfigItem::default() });
    }
}

fn take_item(settings: &mut Settings, name: &str) -> Option<String> {
    Some(settings.items.extract_if(.., |item| item.name == name).last()?.value)
}

fn add_message(settings: &mut Settings, name: &str, message: Option<&impl Message>) {
    add_item(settings, name, hex::encode(message.map(Message::encode_to_vec).unwrap_or_default()));
}

/// An unreadable item counts as absent, so that it does not prevent a recovery.
fn take_message<M: Message + Default>(settings: &mut Settings, name: &str) -> Option<M> {
    M::decode(&hex::decode(take_item(settings, name)?).ok()?[..]).ok()
}

#[cfg(feature = "grpc")]
pub use self::metadata::{add_to_history, read_history};
#[cfg(feature = "grpc")]
pub(crate) use self::metadata::{add_version, read_version};

#[cfg(feature = "grpc")]
mod metadata {
    use tonic::Response;
    use tonic::metadata::MetadataMap;

    use crate::flotillapb::{HistoryResponse, ReportedVersion};

    const BINARY: &str = "flotilla-version";
    const DIRECTORY: &str = "flotilla-directory-version";
    const CLUSTER: &str = "flotilla-cluster-version";

    /// Adds the version of a caller to the metadata of its request.
    pub(crate) fn add_version(metadata: &mut MetadataMap, version: &ReportedVersion) {
        add(metadata, BINARY, &version.binary);
        add(metadata, DIRECTORY, &version.directory);
    }

    /// The version in the metadata of a request.
    pub(crate) fn read_version(metadata: &MetadataMap) -> ReportedVersion {
        ReportedVersion { binary: read(metadata, BINARY), directory: read(metadata, DIRECTORY) }
    }

    /// Adds the cluster's version to the metadata.
    pub fn add_to_history(response: &mut Response<HistoryResponse>) {
        let version = response.get_ref().cluster_version.clone();
        add(response.metadata_mut(), CLUSTER, &version);
    }

    /// Takes the cluster's version from the metadata, unless it is set.
    pub fn read_history(mut response: Response<HistoryResponse>) -> Response<HistoryResponse> {
        if response.get_ref().cluster_version.is_empty() {
            response.get_mut().cluster_version = read(response.metadata(), CLUSTER);
        }
        response
    }

    fn add(metadata: &mut MetadataMap, key: &'static str, version: &str) {
        if !version.is_empty()
            && let Ok(value) = version.parse()
        {
            metadata.insert(key, value);
        }
    }

    fn read(metadata: &MetadataMap, key: &str) -> String {
        metadata.get(key).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flotillapb::barriers::Barrier;
    use crate::flotillapb::pauses::Pause;
    use crate::flotillapb::{Barriers, Pauses};

    fn items(pairs: &[(&str, &str)]) -> Vec<ConfigItem> {
        let item = |&(name, value): &(&str, &str)| ConfigItem {
            name: name.into(),
            value: value.into(),
            ..ConfigItem::default()
        };
        pairs.iter().map(item).collect()
    }

    #[test]
    fn only_a_delay_of_0_makes_the_second_copy_undelayed() {
        let with = |ms| items(&[("upgrade_finish_after_ms", "0"), ("second_copy_delay_ms", ms)]);
        assert!(is_second_copy_undelayed(&with("0")));
        assert!(!is_second_copy_undelayed(&with("60000")));
    }

    #[test]
    fn a_checkpoint_survives_a_server_that_knows_only_the_items() {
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
        let mut sent = original.clone();
        add_to_checkpoint(&mut sent);
        assert_eq!(sent.settings.as_ref().unwrap().items, old_items);

        let settings = Some(Settings { items: old_items, ..Settings::default() });
        for mut received in [sent, SchedulerCheckpoint { settings, ..Default::default() }] {
            read_checkpoint(&mut received);
            assert_eq!(received, original);
        }
    }
}
