//! The reason why a run fails.

/// A check that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The invariant or expectation.
    pub invariant: &'static str,
    pub what: String,
}

impl Failure {
    pub(crate) fn new(invariant: &'static str, what: impl Into<String>) -> Failure {
        Failure { invariant, what: what.into() }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}
