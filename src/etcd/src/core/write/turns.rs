//! Lets a gateway write beside a busy writer. No invariant depends on this.
//!
//! Three kinds of gateways need it: one that takes over, one that cannot reach the writer, and
//! that of a command, which never forwards. Each would lose every race for the next record.
//! So after some losses it asks for a *turn*. While any gateway waits for one, all others ask too,
//! and the oldest request goes first. A turn ends with a record of its gateway, or lapses when the
//! log has stood still for the time that it has asked for.
//!
//! A turn serves one batch. A gateway that has just needed one asks for the next without losing
//! again, or a queued request would wait for those losses once for each batch ahead of it. It goes
//! on asking while others write more records between its turns than it may lose.
//!
//! Requests are written to several keys, the *slots*, because a race for one key would be as
//! unfair. The head has a bit for each slot. A request waits while its own bit differs from that.

use std::time::Duration;

use bytes::Bytes;
use client::Pair;
use client::timestamp::physical_ms;
use prost::Message;

use crate::core::keys;
use crate::core::state::record::Head;
use crate::core::store::Row;

const SLOTS: usize = 8;
/// A gateway asks for a turn when it has lost this often in a row, or once with a long attempt.
const LOSSES_MAX: u32 = 2;
const LONG_ATTEMPT: Duration = Duration::from_millis(50);
/// A turn lasts for this time and for three attempts like the last one.
const TIME_MIN: Duration = Duration::from_millis(50);
const TIME_MAX: Duration = Duration::from_secs(10);
/// For this long after another gateway's request, the slots are read before each record.
const CONTEST_TIME: Duration = Duration::from_secs(1);
/// For this long after a turn that it has needed, a gateway does not race against a rival.
const OUTPACED_TIME: Duration = Duration::from_secs(1);

/// The value of a slot.
#[derive(Clone, Copy, Message)]
struct Turn {
    /// The timestamp of the request.
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(uint64, tag = 2)]
    writer: u64,
    /// How long the other gateways wait once the request is first in line.
    #[prost(uint64, tag = 3)]
    time_ms: u64,
    /// The request waits while this differs from the slot's bit in the head.
    #[prost(bool, tag = 4)]
    bit: bool,
}

/// The bit of a slot among those of the head. Flipping it ends the turn of the slot's request.
fn mask_of(slot: usize) -> u64 {
    1 << slot
}

/// The slots, and their bits in the head.
pub(crate) struct Slots {
    turns: [Turn; SLOTS],
    bits: u64,
    /// The sequence number of the head.
    sequence: u64,
}

impl Slots {
    pub(crate) fn keys() -> Vec<Bytes> {
        (0..SLOTS).map(keys::turn).collect()
    }

    /// A slot that is missing or unreadable counts as unused.
    pub(super) fn new(rows: &[Pair], head: &Head) -> Slots {
        let read = |slot| {
            let key = keys::turn(slot);
            let (_, value) = rows.iter().find(|row| row.0 == key)?;
            Turn::decode(value.clone()).ok()
        };
        let turns = std::array::from_fn(|slot| read(slot).unwrap_or_default());
        Slots { turns, bits: head.turns, sequence: head.sequence }
    }

    fn is_waiting(&self, slot: usize) -> bool {
        let bit_of_head = self.bits & mask_of(slot) != 0;
        self.turns[slot].bit != bit_of_head
    }

    /// The slots whose requests wait, the oldest first.
    pub(super) fn waiting(&self) -> Vec<usize> {
        let mut waiting: Vec<usize> = (0..SLOTS).filter(|slot| self.is_waiting(*slot)).collect();
        waiting.sort_by_key(|slot| self.turns[*slot].id);
        waiting
    }

    /// The age of the newest request of another gateway than `writer`, at the timestamp `now`.
    fn age_of_foreign_request(&self, writer: u64, now: u64) -> Option<Duration> {
        let foreign = self.turns.iter().filter(|turn| turn.id != 0 && turn.writer != writer);
        let newest = foreign.map(|turn| turn.id).max()?;
        Some(Duration::from_millis(physical_ms(now.saturating_sub(newest))))
    }

    /// Each gateway keeps to its slot, so that a slow one does not lose the race for it.
    fn free_for(&self, writer: u64) -> Option<usize> {
        let free = (0..SLOTS).filter(|slot| !self.is_waiting(*slot));
        free.min_by_key(|slot| (self.turns[*slot].writer != writer, self.turns[*slot].id))
    }
}

pub(super) enum Decision {
    /// The head of the record gets these bits. With `has_turn` others wait for that record.
    Write {
        bits: u64,
        has_turn: bool,
    },
    /// Write this slot, and decide again.
    Ask(Row),
    Wait,
}

/// Since when a request has been the first in line, with the same record at the end of the log.
#[derive(Clone, Copy, Default)]
struct FirstInLine {
    id: u64,
    sequence: u64,
    since: Duration,
}

/// The state of one gateway.
#[derive(Default)]
pub(super) struct Turns {
    /// The attempts in a row that another gateway's record has spoilt.
    losses: u32,
    /// Whether it may have a turn that it has not taken.
    has_asked: bool,
    contested_until: Duration,
    outpaced_until: Duration,
    /// The sequence number of the record of its last turn.
    last_turn: u64,
    /// The time that the next attempt is expected to take.
    attempt_time: Duration,
    /// The part of the last attempt that was not the execution of its requests.
    overhead: Duration,
    /// For each slot the last request that was first in line.
    first_in_line: [FirstInLine; SLOTS],
}

impl Turns {
    pub(super) fn has_asked(&self) -> bool {
        self.has_asked
    }

    /// Whether the next record needs a decision.
    pub(super) fn is_contested(&self, now: Duration) -> bool {
        self.has_asked || now < self.contested_until
    }

    pub(super) fn note_loss(&mut self) {
        self.losses += 1;
    }

    /// Notes that the requests for which the gateway has competed are gone.
    pub(super) fn end_race(&mut self) {
        self.losses = 0;
        self.has_asked = false;
    }

    /// Takes the times of an attempt that came as far as its commit. One stall of the cluster must
    /// not make the next turn long.
    pub(super) fn note_attempt(&mut self, whole: Duration, execution: Duration) {
        let earlier = std::mem::replace(&mut self.overhead, whole - execution);
        self.attempt_time = execution + earlier.min(self.overhead);
    }

    /// `writer` is this gateway, and `id` is a new timestamp. `has_rival` says that the last record
    /// is of another gateway, to which this one cannot forward.
    pub(super) fn decide(
        &mut self,
        slots: &Slots,
        writer: u64,
        id: u64,
        has_rival: bool,
        now: Duration,
    ) -> Decision {
        // A request counts even if its turn was over before this gateway has looked.
        if let Some(age) = slots.age_of_foreign_request(writer, id) {
            self.contested_until = self.contested_until.max(now + CONTEST_TIME.saturating_sub(age));
        }
        let waiting = slots.waiting();
        let mut bits = slots.bits;
        for &slot in &waiting {
            let turn = slots.turns[slot];
            // The next record ends this gateway's turn, and all lapsed turns before it.
            bits ^= mask_of(slot);
            if turn.writer == writer {
                self.note_turn(slots.sequence, now);
                return Decision::Write { bits, has_turn: true };
            }
            self.contested_until = now + CONTEST_TIME;
            if !self.has_lapsed(slots, slot, now) {
                let is_in_line = waiting.iter().any(|slot| slots.turns[*slot].writer == writer);
                if is_in_line {
                    return Decision::Wait;
                }
                return self.ask(slots, writer, id).unwrap_or(Decision::Wait);
            }
        }
        let losses_max = if self.attempt_time < LONG_ATTEMPT { LOSSES_MAX } else { 1 };
        let is_outpaced = has_rival && now < self.outpaced_until;
        if (self.losses >= losses_max || is_outpaced)
            && let Some(request) = self.ask(slots, writer, id)
        {
            return request;
        }
        Decision::Write { bits, has_turn: false }
    }

    /// The gateway takes its turn after the record `previous`.
    fn note_turn(&mut self, previous: u64, now: Duration) {
        let foreign_records = previous.saturating_sub(self.last_turn);
        let is_still_outpaced = now < self.outpaced_until && foreign_records > LOSSES_MAX.into();
        if self.losses > 0 || is_still_outpaced {
            self.outpaced_until = now + OUTPACED_TIME;
        }
        self.last_turn = previous.saturating_add(1);
    }

    /// Whether a request has been the first in line for all of its time. A new record starts that
    /// time again: its writer has not seen the request yet, so the turn could not be used.
    fn has_lapsed(&mut self, slots: &Slots, slot: usize, now: Duration) -> bool {
        let turn = slots.turns[slot];
        let first = &mut self.first_in_line[slot];
        if first.id != turn.id || first.sequence != slots.sequence {
            *first = FirstInLine { id: turn.id, sequence: slots.sequence, since: now };
        }
        now - first.since >= Duration::from_millis(turn.time_ms).min(TIME_MAX)
    }

    /// Returns `None` if no slot is free.
    fn ask(&mut self, slots: &Slots, writer: u64, id: u64) -> Option<Decision> {
        let slot = slots.free_for(writer)?;
        let last = slots.turns[slot];
        let mut time_ms = (TIME_MIN + 3 * self.attempt_time).as_millis() as u64;
        if self.has_asked && last.writer == writer {
            // Its last turn has lapsed.
            time_ms = time_ms.max(last.time_ms.saturating_mul(2));
        }
        self.has_asked = true;
        let turn = Turn { id, writer, time_ms, bit: !last.bit };
        Some(Decision::Ask((keys::turn(slot), Some(turn.encode_to_vec().into()))))
    }
}

#[cfg(test)]
mod tests {
    use client::timestamp::LOGICAL_BITS;

    use super::*;

    const SLOW: u64 = 1;
    const OTHER: u64 = 2;

    /// The slots in which only the gateway `SLOW` waits.
    fn with_request(sequence: u64) -> Slots {
        let mut turns = [Turn::default(); SLOTS];
        turns[0] = Turn { id: 1, writer: SLOW, time_ms: 100, bit: true };
        Slots { turns, bits: 0, sequence }
    }

    #[test]
    fn a_turn_lapses_only_while_the_log_stands_still() {
        let mut turns = Turns::default();
        for (sequence, now_ms, may_write) in [(1, 0, false), (9, 150, false), (9, 250, true)] {
            let now = Duration::from_millis(now_ms);
            let decision = turns.decide(&with_request(sequence), OTHER, 2, true, now);
            assert_eq!(matches!(decision, Decision::Write { .. }), may_write, "at {now:?}");
        }
    }

    #[test]
    fn a_recent_request_makes_the_writer_watch_the_slots_even_if_it_was_served() {
        let served = Slots { bits: mask_of(0), ..with_request(1) };
        for (writer, age_ms, watches) in
            [(OTHER, 10, true), (OTHER, 2000, false), (SLOW, 10, false)]
        {
            let mut turns = Turns::default();
            turns.decide(&served, writer, age_ms << LOGICAL_BITS, true, Duration::ZERO);
            assert_eq!(turns.is_contested(CONTEST_TIME / 2), watches, "{writer} at {age_ms} ms");
        }
    }

    #[test]
    fn a_gateway_goes_on_asking_only_while_a_rival_writes_much_faster() {
        for (second_turn, asks) in [(9, true), (3, false)] {
            let mut turns = Turns::default();
            turns.note_loss();
            turns.decide(&with_request(1), SLOW, 2, true, Duration::ZERO);
            turns.end_race();
            turns.decide(&with_request(second_turn), SLOW, 3, true, OUTPACED_TIME / 2);
            turns.end_race();
            let after_turn = Slots { bits: mask_of(0), ..with_request(20) };
            let decision = turns.decide(&after_turn, SLOW, 4, true, OUTPACED_TIME);
            assert_eq!(matches!(decision, Decision::Ask(_)), asks);
        }
    }

    #[test]
    fn a_gateway_that_has_just_needed_a_turn_asks_without_another_loss() {
        let soon = OUTPACED_TIME / 2;
        for (has_rival, now, asks) in
            [(true, soon, true), (false, soon, false), (true, OUTPACED_TIME, false)]
        {
            let mut turns = Turns::default();
            turns.note_loss();
            turns.decide(&with_request(1), SLOW, 2, true, Duration::ZERO);
            turns.end_race();
            let after_turn = Slots { bits: mask_of(0), ..with_request(3) };
            let decision = turns.decide(&after_turn, SLOW, 3, has_rival, now);
            assert_eq!(matches!(decision, Decision::Ask(_)), asks);
        }
    }
}
