//! Checks a key whose value only grows: appends of unique tokens, and reads of the whole value.
//!
//! The final value shows the order of all appends, and every read the order so far. So each
//! guarantee of exactly-once writes (Raft thesis §6.3) can be checked on its own:
//!
//! 1. Every token in the final value was sent, and is there once (no retry was applied twice).
//! 2. Every acknowledged token is there.
//! 3. The tokens of one client are in the order in which it sent them.
//! 4. Every read is a prefix of the final value.
//! 5. The history is linearizable. As the order is known, the state of the search is one counter.

use super::history::{ClientId, Operation};
use super::{Verdict, Violation, wgl};
use std::collections::BTreeMap;

/// An operation on the key. Tokens are unique in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Append {
    /// The client appended this token.
    Add(u64),
    /// The client read these tokens.
    Get(Vec<u64>),
}

/// The state is the number of tokens that the key holds, which are the first ones of `last`.
struct PrefixModel<'a> {
    last: &'a [u64],
}

impl wgl::Model for PrefixModel<'_> {
    type State = usize;
    type Action = Append;

    fn initial(&self) -> usize {
        0
    }

    fn step(&self, count: &usize, action: &Append) -> Option<usize> {
        match action {
            Append::Add(token) => (self.last.get(*count) == Some(token)).then_some(count + 1),
            Append::Get(seen) => (seen.len() == *count).then_some(*count),
        }
    }
}

/// Checks the history of a key that was empty at the start and holds `last` at the end.
pub fn check(history: &[Operation<Append>], last: &[u64], budget_steps: u64) -> Verdict {
    match check_sets(history, last).and_then(|()| check_reads(history, last)) {
        Err(violation) => Verdict::Illegal(violation),
        Ok(()) => {
            // An unknown append that is not in the final value never took effect.
            let effective: Vec<_> = history
                .iter()
                .filter(|op| match &op.action {
                    Append::Add(token) => last.contains(token),
                    Append::Get(_) => true,
                })
                .cloned()
                .collect();
            wgl::check(&PrefixModel { last }, &effective, budget_steps)
        }
    }
}

fn check_sets(history: &[Operation<Append>], last: &[u64]) -> Result<(), Violation> {
    let mut senders = BTreeMap::<u64, (usize, ClientId)>::new();
    for (index, op) in history.iter().enumerate() {
        if let Append::Add(token) = op.action
            && let Some((other, _)) = senders.insert(token, (index, op.client))
        {
            let what = format!("token {token} was sent twice: tokens must be unique");
            return Err(Violation::new(what, vec![other, index]));
        }
    }
    let mut found = BTreeMap::<u64, usize>::new();
    let mut last_of_client = BTreeMap::<ClientId, usize>::new();
    for (position, token) in last.iter().enumerate() {
        let Some((index, client)) = senders.get(token).copied() else {
            return Err(Violation::new(format!("token {token} was never sent"), vec![]));
        };
        if found.insert(*token, position).is_some() {
            return Err(Violation::new(format!("append {token} was applied twice"), vec![index]));
        }
        if let Some(previous) = last_of_client.insert(client, index)
            && history[previous].invoked > history[index].invoked
        {
            let what = format!("append {token} of client {} was applied out of order", client.0);
            return Err(Violation::new(what, vec![index, previous]));
        }
    }
    let lost = history.iter().enumerate().find_map(|(index, op)| match op.action {
        Append::Add(token) if !op.is_unknown() && !found.contains_key(&token) => {
            Some((index, token))
        }
        _ => None,
    });
    match lost {
        Some((index, token)) => {
            Err(Violation::new(format!("acknowledged append {token} is lost"), vec![index]))
        }
        None => Ok(()),
    }
}

fn check_reads(history: &[Operation<Append>], last: &[u64]) -> Result<(), Violation> {
    for (index, op) in history.iter().enumerate() {
        if let Append::Get(seen) = &op.action
            && !last.starts_with(seen)
        {
            let what =
                format!("a read returned {seen:?}, which is no prefix of the final value {last:?}");
            return Err(Violation::new(what, vec![index]));
        }
    }
    Ok(())
}
