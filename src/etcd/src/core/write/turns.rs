//! Shares the log fairly among gateways. No invariant depends on this.
//!
//! Gateways race for each record. One that is far from the cluster, or has long requests, would
//! always lose against a busy one. So after some losses it asks for a *turn*. While any gateway
//! waits for one, all others ask too, and the oldest request goes first. A turn ends with a record
//! of its gateway, or lapses after the time that it has asked for.
//!
//! Requests are written to several keys, the *slots*, because a race for one key would be as
//! unfair. The head has a bit for each slot. A request waits while its own bit differs from that.

use std::time::Duration;

use prost::Message;

pub(crate) const SLOTS: usize = 8;
/// A gateway asks for a turn when it has lost this often in a row, or once with a long attempt.
const LOSSES_MAX: u32 = 2;
const LONG_ATTEMPT: Duration = Duration::from_millis(50);
/// A turn lasts for this time and for three attempts like the last one.
const TIME_MIN: Duration = Duration::from_millis(50);
const TIME_MAX: Duration = Duration::from_secs(10);

/// The value of a slot.
#[derive(Clone, Copy, Message)]
pub(crate) struct Turn {
    /// The timestamp of the request.
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(uint64, tag = 2)]
    writer: u64,
    #[prost(uint64, tag = 3)]
    time_ms: u64,
    #[prost(bool, tag = 4)]
    bit: bool,
}

pub(crate) enum Decision {
    /// The head of the record gets these bits. With `has_turn` others wait for that record.
    Write {
        bits: u64,
        has_turn: bool,
    },
    /// Write a slot, and decide again.
    Ask {
        slot: usize,
        turn: Turn,
    },
    Wait,
}

/// The state of one gateway.
#[derive(Default)]
pub(crate) struct Turns {
    /// The attempts in a row that another gateway's record has spoilt.
    pub(crate) losses: u32,
    /// Whether it may have a turn that it has not taken.
    pub(crate) has_asked: bool,
    /// The time that the next attempt is expected to take.
    attempt_time: Duration,
    /// The part of the last attempt that was not the execution of its requests.
    overhead: Duration,
    /// For each slot the last request that was first in line, and since when.
    first_since: [(u64, Duration); SLOTS],
}

impl Turns {
    /// Takes the times of an attempt that came as far as its commit. One stall of the cluster must
    /// not make the next turn long.
    pub(crate) fn note_attempt(&mut self, whole: Duration, execution: Duration) {
        let earlier = std::mem::replace(&mut self.overhead, whole - execution);
        self.attempt_time = execution + earlier.min(self.overhead);
    }

    /// `bits` are those of the head, `writer` is this gateway, and `id` is a new timestamp.
    pub(crate) fn decide(
        &mut self,
        slots: &[Turn; SLOTS],
        mut bits: u64,
        (writer, id): (u64, u64),
        now: Duration,
    ) -> Decision {
        let is_taken = |slot: &usize| slots[*slot].bit != (bits >> slot & 1 == 1);
        let (mut waiting, free): (Vec<usize>, Vec<usize>) = (0..SLOTS).partition(is_taken);
        waiting.sort_by_key(|slot| slots[*slot].id);
        let mut must_wait = false;
        for &slot in &waiting {
            let turn = &slots[slot];
            if turn.writer == writer {
                return Decision::Write { bits: bits ^ 1 << slot, has_turn: true };
            }
            if self.first_since[slot].0 != turn.id {
                self.first_since[slot] = (turn.id, now);
            }
            let time = Duration::from_millis(turn.time_ms).min(TIME_MAX);
            must_wait = now - self.first_since[slot].1 < time;
            if must_wait {
                break;
            }
            bits ^= 1 << slot;
        }
        let has_asked = waiting.iter().any(|slot| slots[*slot].writer == writer);
        let losses_max = if self.attempt_time < LONG_ATTEMPT { LOSSES_MAX } else { 1 };
        if !must_wait && (self.losses < losses_max || free.is_empty()) {
            return Decision::Write { bits, has_turn: false };
        } else if has_asked || free.is_empty() {
            return Decision::Wait;
        }
        // Each gateway keeps to its slot, so that a slow one does not lose the race for it.
        let preference = |slot: &usize| (slots[*slot].writer != writer, slots[*slot].id);
        let slot = free.into_iter().min_by_key(preference).expect("one is free");
        let mut time_ms = (TIME_MIN + 3 * self.attempt_time).as_millis() as u64;
        if std::mem::replace(&mut self.has_asked, true) && slots[slot].writer == writer {
            // Its last turn has lapsed.
            time_ms = time_ms.max(slots[slot].time_ms.saturating_mul(2));
        }
        Decision::Ask { slot, turn: Turn { id, writer, time_ms, bit: !slots[slot].bit } }
    }
}
