//! The cluster's version: the one gate for everything that the previous release cannot read.
//!
//! Code that writes or sends something new asks [`ClusterVersion::supports`] first. Code that reads
//! never asks, because another server may learn of a new version earlier.
//!
//! | server | sends its [`VersionReport`] with | learns the cluster's version from |
//! |---|---|---|
//! | store | `ExchangeCheckpoint` | the settings in its checkpoint |
//! | scheduler | `Exchange` and `Join` | the settings in its replica |
//! | gateway | `History` | the response |
//!
//! The version is kept in the record of the settings, so it survives the loss of the schedulers as
//! they do. `scheduler/src/core/upgrade` decides when it rises. Revoked names travel with it.

use crate::flotillapb::Settings;
use crate::version::Version;

/// The oldest release beside which this one runs.
pub const PREVIOUS_RELEASE: Version = Version::new([0, 2, 0]);

/// The version of a server that reports none, and of data that record none.
pub const UNREPORTED: Version = Version::new([0, 1, 4]);

/// Something that the previous release does not understand. Once that release has it too, the
/// variant is deleted together with the code for its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Stores know the stand-ins that restricted clients get for the primaries of foreign locks. An
    /// older store would take one for a real key, and report its transaction as rolled back.
    HiddenPrimaries,
    /// A store that gets a prewrite with reads, and only locks its keys, leaves `min_commit_ts` out
    /// of the locks. At an older store, readers could push such a commit again and again.
    BoundWithReads,
}

impl Feature {
    /// The first version that has the feature.
    pub const fn since(self) -> Version {
        match self {
            Feature::HiddenPrimaries | Feature::BoundWithReads => Version::new([0, 3, 0]),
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
        let Some(record) = &settings.version else { return ClusterVersion::at(UNREPORTED) };
        let read = |text| Version::parse(text).unwrap_or(UNREPORTED);
        ClusterVersion { active: read(&record.active), required: read(&record.required) }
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
pub use self::requests::Reporting;

#[cfg(feature = "grpc")]
mod requests {
    use tonic::Request;

    use super::{UNREPORTED, Version, VersionReport};
    use crate::flotillapb::{
        ExchangeCheckpointRequest, HistoryRequest, JoinRequest, MemberView, ReportedVersion,
    };

    /// A request that has a field for the version of its sender.
    pub trait Reporting {
        /// That field.
        fn version(&mut self) -> &mut Option<ReportedVersion>;
    }

    macro_rules! reporting {
        ($($request:ty),+) => {$(
            impl Reporting for $request {
                fn version(&mut self) -> &mut Option<ReportedVersion> {
                    &mut self.version
                }
            }
        )+};
    }

    reporting!(ExchangeCheckpointRequest, HistoryRequest, JoinRequest, MemberView);

    impl VersionReport {
        /// Takes the report out of a request.
        pub fn take_from(request: &mut Request<impl Reporting>) -> VersionReport {
            let sent = request.get_mut().version().take().unwrap_or_default();
            VersionReport {
                version: Version::parse(&sent.binary).unwrap_or(UNREPORTED),
                directory: Version::parse(&sent.directory),
            }
        }

        /// A request that carries this report.
        pub fn attach_to<T: Reporting>(self, mut message: T) -> Request<T> {
            let directory = self.directory.map(|version| version.to_string()).unwrap_or_default();
            *message.version() =
                Some(ReportedVersion { binary: self.version.to_string(), directory });
            Request::new(message)
        }
    }
}
