//! Finds neighbouring entries of a column family by the steps of one iterator.
//!
//! A step is cheap, whereas a look-up searches every memtable and level. But only the steps show
//! how far apart the entries lie. So a walk that misses its target leaves it to the caller's own
//! look-up. It goes on with the next target if its earlier steps have saved more than the miss has
//! cost, and otherwise pauses. One key with many versions thus does not end a walk, and scattered
//! keys lose little by it.

use engine::{Cf, Iter};

use crate::region_snapshot::RegionSnapshot;

/// Tombstones that one movement of a shared iterator may pass. That costs about as much as creating
/// an iterator.
pub const TOMBSTONES_MAX: u64 = 16;

/// This many steps cost about as much as a seek.
pub(super) const STEPS_MAX: usize = 8;

/// A walk does not pass a larger value. Such values share a block with few others, so each step
/// might read a block that nobody needs.
pub(super) const PASSED_VALUE_BYTES_MAX: usize = 4 << 10;

/// A miss costs about as much as this many targets save that are reached by steps.
const MISS_COST: u32 = 4;

/// The savings count up to this, so that a walk soon pauses if its targets no longer lie close.
const SAVINGS_MAX: u32 = 4 * MISS_COST;

/// The targets that a walk leaves to the caller after a miss that it could not afford.
const PAUSE_TARGETS: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Forward,
    Backward,
}

impl Direction {
    fn precedes(self, one: &[u8], other: &[u8]) -> bool {
        match self {
            Direction::Forward => one < other,
            Direction::Backward => one > other,
        }
    }
}

pub(super) struct Walk<'a> {
    snapshot: &'a RegionSnapshot,
    cf: Cf,
    direction: Direction,
    iter: Option<Box<dyn Iter + 'a>>,
    /// The last target if `iter` has reached it, else empty.
    position: Vec<u8>,
    /// The targets that were reached by steps, less the cost of the misses.
    savings: u32,
    paused_targets: usize,
}

impl<'a> Walk<'a> {
    pub(super) fn new(snapshot: &'a RegionSnapshot, cf: Cf, direction: Direction) -> Self {
        let position = Vec::new();
        Self { snapshot, cf, direction, iter: None, position, savings: 0, paused_targets: 0 }
    }

    /// Leaves at least the next `targets` to the caller.
    pub(super) fn pause(&mut self, targets: usize) {
        self.position.clear();
        self.paused_targets = self.paused_targets.max(targets);
    }

    /// Moves to the first entry that does not precede `target` in the direction of the walk.
    /// Returns `None` if the caller must look the target up by itself.
    pub(super) fn reach(&mut self, target: &[u8]) -> engine::Result<Option<&dyn Iter>> {
        if self.paused_targets > 0 {
            self.paused_targets -= 1;
            self.position.clear();
            return Ok(None);
        }
        let has_arrived = match self.position.is_empty() {
            true => self.move_to(target, Self::seek_to)?,
            false => self.move_to(target, Self::step_to)?,
        };
        if !has_arrived {
            match self.savings.checked_sub(MISS_COST) {
                Some(savings) => self.savings = savings,
                None => self.pause(PAUSE_TARGETS),
            }
        }
        Ok(self.current())
    }

    /// Like [`Walk::reach`], by a seek whatever the distance.
    pub(super) fn seek(&mut self, target: &[u8]) -> engine::Result<Option<&dyn Iter>> {
        self.move_to(target, Self::seek_to)?;
        Ok(self.current())
    }

    /// The iterator, if it has reached the last target.
    pub(super) fn current(&self) -> Option<&dyn Iter> {
        self.iter.as_deref().filter(|_| !self.position.is_empty())
    }

    /// Returns whether `movement` has arrived. If the engine interrupts it for another reason than
    /// tombstones, it will interrupt the caller's look-up too.
    fn move_to(
        &mut self,
        target: &[u8],
        movement: fn(&mut Self, &[u8]) -> engine::Result<bool>,
    ) -> engine::Result<bool> {
        let outcome = movement(self, target);
        self.position.clear();
        match outcome {
            Ok(true) => self.position.extend_from_slice(target),
            Ok(false) | Err(engine::Error::Interrupted) => {}
            Err(error) => return Err(error),
        }
        Ok(!self.position.is_empty())
    }

    fn seek_to(&mut self, target: &[u8]) -> engine::Result<bool> {
        let open = || self.snapshot.iter_interruptible(self.cf, TOMBSTONES_MAX);
        let iter = self.iter.get_or_insert_with(open);
        match self.direction {
            Direction::Forward => iter.seek(target)?,
            Direction::Backward => iter.seek_for_prev(target)?,
        };
        Ok(true)
    }

    fn step_to(&mut self, target: &[u8]) -> engine::Result<bool> {
        let direction = self.direction;
        let is_behind = direction.precedes(target, &self.position);
        let Some(iter) = self.iter.as_deref_mut().filter(|_| !is_behind) else { return Ok(false) };
        let mut steps = 0;
        let mut is_valid = iter.valid();
        while is_valid && direction.precedes(iter.key(), target) {
            let is_large = steps > 0 && iter.value().len() > PASSED_VALUE_BYTES_MAX;
            if steps == STEPS_MAX || is_large {
                return Ok(false);
            }
            is_valid = match direction {
                Direction::Forward => iter.next()?,
                Direction::Backward => iter.prev()?,
            };
            steps += 1;
        }
        self.savings = (self.savings + 1).min(SAVINGS_MAX);
        Ok(true)
    }
}
