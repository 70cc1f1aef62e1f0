//! Why a request fails. etcd's clients recognise errors by their text, so a text that begins with
//! `etcdserver:` is exactly etcd's.

pub type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("etcdserver: value is provided")]
    ValueProvided,
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: invalid sort option")]
    InvalidSort,
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    LeaseTooLong,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// The gateway has not reached the cluster for a while.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// A write may have taken effect, or may do so later.
    #[error("etcdserver: request timed out")]
    Timeout,
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The writer has stopped waiting for a read. No caller of the gateway sees this.
    #[error("a region does not answer")]
    Stalled,
    /// A lock or an election has failed, in etcd's words.
    #[error("{0}")]
    Election(&'static str),
    /// The request exceeds a limit that etcd does not have.
    #[error("{0}")]
    Limit(String),
    #[error("{0}")]
    Unsupported(String),
    #[error("an import has not finished; if it has failed, run `flotilla etcd import` again")]
    Importing,
    #[error("the prefix has data already; an import needs an unused one")]
    NotEmpty,
    #[error("the data under the gateway's prefix cannot be read: {0}")]
    Damaged(String),
    #[error(transparent)]
    Cluster(#[from] client::Error),
}

impl Error {
    /// Whether garbage collection has passed the snapshot of the view.
    pub fn is_too_old(&self) -> bool {
        matches!(self, Error::Cluster(client::Error::TooOld(_)))
    }

    pub(super) fn is_undetermined(&self) -> bool {
        matches!(self, Error::Cluster(client::Error::Undetermined(_)))
    }

    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Error::Cluster(error) if error.is_conflict())
    }
}
