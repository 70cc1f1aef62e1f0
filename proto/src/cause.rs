//! The cause of a refusal: callers decide by [`Cause::of`], and never by a message.
//!
//! Since version 0.1.1 a server sends a code with each refusal that has a field for it, if only
//! [`Cause::Other`]. So a message, or a key that is quoted in it, cannot change a decision. Earlier
//! servers send none, and `translate` is the one function that reads their texts.
//!
//! Clients of those versions still look for the same words, so servers keep them in their messages.

use crate::errorpb::{self, Cause};
use crate::flotillapb::DrainBlocker;
use crate::kvrpcpb::KeyError;
use crate::pdpb;

/// The code and the message of a refusal. It is made from a reference to the protobuf message.
#[derive(Clone, Copy, Debug)]
pub struct Refusal<'a> {
    source: Source,
    code: i32,
    message: &'a str,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Scheduler,
    Drain,
    Key,
    Region,
}

impl<'a> From<&'a pdpb::Error> for Refusal<'a> {
    fn from(error: &'a pdpb::Error) -> Self {
        Refusal { source: Source::Scheduler, code: error.cause, message: &error.message }
    }
}

impl<'a> From<&'a DrainBlocker> for Refusal<'a> {
    fn from(blocker: &'a DrainBlocker) -> Self {
        Refusal { source: Source::Drain, code: blocker.cause, message: &blocker.reason }
    }
}

impl<'a> From<&'a KeyError> for Refusal<'a> {
    fn from(error: &'a KeyError) -> Self {
        Refusal { source: Source::Key, code: error.abort_cause, message: &error.abort }
    }
}

/// The variant of a region error is its code, so this is only of use for an error without one.
impl<'a> From<&'a errorpb::Error> for Refusal<'a> {
    fn from(error: &'a errorpb::Error) -> Self {
        Refusal { source: Source::Region, code: Cause::Unspecified.into(), message: &error.message }
    }
}

impl Cause {
    /// The cause of a refusal by a server of any version. It is never [`Cause::Unspecified`].
    pub fn of<'a>(refusal: impl Into<Refusal<'a>>) -> Cause {
        let Refusal { source, code, message } = refusal.into();
        match Cause::try_from(code) {
            Ok(Cause::Unspecified) => translate(source, message),
            Ok(cause) => cause,
            Err(_) => Cause::Other,
        }
    }
}

/// The cause that a server without codes means by a message. These texts are released, so the
/// function never changes.
fn translate(source: Source, message: &str) -> Cause {
    match source {
        Source::Scheduler if message.starts_with("the request is for cluster") => {
            Cause::OtherCluster
        }
        Source::Scheduler if message.contains("comes too late") => Cause::BelowSafePoint,
        Source::Drain if message == "waiting for limits" => Cause::WaitingForLimits,
        Source::Key if message.starts_with("permission denied") => Cause::PermissionDenied,
        Source::Key | Source::Region if message.contains("REPLY_BYTES_MAX") => Cause::ReplyTooLarge,
        Source::Key if message.contains("safe point") => Cause::BelowSafePoint,
        _ => Cause::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOO_LARGE: &str =
        "Scan: the result exceeds 4 bytes (REPLY_BYTES_MAX), ask for fewer rows";

    /// Messages of version 0.1.0.
    const RELEASED: [(Source, &str, Cause); 12] = [
        (Source::Scheduler, "the request is for cluster 1, this is cluster 2", Cause::OtherCluster),
        (
            Source::Scheduler,
            "the barrier \"b\" comes too late: the safe point is at 9 already",
            Cause::BelowSafePoint,
        ),
        (Source::Scheduler, "target: 10 exceeds the transaction safe point, 9", Cause::Other),
        (Source::Drain, "waiting for limits", Cause::WaitingForLimits),
        (Source::Drain, "", Cause::Other),
        (Source::Key, "permission denied to \"app\" for PrewriteRequest", Cause::PermissionDenied),
        (Source::Key, "version: 5 is below the safe point 9", Cause::BelowSafePoint),
        (Source::Key, "transaction 5 began at or below the safe point 9", Cause::BelowSafePoint),
        (Source::Key, "transaction 5 is already committed at 6", Cause::Other),
        (Source::Key, TOO_LARGE, Cause::ReplyTooLarge),
        (Source::Region, TOO_LARGE, Cause::ReplyTooLarge),
        (Source::Region, "peer is not the leader of region 2", Cause::Other),
    ];

    #[test]
    fn the_texts_of_servers_without_codes_are_translated() {
        for (source, message, cause) in RELEASED {
            assert_eq!(Cause::of(Refusal { source, code: 0, message }), cause, "{message}");
        }
    }

    #[test]
    fn a_code_decides_whatever_the_message_says() {
        for (source, message, _) in RELEASED {
            for (_, _, cause) in RELEASED {
                assert_eq!(Cause::of(Refusal { source, code: cause.into(), message }), cause);
            }
            let of_later_version = Refusal { source, code: 999, message };
            assert_eq!(Cause::of(of_later_version), Cause::Other);
        }
    }
}
