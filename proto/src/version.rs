//! The version of a release, and the gRPC metadata in which it travels.
//!
//! Versions travel in metadata because a caller must name its own before it knows which messages
//! the other side has. Every release passes on and ignores the metadata that it does not know.

use std::fmt;

/// gRPC metadata key of the version of the program that sends a request or response.
pub const VERSION_KEY: &str = "flotilla-version";

/// gRPC metadata key of the cluster's version, in a response of the scheduler.
pub const CLUSTER_VERSION_KEY: &str = "flotilla-cluster-version";

/// The three numbers of a version. Later versions compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version([u16; 3]);

impl Version {
    /// The version of this program.
    pub const CURRENT: Version = Version([
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
        number(env!("CARGO_PKG_VERSION_PATCH")),
    ]);

    /// The version with these major, minor and patch numbers.
    pub const fn new(numbers: [u16; 3]) -> Version {
        Version(numbers)
    }

    /// The major, minor and patch numbers.
    pub const fn numbers(self) -> [u16; 3] {
        self.0
    }

    /// Parses a text such as `0.1.5`. A suffix such as `-rc1` is ignored.
    pub fn parse(text: &str) -> Option<Version> {
        let numbers = text.split(['-', '+']).next()?.splitn(3, '.');
        let numbers: Option<Vec<u16>> = numbers.map(|number| number.parse().ok()).collect();
        numbers?.try_into().ok().map(Version)
    }
}

#[cfg(feature = "grpc")]
impl Version {
    /// The version under `key`, if there is a valid one.
    pub fn from_metadata(metadata: &tonic::metadata::MetadataMap, key: &str) -> Option<Version> {
        Version::parse(metadata.get(key)?.to_str().ok()?)
    }

    /// Puts the version under `key`.
    pub fn add_to(self, metadata: &mut tonic::metadata::MetadataMap, key: &'static str) {
        metadata.insert(key, self.to_string().parse().expect("a version is ASCII"));
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

const fn number(digits: &str) -> u16 {
    match u16::from_str_radix(digits, 10) {
        Ok(number) => number,
        Err(_) => panic!("a number of the package's version is too large"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_by_their_numbers() {
        assert!(Version::parse("0.1.9").unwrap() < Version::parse("0.1.10-rc1").unwrap());
        assert_eq!(Version::parse(env!("CARGO_PKG_VERSION")), Some(Version::CURRENT));
        for text in ["", "0.1", "0.1.5.1", "v0.1.5", "0.1.99999"] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
    }
}
