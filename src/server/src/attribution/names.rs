//! Names of callers and keys, in forms that are cheap to keep.

use std::fmt::{self, Display};
use std::net::IpAddr;
use std::sync::Arc;

use proto::escape;
use proto::problem_requests::KEY_BYTES_MAX;

/// The limit that X.509 sets for a common name.
const NAME_BYTES_MAX: usize = 64;

/// Who has sent a request. Its text is bounded, and safe for a terminal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallerName {
    /// The name of the caller's connection.
    Known(Arc<str>),
    /// The address of a client without a certificate, for which a relay has called.
    Relayed(IpAddr),
    /// The request has not come over a connection.
    ThisStore,
}

impl Display for CallerName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallerName::Known(name) => {
                let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
                formatter.write_str(&escape::show(name.as_bytes()))
            }
            CallerName::Relayed(address) => address.fmt(formatter),
            CallerName::ThisStore => formatter.write_str("the store"),
        }
    }
}

/// The first bytes of a user key. They are copied, so that no message is kept in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShortKey {
    bytes: [u8; KEY_BYTES_MAX],
    len: u8,
    pub(super) is_truncated: bool,
}

impl ShortKey {
    pub(crate) fn new(key: &[u8]) -> ShortKey {
        let len = key.len().min(KEY_BYTES_MAX);
        let mut bytes = [0; KEY_BYTES_MAX];
        bytes[..len].copy_from_slice(&key[..len]);
        ShortKey { bytes, len: len as u8, is_truncated: len < key.len() }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }
}

const _: () = assert!(KEY_BYTES_MAX <= u8::MAX as usize);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_bounded_and_has_no_control_characters() {
        let shown = |name: &str| CallerName::Known(name.into()).to_string();
        assert_eq!(shown("Käufer\x1b[2J\n"), r"Käufer\x1b[2J\n");
        assert_eq!(shown(&format!("a{}", "ä".repeat(99))), format!("a{}", "ä".repeat(31)));
    }

    #[test]
    fn only_a_long_key_is_truncated() {
        let long = [b'k'; KEY_BYTES_MAX + 1];
        for (len, is_truncated) in [(0, false), (KEY_BYTES_MAX, false), (long.len(), true)] {
            let key = ShortKey::new(&long[..len]);
            assert_eq!(key.as_bytes(), &long[..len.min(KEY_BYTES_MAX)]);
            assert_eq!(key.is_truncated, is_truncated);
        }
    }
}
