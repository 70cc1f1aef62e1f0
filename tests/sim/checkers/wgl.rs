//! The search for a linearization with any sequential model: the algorithm of Wing & Gong with the
//! cache of Lowe.
//!
//! An operation may come next if no other unplaced operation responded before it was invoked. The
//! search is depth-first. It remembers every pair of the set of placed operations and the state
//! reached, so orders with the same result are continued only once. Unknown operations respond at
//! [`Moment::NEVER`]: no operation has to come after them, and they may stay unplaced at the end.
//!
//! The time is exponential in the number of concurrent operations. After a maximum number of steps
//! the verdict is [`Verdict::Unknown`].

use super::history::{Moment, Operation};
use super::{Verdict, Violation};
use std::collections::BTreeSet;

/// A sequential object: the effect of operations that do not overlap.
pub trait Model {
    type State: Clone + Ord;
    /// What was written, or what was read.
    type Action;

    fn initial(&self) -> Self::State;

    /// The state after `action`, or `None` if a read in `state` returns something else.
    fn step(&self, state: &Self::State, action: &Self::Action) -> Option<Self::State>;
}

/// The set of placed operations, as a bit set of their ranks.
#[derive(Clone, Default)]
struct Placed {
    words: Vec<u64>,
}

/// The form of [`Placed`] in the cache: the number of leading full words, and the words after them.
type PlacedKey = (usize, Vec<u64>);

impl Placed {
    fn new(size: usize) -> Placed {
        Placed { words: vec![0; size.div_ceil(64)] }
    }

    fn insert(&mut self, rank: usize) {
        self.words[rank / 64] |= 1 << (rank % 64);
    }

    fn remove(&mut self, rank: usize) {
        self.words[rank / 64] &= !(1 << (rank % 64));
    }

    fn contains(&self, rank: usize) -> bool {
        self.words[rank / 64] & (1 << (rank % 64)) != 0
    }

    /// The set in a short form, without leading full and trailing empty words: early operations are
    /// soon all placed.
    fn key(&self) -> PlacedKey {
        let full = self.words.iter().take_while(|word| **word == u64::MAX).count();
        let used = self.words.iter().rposition(|word| *word != 0).map_or(full, |last| last + 1);
        (full, self.words[full..used.max(full)].to_vec())
    }
}

/// A placed operation and the state before it, to undo the step.
struct Step<S> {
    rank: usize,
    before: S,
}

/// Searches for an order of `history` that `model` accepts, in at most `budget_steps` steps.
pub fn check<M: Model>(model: &M, history: &[Operation<M::Action>], budget_steps: u64) -> Verdict {
    let mut order: Vec<usize> = (0..history.len()).collect();
    order.sort_by_key(|index| history[*index].invoked);
    let mut search = Search {
        model,
        history,
        order,
        placed: Placed::new(history.len()),
        seen: BTreeSet::new(),
        state: model.initial(),
        known_left: history.iter().filter(|op| !op.is_unknown()).count(),
        first_open: 0,
        deepest: (0, 0),
    };
    search.run(budget_steps)
}

struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a [Operation<M::Action>],
    /// Indices in `history`, ordered by invocation. A *rank* is an index in this list.
    order: Vec<usize>,
    placed: Placed,
    seen: BTreeSet<(PlacedKey, M::State)>,
    state: M::State,
    /// Number of unplaced operations whose outcome is known.
    known_left: usize,
    /// The lowest unplaced rank.
    first_open: usize,
    /// The highest number of operations placed so far, and the rank that could not follow.
    deepest: (usize, usize),
}

impl<M: Model> Search<'_, M> {
    fn run(&mut self, budget_steps: u64) -> Verdict {
        let mut stack: Vec<Step<M::State>> = Vec::new();
        let mut next_rank = 0;
        let mut steps = 0;
        while self.known_left > 0 {
            steps += 1;
            if steps > budget_steps {
                return Verdict::Unknown;
            }
            match self.advance(next_rank) {
                Some(step) => {
                    stack.push(step);
                    next_rank = self.first_open;
                }
                None => {
                    if stack.len() >= self.deepest.0 {
                        self.deepest = (stack.len(), self.first_open);
                    }
                    let Some(step) = stack.pop() else { return self.verdict_illegal() };
                    next_rank = step.rank + 1;
                    self.undo(step);
                }
            }
        }
        Verdict::Ok
    }

    /// Places the first operation from `rank` on that may come next and leads to a new state.
    fn advance(&mut self, rank: usize) -> Option<Step<M::State>> {
        let earliest_response = self.earliest_response();
        for rank in rank..self.order.len() {
            let op = &self.history[self.order[rank]];
            if op.invoked > earliest_response {
                return None;
            }
            if self.placed.contains(rank) {
                continue;
            }
            let Some(after) = self.model.step(&self.state, &op.action) else { continue };
            self.placed.insert(rank);
            if !self.seen.insert((self.placed.key(), after.clone())) {
                self.placed.remove(rank);
                continue;
            }
            let before = std::mem::replace(&mut self.state, after);
            self.known_left -= usize::from(!op.is_unknown());
            while self.first_open < self.order.len() && self.placed.contains(self.first_open) {
                self.first_open += 1;
            }
            return Some(Step { rank, before });
        }
        None
    }

    fn undo(&mut self, step: Step<M::State>) {
        self.placed.remove(step.rank);
        self.state = step.before;
        self.known_left += usize::from(!self.history[self.order[step.rank]].is_unknown());
        self.first_open = self.first_open.min(step.rank);
    }

    /// The earliest response of an unplaced operation. What was invoked later cannot come next.
    fn earliest_response(&self) -> Moment {
        let mut earliest_response = Moment::NEVER;
        for rank in self.first_open..self.order.len() {
            let op = &self.history[self.order[rank]];
            if op.invoked > earliest_response {
                break;
            }
            if !self.placed.contains(rank) {
                earliest_response = earliest_response.min(op.responded);
            }
        }
        earliest_response
    }

    fn verdict_illegal(&self) -> Verdict {
        let (placed, rank) = self.deepest;
        let stuck = self.order.get(rank).copied().unwrap_or_default();
        let what = format!(
            "the history is not linearizable: after at most {placed} of {} operations, the one \
             invoked at {} cannot be placed",
            self.history.len(),
            self.history.get(stuck).map_or(Moment::START, |op| op.invoked),
        );
        Verdict::Illegal(Violation::new(what, vec![stuck]))
    }
}
