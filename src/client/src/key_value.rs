//! Keys and pairs, as programs write them and as the client takes them.

use bytes::Bytes;

use crate::core::Pair;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value. It is empty in a scan of keys only.
    pub value: Bytes,
}

/// A transactional key with its value and version.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The timestamp of the commit that has written the value.
    pub version: u64,
}

impl From<Pair> for KeyValue {
    fn from((key, value): Pair) -> KeyValue {
        KeyValue { key, value }
    }
}

pub(crate) fn named(pairs: Vec<Pair>) -> Vec<KeyValue> {
    pairs.into_iter().map(KeyValue::from).collect()
}

pub(crate) fn owned(borrowed: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(borrowed.as_ref())
}

pub(crate) fn all_owned(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Bytes> {
    keys.into_iter().map(owned).collect()
}
