//! Why a command on a gateway's data fails.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `name` is the etcd or the file from which an import reads.
    #[error("{name}: {reason}")]
    Source { name: String, reason: String },
    #[error(transparent)]
    Gateway(#[from] crate::core::Error),
}

impl Error {
    pub(super) fn of_source(name: &str, reason: impl ToString) -> Error {
        Error::Source { name: name.to_owned(), reason: reason.to_string() }
    }
}
