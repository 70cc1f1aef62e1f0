//! Why a request fails. etcd's clients recognise errors by their text, so a text that begins with
//! `etcdserver:` is exactly etcd's.

use client::Class;
use tonic::Code;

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
    #[error(transparent)]
    Auth(#[from] AuthError),
    #[error(transparent)]
    Member(#[from] MemberError),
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
    /// The request has had no effect, and waits for the end of a large deletion.
    #[error("a large deletion is under way")]
    Deleting,
    #[error(
        "the request changes more than {mib} MiB of keys and values, counting each key twice and \
         about 300 bytes more: delete or overwrite them in parts, or delete them without a \
         transaction and without prev_kv"
    )]
    TooManyChanges { mib: u64 },
    /// A lock or an election has failed, in etcd's words.
    #[error("{0}")]
    Election(&'static str),
    /// The request exceeds a limit that etcd does not have.
    #[error("{0}")]
    Limit(String),
    #[error("{0}")]
    Unsupported(String),
    /// The set-up or the state of the cluster does not allow the request.
    #[error("{0}")]
    Refused(String),
    /// The member is cut off, and its store's replicas are not of one moment.
    #[error(
        "without a majority, this member needs a whole copy, but {0}. Use another survivor, or an \
         earlier snapshot. `flotilla recover` goes on with what is left, which may lack keys or \
         mix moments"
    )]
    NoWholeCopy(String),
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

/// Why a login, or a change of users and roles, fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    #[error("etcdserver: user name is empty")]
    NoUser,
    #[error("etcdserver: role name is empty")]
    NoRole,
    #[error("etcdserver: permission not given")]
    NoPermission,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    WrongPassword,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    #[error("etcdserver: revision of auth store is old")]
    OldRevision,
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    #[error("etcdserver: too many requests")]
    TooManyAttempts,
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// etcd has no such error. It serves everybody while authentication is disabled.
    #[error(
        "this port serves other machines only with a password or a certificate, and passwords are \
         off. An admin switches them on with `etcdctl auth enable`, on loopback or at the server's \
         main port; or start the server with --trusted-ca-file and an https URL, or with --insecure"
    )]
    PasswordsOff,
}

impl AuthError {
    pub(crate) const ALL: [AuthError; 18] = [
        AuthError::NoUser,
        AuthError::NoRole,
        AuthError::NoPermission,
        AuthError::WrongPassword,
        AuthError::InvalidToken,
        AuthError::OldRevision,
        AuthError::NotEnabled,
        AuthError::TooManyAttempts,
        AuthError::InvalidManagement,
        AuthError::NoRootUser,
        AuthError::NoRootRole,
        AuthError::UserExists,
        AuthError::UserNotFound,
        AuthError::RoleExists,
        AuthError::RoleNotFound,
        AuthError::RoleNotGranted,
        AuthError::PermissionNotGranted,
        AuthError::PasswordsOff,
    ];
}

/// Why a change of the members fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    #[error("etcdserver: member not found")]
    NotFound,
    #[error("etcdserver: given member URLs are invalid")]
    InvalidUrls,
    #[error("etcdserver: Peer URLs already exists")]
    UrlsExist,
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    TooFewStarted,
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
}

impl Error {
    /// The code of gRPC, which is etcd's for its own errors.
    pub fn code(&self) -> Code {
        match self {
            Error::EmptyKey
            | Error::KeyNotFound
            | Error::ValueProvided
            | Error::LeaseProvided
            | Error::TooManyOps
            | Error::DuplicateKey
            | Error::InvalidSort
            | Error::RequestTooLarge
            | Error::TooManyChanges { .. }
            | Error::Limit(_)
            | Error::Member(MemberError::InvalidUrls)
            | Error::Auth(
                AuthError::NoUser
                | AuthError::NoRole
                | AuthError::NoPermission
                | AuthError::WrongPassword
                | AuthError::OldRevision
                | AuthError::InvalidManagement,
            ) => Code::InvalidArgument,
            Error::Compacted | Error::FutureRevision | Error::LeaseTooLong => Code::OutOfRange,
            Error::NoSpace | Error::NoMemory { .. } | Error::Auth(AuthError::TooManyAttempts) => {
                Code::ResourceExhausted
            }
            Error::LeaseNotFound | Error::Member(MemberError::NotFound) => Code::NotFound,
            Error::PermissionDenied | Error::Auth(AuthError::PasswordsOff) => {
                Code::PermissionDenied
            }
            Error::Auth(AuthError::InvalidToken) => Code::Unauthenticated,
            Error::NoLeader
            | Error::Timeout
            | Error::Stalled
            | Error::Stopped
            | Error::Deleting
            | Error::Break(_)
            | Error::Repairing
            | Error::NotWriter
            | Error::Member(MemberError::Unhealthy) => Code::Unavailable,
            Error::LeaseExists
            | Error::Importing
            | Error::NotEmpty
            | Error::Refused(_)
            | Error::NoWholeCopy(_)
            | Error::Auth(_)
            | Error::Member(_) => Code::FailedPrecondition,
            Error::Unsupported(_) => Code::Unimplemented,
            Error::Election(_) => Code::Unknown,
            Error::Damaged(_) | Error::LaterFormat(_) => Code::DataLoss,
            Error::Cluster(cause) if cause.class() == Class::Refused && !self.is_too_old() => {
                Code::FailedPrecondition
            }
            Error::Cluster(_) => Code::Unavailable,
        }
    }

    /// Whether garbage collection or a break has passed the snapshot of the view.
    pub fn is_too_old(&self) -> bool {
        matches!(self, Error::Cluster(client::Error::TooOld(_) | client::Error::HistoryBreak(_)))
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
