//! The zone check: linearizability of a register with unique writes, in `O(n log n)`.
//!
//! Gibbons & Korach, *Testing Shared Memories* (SIAM J. Computing 26, 1997), §4. Every read
//! identifies the write it read from, so each write forms a *group* with its readers. The *zone* of
//! a group lies between the first response and the last invocation in it. If the first response is
//! the earlier of the two, the zone is *forward*: the register held the value during all of it.
//! Otherwise it is *backward*: the whole group may take effect at one instant in it. The history is
//! linearizable if and only if
//!
//! 1. no read responds before its write is invoked,
//! 2. no two forward zones overlap,
//! 3. no backward zone lies inside a forward zone.
//!
//! The empty initial value counts as a write that responded before every event. Unknown writes that
//! were never read are left out: they can always come last.

use super::history::{Moment, Operation};
use super::{Register, Verdict, Violation};
use std::collections::BTreeMap;

/// A write, or the initial value (`None`), with its readers and its zone. The `_of` fields are the
/// indices of the operations.
struct Group {
    value: Option<u64>,
    first_response: Moment,
    first_response_of: Option<usize>,
    last_invocation: Moment,
    last_invocation_of: Option<usize>,
}

impl Group {
    fn is_forward(&self) -> bool {
        self.first_response < self.last_invocation
    }

    fn low(&self) -> Moment {
        self.first_response.min(self.last_invocation)
    }

    fn high(&self) -> Moment {
        self.first_response.max(self.last_invocation)
    }

    fn operations(&self) -> Vec<usize> {
        self.first_response_of.into_iter().chain(self.last_invocation_of).collect()
    }

    fn describe(&self) -> String {
        match self.value {
            Some(value) => format!("value {value}"),
            None => "the empty initial value".to_owned(),
        }
    }
}

/// Checks a history of puts and gets of a key that was empty at the start.
///
/// # Panics
/// On a delete, because a read that finds nothing does not identify one. Call
/// [`super::register::check`] if there may be deletes.
pub fn check(history: &[Operation<Register>]) -> Verdict {
    match groups(history) {
        Ok(groups) => match find_conflict(&groups) {
            Some(violation) => Verdict::Illegal(violation),
            None => Verdict::Ok,
        },
        Err(violation) => Verdict::Illegal(violation),
    }
}

fn groups(history: &[Operation<Register>]) -> Result<Vec<Group>, Violation> {
    let mut groups = BTreeMap::<Option<u64>, (usize, Group)>::new();
    let initial = Group {
        value: None,
        first_response: Moment::START,
        first_response_of: None,
        last_invocation: Moment::START,
        last_invocation_of: None,
    };
    groups.insert(None, (usize::MAX, initial));
    for (index, op) in history.iter().enumerate() {
        let Register::Put(value) = op.action else { continue };
        let group = Group {
            value: Some(value),
            first_response: op.responded,
            first_response_of: Some(index),
            last_invocation: op.invoked,
            last_invocation_of: Some(index),
        };
        if let Some((other, _)) = groups.insert(Some(value), (index, group)) {
            let what = format!("value {value} was put twice: values must be unique");
            return Err(Violation::new(what, vec![other, index]));
        }
    }
    for (index, op) in history.iter().enumerate() {
        let seen = match op.action {
            Register::Get(seen) => seen,
            Register::Put(_) => continue,
            Register::Delete => panic!("the zone check does not support deletes"),
        };
        let Some((writer, group)) = groups.get_mut(&seen) else {
            let what = format!("a read returned {seen:?}, which was never written");
            return Err(Violation::new(what, vec![index]));
        };
        if let Some(write) = history.get(*writer)
            && op.responded < write.invoked
        {
            let what = format!("{} was read before it was written", group.describe());
            return Err(Violation::new(what, vec![index, *writer]));
        }
        if op.responded < group.first_response {
            group.first_response = op.responded;
            group.first_response_of = Some(index);
        }
        if op.invoked > group.last_invocation {
            group.last_invocation = op.invoked;
            group.last_invocation_of = Some(index);
        }
    }
    let known = |group: &Group| group.first_response != Moment::NEVER;
    Ok(groups.into_values().map(|(_, group)| group).filter(known).collect())
}

/// Finds two zones that contradict each other.
fn find_conflict(groups: &[Group]) -> Option<Violation> {
    let (mut forward, mut backward): (Vec<&Group>, Vec<&Group>) =
        groups.iter().partition(|group| group.is_forward());
    forward.sort_by_key(|group| group.low());
    backward.sort_by_key(|group| group.low());
    for pair in forward.windows(2) {
        let [earlier, later] = pair else { continue };
        if later.low() < earlier.high() {
            let what = format!(
                "{} was there until {} or later, but {} was there from {} or earlier",
                earlier.describe(),
                earlier.high(),
                later.describe(),
                later.low(),
            );
            return Some(Violation::new(what, [earlier.operations(), later.operations()].concat()));
        }
    }
    for inner in backward {
        // Forward zones are disjoint here, so only the last that starts before `inner` can contain
        // it.
        let after = forward.partition_point(|outer| outer.low() <= inner.low());
        let Some(outer) = after.checked_sub(1).and_then(|index| forward.get(index)) else {
            continue;
        };
        if inner.high() <= outer.high() {
            let what = format!(
                "{} was written and overwritten within [{}, {}], but {} was there from {} to {}",
                inner.describe(),
                inner.low(),
                inner.high(),
                outer.describe(),
                outer.low(),
                outer.high(),
            );
            return Some(Violation::new(what, [inner.operations(), outer.operations()].concat()));
        }
    }
    None
}
