//! [`Writes`]: mutations and conditions that are committed together.

use crate::key_range::KeyRange;
use crate::key_value::owned;
use crate::txn::request::{Request, Write};

/// Mutations of transactional keys for [`Database::commit`](super::Database::commit). They apply in
/// the order of the calls, and only if all conditions hold before the first one.
#[derive(Clone, Debug, Default)]
pub struct Writes(pub(super) Request);

impl Writes {
    /// An empty list.
    pub fn new() -> Writes {
        Writes::default()
    }

    /// Sets the value of a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Writes {
        self.push(Write::Put(owned(key), owned(value)))
    }

    /// Removes a key. It is no error if the key does not exist.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Writes {
        self.push(Write::Delete(owned(key)))
    }

    /// Removes the keys of a range. A commit has at most 10,000 keys, with these.
    pub fn delete_range(&mut self, range: impl Into<KeyRange>) -> &mut Writes {
        self.push(Write::DeleteRange(range.into()))
    }

    /// Adds to a value that is an integer in decimal text. An absent key counts as 0. Adds do not
    /// conflict with each other.
    pub fn add(&mut self, key: impl AsRef<[u8]>, amount: i64) -> &mut Writes {
        self.push(Write::Add(owned(key), amount))
    }

    /// Requires that a key has this [version](super::Row::version), or with 0 that it is absent.
    pub fn if_version(&mut self, key: impl AsRef<[u8]>, version: u64) -> &mut Writes {
        self.0.conditions.push((owned(key), version));
        self
    }

    fn push(&mut self, write: Write) -> &mut Writes {
        self.0.writes.push(write);
        self
    }
}
