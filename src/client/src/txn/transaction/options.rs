//! The modes of a transaction, and the ways in which it may commit.

/// How a transaction deals with others that use the same keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// The commit fails if another transaction has changed a key that this one writes, or anything
    /// that it has read: a key, its absence, or a scanned range. That excludes write skew.
    ///
    /// Reads take no locks, so transactions that only read the same key never conflict. Within one
    /// region the commit is one write. Across regions it takes four round trips if something was
    /// read that is not written too.
    #[default]
    Serializable,
    /// Also serializable, but each write locks its key at once, and waits for other transactions.
    /// This suits keys that many clients change. Read such a key with `get_for_update`, which waits
    /// too. After a `get` or a scan, a write or lock fails if the key has changed.
    Pessimistic,
    /// The commit fails only if another transaction has written a key that this one writes. This
    /// allows write skew: two transactions that only read each other's keys both commit.
    SnapshotIsolation,
}

/// How a transaction locks and commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnOptions {
    /// When keys are locked, and whether reads are validated.
    pub mode: Mode,
    /// Return from a commit with few keys when all are prewritten, which saves a round trip.
    pub async_commit: bool,
    /// Commit in one phase if all keys lie in one region, which saves two round trips.
    pub one_pc: bool,
}

impl Default for TxnOptions {
    fn default() -> TxnOptions {
        TxnOptions { mode: Mode::default(), async_commit: true, one_pc: true }
    }
}

impl From<Mode> for TxnOptions {
    fn from(mode: Mode) -> TxnOptions {
        TxnOptions { mode, ..TxnOptions::default() }
    }
}

impl TxnOptions {
    /// Options for a serializable transaction that takes no locks before its commit.
    pub fn optimistic() -> TxnOptions {
        TxnOptions::default()
    }

    /// Options for a serializable transaction that locks each key when it writes it.
    pub fn pessimistic() -> TxnOptions {
        Mode::Pessimistic.into()
    }

    /// Options for a transaction whose reads are not validated, which allows write skew.
    pub fn snapshot_isolation() -> TxnOptions {
        Mode::SnapshotIsolation.into()
    }

    /// Turns async commit and one-phase commit off, so that every commit has two phases.
    pub fn two_phase(self) -> TxnOptions {
        TxnOptions { async_commit: false, one_pc: false, ..self }
    }
}
