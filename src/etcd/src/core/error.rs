//! Why a request fails. etcd's clients recognise errors by their text, so a text that begins with
//! `etcdserver:` is exactly etcd's.

pub type Result<T = ()> = std::result::Result<T, Error>;

pub(crate) fn require(holds: bool, otherwise: Error) -> Result {
    if holds { Ok(()) } else { Err(otherwise) }
}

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
    /// The stores have no space for a write. Nothing of it was applied.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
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
    /// The request has had no effect, and belongs to another gateway. No client sees this.
    #[error("another gateway writes the log")]
    NotWriter,
    /// A result of this size must wait for memory. No caller of the gateway sees this.
    #[error("there is no memory for a result of {needed} bytes")]
    NoMemory { needed: usize },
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
    #[error(
        "the data under the gateway's prefix cannot be read: {0}; `flotilla etcd raise-revision` \
         repairs them"
    )]
    Damaged(String),
    /// A later release has written the data.
    #[error("the data under the gateway's prefix cannot be read: {0}")]
    LaterFormat(String),
    /// A break in history is open, or the repair after it fails.
    #[error("{0}")]
    Break(String),
    /// A break has ended or a repair has begun, and the gateway has no view from after it yet.
    #[error("the gateway's data are being repaired after a break in their history")]
    Repairing,
    #[error(transparent)]
    Cluster(#[from] client::Error),
}

impl Error {
    /// Whether garbage collection has passed the snapshot of the view.
    pub fn is_too_old(&self) -> bool {
        matches!(self, Error::Cluster(client::Error::TooOld(_)))
    }

    /// Whether a break in history is the cause. The request has had no effect.
    pub fn is_break(&self) -> bool {
        matches!(self, Error::Break(_) | Error::Repairing)
    }

    /// Whether a gateway that gets this error for its log or base must load a new view.
    pub(crate) fn stops_gateway(&self) -> bool {
        self.is_break() || matches!(self, Error::Damaged(_) | Error::LaterFormat(_))
    }

    pub(crate) fn is_undetermined(&self) -> bool {
        matches!(self, Error::Cluster(client::Error::Undetermined(_)))
    }

    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Error::Cluster(error) if error.is_conflict())
            || matches!(self, Error::Cluster(client::Error::AlreadyExists { .. }))
    }
}
