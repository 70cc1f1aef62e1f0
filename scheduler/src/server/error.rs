//! Errors that end the scheduler process.

use crate::core;
use crate::journal::JournalError;

/// Why a scheduler ended, other than by a regular shutdown.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Members(#[from] MembersError),
    #[error("the data directory cannot be used: {0}")]
    Foreign(String),
    #[error("the data directory cannot be used: {0}")]
    Ident(#[from] raftstore::store::IdentError),
    #[error("cannot join: {0}")]
    Join(String),
    #[error(
        "scheduler {0} was removed from its group; to add it again, start it with --join and an \
         empty data directory"
    )]
    Removed(String),
    #[error(
        "the data directory is a copy from before a change of the members. If a majority of the \
         later members is left, run `flotilla scheduler remove {0}` there, and start this one with \
         --join and an empty directory; otherwise stop them permanently and restore the backup again"
    )]
    OldCopy(String),
    #[error(transparent)]
    MemberList(#[from] crate::membership::ReadError),
    #[error("the data directory cannot be used: {0}")]
    Store(#[from] raftstore::store::OpenError),
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error(transparent)]
    Open(#[from] core::OpenError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The scheduler stopped itself because it could not guarantee correct answers any more.
    #[error("the scheduler stopped: {0}")]
    Stopped(String),
    #[error("the scheduler cannot listen: {0}")]
    Listen(#[from] std::io::Error),
    #[error("the scheduler's server failed: {0}")]
    Transport(#[from] tonic::transport::Error),
}

/// An invalid setting of the member list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("setting `{setting}`: {reason}")]
pub struct MembersError {
    pub setting: &'static str,
    pub reason: String,
}

impl MembersError {
    pub(super) fn new(setting: &'static str, reason: impl ToString) -> MembersError {
        MembersError { setting, reason: reason.to_string() }
    }
}
