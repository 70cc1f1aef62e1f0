//! The cluster's version: the one gate for everything that the previous release cannot read.
//!
//! Code that writes or sends something new asks [`ClusterVersion::supports`] first. Code that reads
//! never asks, because another server may learn of a new version earlier.
//!
//! | server | sends its [`VersionReport`] with | learns the cluster's version from |
//! |---|---|---|
//! | store | `ExchangeCheckpoint` | the settings in its checkpoint |
//! | scheduler | `Exchange` and `Join` | the settings in its replica |
//! | gateway | `History` | the metadata of the response |
//!
//! The version is kept in the record of the settings, so it survives the loss of the schedulers as
//! they do. `scheduler/src/core/upgrade` decides when it rises.

use crate::flotillapb::{ConfigItem, Settings};
use crate::version::Version;

/// The oldest release beside which this one runs.
pub const PREVIOUS_RELEASE: Version = Version::new([0, 1, 5]);

/// The version of a server that reports none, and of data that record none.
pub const UNREPORTED: Version = Version::new([0, 1, 4]);

const ACTIVE_ITEM: &str = "version.active";
const REQUIRED_ITEM: &str = "version.required";

/// Something that the previous release does not understand. Once that release has it too, the
/// variant is deleted together with the code for its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// A compare-and-swap in a region's log may compare the expiry too.
    ExpiryComparisons,
    /// A merge closes the sessions that one of its regions may have evicted.
    ClosedSessions,
    /// Members with etcd's flags show a secret, so their peer port may refuse callers without one.
    PeerSecrets,
}

impl Feature {
    /// The first version that has the feature.
    pub const fn since(self) -> Version {
        match self {
            Feature::ExpiryComparisons | Feature::ClosedSessions => Version::new([0, 1, 5]),
            Feature::PeerSecrets => Version::new([0, 2, 0]),
        }
    }
}

/// The version of a cluster. Its two parts differ only while an upgrade is being finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterVersion {
    /// The features of this version may be used.
    pub active: Version,
    /// Older servers are refused, and each server records this version in its directory.
    pub required: Version,
}

impl ClusterVersion {
    /// A cluster that has finished its upgrade to this version.
    pub const fn at(version: Version) -> ClusterVersion {
        ClusterVersion { active: version, required: version }
    }

    /// Whether all servers understand the feature, now and after any restart.
    pub fn supports(self, feature: Feature) -> bool {
        self.active >= feature.since()
    }

    /// The version in a record of the settings.
    pub fn recorded_in(settings: &Settings) -> ClusterVersion {
        let read = |name: &str| {
            let item = settings.items.iter().find(|item| item.name == name);
            item.and_then(|item| Version::parse(&item.value)).unwrap_or(UNREPORTED)
        };
        ClusterVersion { active: read(ACTIVE_ITEM), required: read(REQUIRED_ITEM) }
    }

    /// The items that [`Self::recorded_in`] reads.
    pub fn items(self) -> Vec<ConfigItem> {
        let parts = [(ACTIVE_ITEM, self.active), (REQUIRED_ITEM, self.required)];
        let raised = parts.into_iter().filter(|(_, version)| *version > UNREPORTED);
        let item = |(name, version): (&str, Version)| ConfigItem {
            name: name.to_owned(),
            value: version.to_string(),
            ..ConfigItem::default()
        };
        raised.map(item).collect()
    }

    /// The version that a server has yet to record in its directory, if any.
    pub fn due_in_directory(self, server: VersionReport) -> Option<Version> {
        let recorded = server.directory.unwrap_or(UNREPORTED);
        (recorded < self.required && self.required <= server.version).then_some(self.required)
    }
}

/// What a server says about its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionReport {
    /// The version of its binary.
    pub version: Version,
    /// The oldest version that opens its directory, if the directory records one.
    pub directory: Option<Version>,
}

impl VersionReport {
    /// The report of this program, given the version that its engine requires.
    pub fn own(directory: Option<[u16; 3]>) -> VersionReport {
        VersionReport { version: Version::CURRENT, directory: directory.map(Version::new) }
    }
}

#[cfg(feature = "grpc")]
impl VersionReport {
    const DIRECTORY_KEY: &str = "flotilla-directory-version";

    /// The report of a caller. One that sends none counts as [`UNREPORTED`].
    pub fn of<T>(request: &tonic::Request<T>) -> VersionReport {
        let version = Version::from_metadata(request.metadata(), crate::version::VERSION_KEY);
        let directory = Version::from_metadata(request.metadata(), Self::DIRECTORY_KEY);
        VersionReport { version: version.unwrap_or(UNREPORTED), directory }
    }

    /// A request that carries this report.
    pub fn attach_to<T>(self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        self.version.add_to(request.metadata_mut(), crate::version::VERSION_KEY);
        if let Some(directory) = self.directory {
            directory.add_to(request.metadata_mut(), Self::DIRECTORY_KEY);
        }
        request
    }
}
