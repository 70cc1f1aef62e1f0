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

/// Asserts that a check has failed, with a message that contains `expected`.
#[cfg(test)]
#[track_caller]
pub(crate) fn assert_fails(outcome: Result<(), impl std::fmt::Display>, expected: &str) {
    let message = outcome.expect_err(expected).to_string();
    assert!(message.contains(expected), "`{message}` lacks `{expected}`");
}
