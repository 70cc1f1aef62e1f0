//! Latches: commands that share a key are processed one after the other.
//!
//! A command decides on what it has read, so its keys must not change between its snapshot and its
//! write. Latches are held from before the snapshot until the write is applied or has failed.
//!
//! # Design
//! Every key has a queue. A command enters the queues of *all* its keys in one step, and runs when
//! it is first in each of them. Because this is one step, two commands have the same order in all
//! queues, so there is no deadlock and no overtaking. Unlike TiKV's hash slots, queues are per key:
//! two commands conflict only if they share a key. The number of queues is bounded by the pending
//! commands.
//!
//! A command may latch a range instead of keys. It enters the queues of all keys in the range that
//! have one, and is the first in those that are created while it is pending. Ranges are latched one
//! after the other.
//!
//! A command that has waited for a lock may go ahead of all blocked commands. That too is one step,
//! so the queues still agree on the order.
//!
//! # Invariants
//! 1. A command runs if and only if no command before it shares a key with it.
//! 2. Empty queues are removed, so nothing leaks.
//!
//! There are no shared latches: commands that only read their keys are short.

use std::collections::{BTreeMap, VecDeque};

use engine::KeyRange;

use crate::key::Key;

/// Identifies a pending command of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u64);

#[derive(Debug, Default)]
pub struct Latches {
    queues: BTreeMap<Key, VecDeque<CommandId>>,
    /// For each blocked command, the number of queues in which it is not first.
    blocked: BTreeMap<CommandId, usize>,
    /// The command that has entered the queues of a range.
    range: Option<(CommandId, KeyRange)>,
    /// The commands that wait to latch a range, in their order.
    later_ranges: VecDeque<(CommandId, KeyRange)>,
}

impl Latches {
    /// Enters the queues of `keys`, which must be distinct. Returns whether the command can run
    /// now.
    pub fn acquire(&mut self, id: CommandId, keys: &[Key]) -> bool {
        assert!(!self.blocked.contains_key(&id), "{id:?} waits for its latches already");
        let mut behind = 0;
        for key in keys {
            let queue = self.queues.entry(key.clone()).or_default();
            assert!(!queue.contains(&id), "{id:?} has the latch of {key:?} already");
            if queue.is_empty()
                && let Some((holder, range)) = &self.range
                && range.contains(key.encoded())
            {
                queue.push_back(*holder);
            }
            behind += usize::from(!queue.is_empty());
            queue.push_back(id);
        }
        self.block(id, behind)
    }

    /// Like [`Latches::acquire`], but only commands that are running come before this one.
    pub fn acquire_ahead(&mut self, id: CommandId, keys: &[Key]) -> bool {
        if self.range.is_some() {
            return self.acquire(id, keys);
        }
        let mut behind = 0;
        for key in keys {
            let queue = self.queues.entry(key.clone()).or_default();
            match queue.front().map(|first| self.blocked.get_mut(first)) {
                Some(None) => {
                    queue.insert(1, id);
                    behind += 1;
                }
                Some(Some(queues_of_first)) => {
                    *queues_of_first += 1;
                    queue.push_front(id);
                }
                None => queue.push_back(id),
            }
        }
        self.block(id, behind)
    }

    /// Latches every key in a range of encoded keys. Returns whether the command can run now.
    pub fn acquire_range(&mut self, id: CommandId, range: KeyRange) -> bool {
        if self.range.is_some() {
            self.later_ranges.push_back((id, range));
            return false;
        }
        let mut behind = 0;
        for (key, queue) in &mut self.queues {
            if range.contains(key.encoded()) {
                behind += 1;
                queue.push_back(id);
            }
        }
        self.range = Some((id, range));
        self.block(id, behind)
    }

    /// Returns whether the command can run, with `behind` queues in which it is not first.
    fn block(&mut self, id: CommandId, behind: usize) -> bool {
        if behind > 0 {
            self.blocked.insert(id, behind);
        }
        behind == 0
    }

    /// Leaves the queues of `keys`, which must be those of [`Latches::acquire`], or the latched
    /// range. Returns the commands that can run now, in key order.
    pub fn release(&mut self, id: CommandId, keys: &[Key]) -> Vec<CommandId> {
        let Some((_, range)) = self.range.take_if(|(holder, _)| *holder == id) else {
            return self.leave_all(id, keys);
        };
        let within = self.queues.keys().filter(|key| range.contains(key.encoded()));
        let keys: Vec<Key> = within.cloned().collect();
        let mut free = self.leave_all(id, &keys);
        if let Some((next, range)) = self.later_ranges.pop_front()
            && self.acquire_range(next, range)
        {
            free.push(next);
        }
        free
    }

    fn leave_all(&mut self, id: CommandId, keys: &[Key]) -> Vec<CommandId> {
        self.blocked.remove(&id);
        let mut free = Vec::new();
        for key in keys {
            let Some(next) = self.leave(id, key) else { continue };
            let Some(behind) = self.blocked.get_mut(&next) else {
                unreachable!("{next:?} was not first and not blocked");
            };
            *behind -= 1;
            if *behind == 0 {
                self.blocked.remove(&next);
                free.push(next);
            }
        }
        free
    }

    /// Whether another command is before `id` in the queue of `key`.
    pub fn is_behind(&self, id: CommandId, key: &Key) -> bool {
        self.queues.get(key).is_some_and(|queue| queue.front() != Some(&id))
    }

    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.blocked.is_empty() && self.range.is_none()
    }

    /// Removes `id` from one queue. Returns the new first command, if that has changed.
    fn leave(&mut self, id: CommandId, key: &Key) -> Option<CommandId> {
        let Some(queue) = self.queues.get_mut(key) else {
            unreachable!("{id:?} never asked for the latch of {key:?}");
        };
        let position = queue.iter().position(|&other| other == id);
        assert!(position.is_some(), "{id:?} never asked for the latch of {key:?}");
        let was_first = position == Some(0);
        queue.retain(|&other| other != id);
        if queue.is_empty() {
            self.queues.remove(key);
            return None;
        }
        if was_first { queue.front().copied() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn keys(names: &str) -> Vec<Key> {
        let names: BTreeSet<char> = names.chars().collect();
        names.into_iter().map(|name| Key::from_user(name.to_string().as_bytes())).collect()
    }

    fn id(number: u64) -> CommandId {
        CommandId(number)
    }

    #[test]
    fn commands_that_share_no_key_run_together() {
        let mut latches = Latches::default();
        assert!(latches.acquire(id(1), &keys("ab")));
        assert!(latches.acquire(id(2), &keys("c")));
        assert!(!latches.acquire(id(3), &keys("bc")));
        assert_eq!(latches.release(id(1), &keys("ab")), vec![]);
        assert_eq!(latches.release(id(2), &keys("c")), vec![id(3)]);
        assert_eq!(latches.release(id(3), &keys("bc")), vec![]);
        assert!(latches.is_empty());
    }

    #[test]
    fn a_command_that_goes_ahead_waits_only_for_running_ones() {
        let mut latches = Latches::default();
        assert!(latches.acquire(id(2), &keys("a")));
        assert!(!latches.acquire(id(3), &keys("ab")));
        assert!(!latches.acquire_ahead(id(1), &keys("abc")));
        assert_eq!(latches.release(id(2), &keys("a")), vec![id(1)]);
        assert_eq!(latches.release(id(1), &keys("abc")), vec![id(3)]);
        assert_eq!(latches.release(id(3), &keys("ab")), vec![]);
        assert!(latches.is_empty());
    }

    #[test]
    fn nobody_is_overtaken() {
        let mut latches = Latches::default();
        assert!(latches.acquire(id(1), &keys("a")));
        assert!(!latches.acquire(id(2), &keys("ab")));
        assert!(
            !latches.acquire(id(3), &keys("b")),
            "the second command wants it, too, and was earlier"
        );
        assert_eq!(latches.release(id(1), &keys("a")), vec![id(2)]);
        assert_eq!(latches.release(id(2), &keys("ab")), vec![id(3)]);
    }

    #[test]
    fn a_released_waiter_does_not_block_the_next() {
        let mut latches = Latches::default();
        assert!(latches.acquire(id(1), &keys("a")));
        assert!(!latches.acquire(id(2), &keys("ab")));
        assert!(!latches.acquire(id(3), &keys("b")));
        assert_eq!(latches.release(id(2), &keys("ab")), vec![id(3)]);
        assert_eq!(latches.release(id(1), &keys("a")), vec![]);
        assert_eq!(latches.release(id(3), &keys("b")), vec![]);
        assert!(latches.is_empty());
    }

    fn range(from: &str, to: &str) -> KeyRange {
        let bound = |name: &str| Key::from_user(name.as_bytes()).encoded().clone();
        KeyRange { lower: bound(from), upper: Some(bound(to)) }
    }

    #[test]
    fn a_range_excludes_its_keys_and_no_others() {
        let mut latches = Latches::default();
        assert!(latches.acquire(id(1), &keys("bx")));
        assert!(
            !latches.acquire_range(id(2), range("a", "d")),
            "the first command has a key in it"
        );
        assert!(!latches.acquire(id(3), &keys("c")), "no key of the range was in use");
        assert!(latches.acquire(id(4), &keys("dy")));
        assert!(!latches.acquire_range(id(5), range("x", "z")), "one range at a time");
        assert_eq!(latches.release(id(1), &keys("bx")), vec![id(2)]);
        assert!(!latches.acquire(id(6), &keys("bx")));
        assert_eq!(latches.release(id(2), &[]), vec![id(6), id(3)]);
        assert_eq!(latches.release(id(4), &keys("dy")), vec![]);
        assert_eq!(latches.release(id(6), &keys("bx")), vec![id(5)]);
        assert_eq!(latches.release(id(5), &[]), vec![]);
        assert_eq!(latches.release(id(3), &keys("c")), vec![]);
        assert!(latches.is_empty());
    }

    /// Commands in order of arrival; one runs if none before it shares a key.
    #[derive(Default)]
    struct Model(Vec<(CommandId, Vec<Key>)>);

    impl Model {
        fn running(&self) -> BTreeSet<CommandId> {
            let free = |&at: &usize| {
                let (_, keys) = &self.0[at];
                !self.0[..at]
                    .iter()
                    .any(|(_, earlier)| earlier.iter().any(|key| keys.contains(key)))
            };
            (0..self.0.len()).filter(free).map(|at| self.0[at].0).collect()
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Acquire(String),
        /// The command at this position (modulo their number) ends.
        Release(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof!["[a-f]{1,4}".prop_map(Step::Acquire), any::<usize>().prop_map(Step::Release),]
    }

    proptest! {
        #[test]
        fn latches_agree_with_the_model(steps in prop::collection::vec(step(), 1..80)) {
            let mut latches = Latches::default();
            let mut model = Model::default();
            let mut running = BTreeSet::new();
            for (number, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Acquire(names) => {
                        let id = id(number as u64);
                        let keys = keys(&names);
                        if latches.acquire(id, &keys) {
                            running.insert(id);
                        }
                        model.0.push((id, keys));
                    }
                    Step::Release(_) if model.0.is_empty() => {}
                    Step::Release(position) => {
                        let (id, keys) = model.0.remove(position % model.0.len());
                        running.remove(&id);
                        for free in latches.release(id, &keys) {
                            prop_assert!(running.insert(free), "{free:?} was told twice");
                        }
                    }
                }
                prop_assert_eq!(&running, &model.running());
            }
            while !model.0.is_empty() {
                let (id, keys) = model.0.remove(0);
                latches.release(id, &keys);
            }
            prop_assert!(latches.is_empty());
        }
    }
}
