//! Checks that nothing which a transaction has read has changed between its start timestamp and its
//! commit timestamp. It could then have run alone at the commit timestamp, so it is serializable.
//!
//! The check is a read of changes at the commit timestamp. Like every read, it waits for unfinished
//! transactions or makes them commit above it, so its result stays true. It writes no lock, and
//! transactions that read the same keys do not notice each other.
//!
//! A commit holds locks while it validates, so it waits only for younger transactions. It fails at
//! once at the lock of an older one, which would most likely commit first. So when many
//! transactions scan and write one range, the oldest commits without a pause.
//!
//! A pessimistic transaction makes the same check when it locks a key that it has read, up to the
//! timestamp of that lock ([`super::acquire`]).

use proto::flotillapb::{ChangesRequest, ChangesResponse};
use proto::gateway_rows::shared_prefix_bytes;
use proto::kvrpcpb::ReadRange;

use super::execution::{Execution, Role};
use crate::client::Client;
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Conflict, Error, Result};

/// Fails with a conflict if a key of `reads` has changed since it was read, up to the timestamp
/// `at`.
pub(super) async fn validate(
    client: &Client,
    reads: &[ReadRange],
    start_ts: u64,
    at: u64,
    deadline: Instant,
) -> Result<()> {
    let mut unchecked = Vec::from_iter(reads.iter().map(|read| changes_of(read, at)));
    while !unchecked.is_empty() {
        let mut execution = Execution::new(client, Role::Validator { start_ts, at }, deadline);
        for page in execution.run(std::mem::take(&mut unchecked)).await? {
            let (Command::Changes(request), Answer::Changes(page)) = page else {
                return Err(page.1.unexpected());
            };
            unchecked.extend(check_page(request, page, start_ts)?);
        }
    }
    Ok(())
}

fn changes_of(ReadRange { start_key, end_key, after }: &ReadRange, up_to: u64) -> Command {
    Command::Changes(ChangesRequest {
        context: None,
        start_key: start_key.clone(),
        end_key: end_key.clone(),
        after: *after,
        up_to,
        is_validation: true,
        shared_prefix_bytes: Some(shared_prefix_bytes(start_key, end_key)),
    })
}

/// Fails if the page has a change. Returns the rest of the request, if the page has ended early.
fn check_page(
    request: ChangesRequest,
    page: ChangesResponse,
    start_ts: u64,
) -> Result<Option<Command>> {
    if let Some(change) = page.changes.into_iter().next() {
        return Err(Error::Conflict(Box::new(Conflict {
            key: change.key,
            start_ts,
            other_start_ts: change.start_ts,
            other_commit_ts: change.commit_ts,
        })));
    }
    let has_rest = !page.next_key.is_empty();
    if page.resolved != request.up_to || (has_rest && page.next_key <= request.start_key) {
        return Err(Error::Malformed("a page of changes outside of its request".to_owned()));
    }
    Ok(has_rest.then(|| Command::Changes(ChangesRequest { start_key: page.next_key, ..request })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_script::{Script, answered};

    #[test]
    fn overlapping_ranges_are_checked_to_their_ends() {
        let read = |(start, end): (&'static str, &'static str)| ReadRange {
            start_key: start.into(),
            end_key: end.into(),
            after: 5,
        };
        let reads = [("a", "z"), ("b", "k")].map(read);
        let mut script = Script::new(&["g"]);
        let client = script.client.clone();
        let mut checked = Vec::new();
        let validation = validate(&client, &reads, 5, 9, client.deadline());
        let outcome = script.run(validation, |command, _| {
            let Command::Changes(ChangesRequest { start_key, end_key, .. }) = command else {
                panic!("unexpected {command:?}")
            };
            checked.push(format!("{}-{}", start_key.escape_ascii(), end_key.escape_ascii()));
            let next_key = if start_key == "a" { "c" } else { "" }.into();
            answered(Answer::Changes(ChangesResponse {
                resolved: 9,
                next_key,
                ..Default::default()
            }))
        });
        checked.sort();
        assert_eq!(outcome, Ok(()));
        assert_eq!(checked, ["a-g", "b-g", "c-g", "g-k", "g-z"]);
    }
}
