//! Executes the requests that have taken effect on a map, one at a time in the order of their
//! commit timestamps, with code of its own.
//!
//! At its turn, the conditions of a request must hold, and its reads must be unchanged since its
//! snapshot. The stores must have exactly the versions that its mutations then produce. So commits
//! are atomic and serializable, adds sum up, and a deleted range keeps no key.
//!
//! Commits at one timestamp write different keys, but one may change what another has read. The
//! reader then comes first. If they read each other's keys, no order explains them.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::txn::request::{Request, Write};

use crate::checkers::replay::{Change, Versions};
use crate::failure::Failure;

const SERIAL: &str = "guarded commits are serializable";
/// The result of an add to a text. No store has it, but a later mutation may replace it.
const NO_SUM: &str = "(no sum)";

/// A request, and the timestamps of its attempt that has taken effect.
#[derive(Debug)]
pub(super) struct Applied<'a> {
    pub(super) request: &'a Request,
    pub(super) start_ts: u64,
    pub(super) commit_ts: u64,
}

/// Values by key; `None` is a deletion.
type Values = BTreeMap<Bytes, Option<Bytes>>;

/// The newest version of each key that was ever written: its commit timestamp and its value.
type State = BTreeMap<Bytes, (u64, Option<Bytes>)>;

pub(super) fn check(mut applied: Vec<Applied<'_>>, versions: &Versions) -> Result<(), Failure> {
    applied.sort_by_key(|one| one.commit_ts);
    let mut state = State::new();
    for same_time in applied.chunk_by(|one, other| one.commit_ts == other.commit_ts) {
        let mut left = Vec::from_iter(same_time.iter().map(|one| (one, one.stored(versions))));
        while !left.is_empty() {
            let may_be_next = |(one, stored): &(&Applied<'_>, Values)| {
                let mut others = left.iter().filter(|(other, _)| other.start_ts != one.start_ts);
                others.all(|(other, _)| !stored.keys().any(|key| other.relies_on(key)))
            };
            let Some(next) = left.iter().position(may_be_next) else {
                return Err(Failure::new(SERIAL, format!("no order explains {left:?}")));
            };
            let (one, stored) = left.remove(next);
            let checked = one.check(&state, &stored);
            checked.map_err(|what| Failure::new(SERIAL, format!("{what}, in {one:?}")))?;
            state.extend(stored.into_iter().map(|(key, value)| (key, (one.commit_ts, value))));
        }
    }
    Ok(())
}

impl Applied<'_> {
    /// The versions that the stores have of this commit.
    fn stored(&self, versions: &Versions) -> Values {
        let mut stored = Values::new();
        for (key, history) in versions {
            let own = history.get(&self.commit_ts).filter(|one| one.start_ts == self.start_ts);
            match own.map(|version| &version.change) {
                Some(Change::Put(value)) => _ = stored.insert(key.clone(), Some(value.clone())),
                Some(Change::Delete) => _ = stored.insert(key.clone(), None),
                Some(Change::Lock) | None => {}
            }
        }
        stored
    }

    fn has_read(&self, key: &Bytes) -> bool {
        self.request.reads.iter().any(|range| range.contains(key))
    }

    /// Whether the request has read the key, or listed it for the deletion of a range.
    fn relies_on(&self, key: &Bytes) -> bool {
        let lists = |write: &Write| matches!(write, Write::DeleteRange(all) if all.contains(key));
        self.has_read(key) || self.request.writes.iter().any(lists)
    }

    fn check(&self, state: &State, stored: &Values) -> Result<(), String> {
        for (key, (version, _)) in state {
            if self.has_read(key) && Some(*version) > self.request.at {
                return Err(format!("{key:?} was read, and has changed at {version}"));
            }
        }
        for (key, wanted) in &self.request.conditions {
            let present = state.get(key).filter(|(_, value)| value.is_some());
            let version = present.map_or(0, |(version, _)| *version);
            if version != *wanted {
                return Err(format!("{key:?} has the version {version}"));
            }
        }
        let mut expected = self.execute(state);
        // The deletion of an absent key may or may not leave a version.
        let matters = |key: &Bytes, value: &mut Option<Bytes>| {
            value.is_some() || state.get(key).is_some_and(|(_, before)| before.is_some())
        };
        let mut stored = stored.clone();
        stored.retain(matters);
        expected.retain(matters);
        match stored == expected {
            true => Ok(()),
            false => Err(format!("the stores have {stored:?} instead of {expected:?}")),
        }
    }

    /// The values that the mutations leave.
    fn execute(&self, state: &State) -> Values {
        let mut written = Values::new();
        for write in &self.request.writes {
            match write {
                Write::Put(key, value) => _ = written.insert(key.clone(), Some(value.clone())),
                Write::Delete(key) => _ = written.insert(key.clone(), None),
                Write::DeleteRange(range) => {
                    let keys = state.keys().chain(written.keys()).filter(|key| range.contains(key));
                    written.extend(Vec::from_iter(keys.map(|key| (key.clone(), None))));
                }
                Write::Add(key, amount) => {
                    let before = written.get(key).or(state.get(key).map(|(_, value)| value));
                    let text = before.and_then(Option::as_deref).unwrap_or(b"0");
                    let number = String::from_utf8_lossy(text).parse::<i64>();
                    let sum = number.map_or(NO_SUM.into(), |number| (number + amount).to_string());
                    written.insert(key.clone(), Some(sum.into()));
                }
            }
        }
        written
    }
}
