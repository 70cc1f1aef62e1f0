//! Errors that are not the client's: the engine failed, stored data is corrupt, or the store ran a
//! command in the wrong region. What the client is told about a key is a [`crate::KeyError`].

use bytes::Bytes;

/// Why a command or a read could not run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The engine failed. Fatal to the store.
    #[error(transparent)]
    Engine(#[from] engine::Error),
    /// Stored bytes are not what this crate writes. Replicas are identical, so another store would
    /// find the same bytes: it is an error for the requests that need the key, and an alarm.
    #[error("stored transaction data is corrupt: {what} ({}): {why}", bytes.escape_ascii())]
    Corrupt {
        /// Kind of the record.
        what: &'static str,
        /// The corrupt bytes, cut to [`Error::SHOWN_BYTES_MAX`].
        bytes: Bytes,
        why: String,
    },
    /// A key of the command is outside of the region. Nothing was decided.
    #[error("key {} is outside of the region", user_key(key))]
    KeyNotInRegion {
        /// The encoded key.
        key: Bytes,
    },
    /// The caller has refused the memory for the reply. Nothing was decided.
    #[error("there is no memory for the reply")]
    NoMemory,
}

impl Error {
    /// Maximum number of corrupt bytes in the message.
    const SHOWN_BYTES_MAX: usize = 64;

    pub(crate) fn corrupt(what: &'static str, bytes: &[u8], why: impl ToString) -> Self {
        let shown = &bytes[..bytes.len().min(Self::SHOWN_BYTES_MAX)];
        Self::Corrupt { what, bytes: Bytes::copy_from_slice(shown), why: why.to_string() }
    }
}

/// The user key in printable form.
fn user_key(encoded: &Bytes) -> impl std::fmt::Display {
    let key = proto::codec::decode(encoded).unwrap_or_else(|_| encoded.clone());
    key.escape_ascii().to_string()
}
