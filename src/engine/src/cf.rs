//! Column families: the separate key spaces of one store.

/// Keys of [`Cf::Write`] that differ only in this many last bytes are *versions* of one key.
pub const VERSION_BYTES: usize = 8;

/// A column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cf {
    /// Values of transactions that are too long for a commit record, by key and start timestamp.
    Default,
    /// Locks of uncommitted transactions.
    Lock,
    /// Commit records of transactions, by key and commit timestamp.
    Write,
    /// Data of the raw API. Separate from the transactional families, so that one cluster can serve
    /// both.
    Raw,
    /// Data local to the store: its identity, region states and Raft logs.
    Raft,
}

impl Cf {
    /// Number of column families.
    pub const COUNT: usize = 5;

    /// All column families, in the order of [`Cf::index`].
    pub const ALL: [Self; Self::COUNT] =
        [Self::Default, Self::Lock, Self::Write, Self::Raw, Self::Raft];

    /// Position in [`Cf::ALL`].
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The name on disk. It is part of the storage format and must never change.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Lock => "lock",
            Self::Write => "write",
            Self::Raw => "raw",
            Self::Raft => "raft",
        }
    }
}

impl std::fmt::Display for Cf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_the_position_in_all() {
        for (position, cf) in Cf::ALL.into_iter().enumerate() {
            assert_eq!(cf.index(), position);
        }
    }
}
