//! Checks a key that holds one value or none: puts of unique values, deletes and gets.
//!
//! [`check`] chooses the checker. A get that returns a value identifies the put it read from, which
//! [`zone`] relies on. A get that returns nothing does not identify a delete, so histories with
//! deletes need the search of [`wgl`].

use super::history::{Moment, Operation, Register};
use super::{Verdict, Violation, wgl, zone};
use std::collections::BTreeMap;

/// The register as a sequential object, for the search. The state is its value.
#[derive(Clone, Copy, Debug, Default)]
pub struct RegisterModel;

impl wgl::Model for RegisterModel {
    type State = Option<u64>;
    type Action = Register;

    fn initial(&self) -> Option<u64> {
        None
    }

    fn step(&self, state: &Option<u64>, action: &Register) -> Option<Option<u64>> {
        match *action {
            Register::Put(value) => Some(Some(value)),
            Register::Delete => Some(None),
            Register::Get(seen) => (seen == *state).then_some(*state),
        }
    }
}

/// Checks the history of a key that was empty at the start.
pub fn check(history: &[Operation<Register>], budget_steps: u64) -> Verdict {
    if history.iter().any(|op| op.action == Register::Delete) {
        match bound_unknown_puts(history) {
            Ok((bounded, indices)) => {
                restore_indices(wgl::check(&RegisterModel, &bounded, budget_steps), &indices)
            }
            Err(violation) => Verdict::Illegal(violation),
        }
    } else {
        zone::check(history)
    }
}

/// Removes unknown puts whose value was never read, and lets the others end at the response of the
/// first read that returned their value. This makes the search much shorter and does not change its
/// result: a value that was never read may be written last, and a put precedes the reads of its
/// value. Also returns the index in `history` of each remaining operation.
fn bound_unknown_puts(
    history: &[Operation<Register>],
) -> Result<(Vec<Operation<Register>>, Vec<usize>), Violation> {
    let mut first_read = BTreeMap::<u64, Moment>::new();
    for op in history {
        if let Register::Get(Some(value)) = op.action {
            let seen = first_read.entry(value).or_insert(Moment::NEVER);
            *seen = op.responded.min(*seen);
        }
    }
    let mut writers = BTreeMap::<u64, usize>::new();
    let mut bounded = Vec::with_capacity(history.len());
    let mut indices = Vec::new();
    for (index, op) in history.iter().enumerate() {
        let mut op = op.clone();
        if let Register::Put(value) = op.action {
            if let Some(other) = writers.insert(value, index) {
                let what = format!("value {value} was put twice: values must be unique");
                return Err(Violation::new(what, vec![other, index]));
            }
            if op.is_unknown() {
                match first_read.get(&value) {
                    Some(seen) if *seen > op.invoked => op.responded = *seen,
                    Some(_) => {} // read before it was written: the search will reject it
                    None => continue,
                }
            }
        }
        bounded.push(op);
        indices.push(index);
    }
    Ok((bounded, indices))
}

fn restore_indices(verdict: Verdict, indices: &[usize]) -> Verdict {
    match verdict {
        Verdict::Illegal(mut violation) => {
            for index in &mut violation.operations {
                *index = indices[*index];
            }
            Verdict::Illegal(violation)
        }
        Verdict::Ok | Verdict::Unknown => verdict,
    }
}
