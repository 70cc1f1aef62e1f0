//! The version of a release.

use std::fmt;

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
