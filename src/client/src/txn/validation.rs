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

use std::cell::LazyCell;
use std::collections::BTreeSet;

use proto::flotillapb::{ChangesRequest, ChangesResponse, KeyChange};
use proto::gateway_rows::shared_prefix_bytes;
use proto::kvrpcpb::{Mutation, Op, ReadRange};

use super::execution::{Execution, Role};
use crate::client::Client;
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Conflict, Error, Result};

/// What a transaction must find unchanged.
pub(super) struct Validation<'a> {
    pub(super) reads: &'a [ReadRange],
    /// The keys that these change under a guard are left out. The guard says what they require.
    pub(super) changes: &'a [Mutation],
    pub(super) start_ts: u64,
}

impl Validation<'_> {
    /// Fails with a conflict if a key has changed since it was read, up to the timestamp `at`.
    pub(super) async fn run(&self, client: &Client, at: u64, deadline: Instant) -> Result<()> {
        let mut unchecked = Vec::from_iter(self.reads.iter().map(|read| changes_of(read, at)));
        while !unchecked.is_empty() {
            let role = Role::Validator { start_ts: self.start_ts, at };
            let mut execution = Execution::new(client, role, deadline);
            for page in execution.run(std::mem::take(&mut unchecked)).await? {
                let (Command::Changes(request), Answer::Changes(page)) = page else {
                    return Err(page.1.unexpected());
                };
                self.check_changes(&page.changes)?;
                unchecked.extend(rest_after(request, page)?);
            }
        }
        Ok(())
    }

    fn check_changes(&self, found: &[KeyChange]) -> Result<()> {
        let is_guarded = |it: &&Mutation| it.guard.is_some() && it.op() != Op::Lock;
        let guarded = self.changes.iter().filter(is_guarded).map(|mutation| &mutation.key);
        let guarded = LazyCell::new(|| BTreeSet::from_iter(guarded));
        let Some(change) = found.iter().find(|change| !guarded.contains(&change.key)) else {
            return Ok(());
        };
        Err(Error::Conflict(Box::new(Conflict {
            key: change.key.clone(),
            start_ts: self.start_ts,
            other_start_ts: change.start_ts,
            other_commit_ts: change.commit_ts,
        })))
    }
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

/// What is left of a request after a page, which may have ended early at a time and at a key.
fn rest_after(request: ChangesRequest, page: ChangesResponse) -> Result<Vec<Command>> {
    let has_more_keys = !page.next_key.is_empty();
    let has_more_time = page.resolved != request.up_to;
    let has_moved = (request.after + 1..request.up_to).contains(&page.resolved);
    if (has_more_time && !has_moved) || (has_more_keys && page.next_key <= request.start_key) {
        return Err(Error::Malformed("a page of changes outside of its request".to_owned()));
    }
    let mut rest = Vec::new();
    if has_more_time {
        let end_key = if has_more_keys { &page.next_key } else { &request.end_key }.clone();
        let later = ChangesRequest { after: page.resolved, end_key, ..request.clone() };
        rest.push(Command::Changes(later));
    }
    if has_more_keys {
        rest.push(Command::Changes(ChangesRequest { start_key: page.next_key, ..request }));
    }
    Ok(rest)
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
        let validation = Validation { reads: &reads, changes: &[], start_ts: 5 };
        let validation = validation.run(&client, 9, client.deadline());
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

    #[test]
    fn a_key_that_the_commit_deletes_may_change_and_hides_no_other_change() {
        let guard = Some(Default::default());
        let deletion =
            Mutation { op: Op::Del as i32, key: "a".into(), guard, ..Default::default() };
        let reads = [ReadRange { start_key: "a".into(), end_key: "z".into(), after: 5 }];
        let validation = Validation { reads: &reads, changes: &[deletion], start_ts: 5 };
        for (later_key, is_valid) in [("a", true), ("b", false)] {
            let mut script = Script::new(&[]);
            let client = script.client.clone();
            let outcome =
                script.run(validation.run(&client, 9, client.deadline()), |command, _| {
                    let Command::Changes(request) = command else {
                        panic!("unexpected {command:?}")
                    };
                    let (key, resolved) =
                        if request.after == 5 { ("a", 7) } else { (later_key, 9) };
                    let change =
                        KeyChange { key: key.into(), commit_ts: resolved, ..Default::default() };
                    let changes = vec![change];
                    answered(Answer::Changes(ChangesResponse {
                        changes,
                        resolved,
                        ..Default::default()
                    }))
                });
            assert_eq!(outcome.is_ok(), is_valid, "{outcome:?}");
        }
    }
}
