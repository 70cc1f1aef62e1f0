//! A peer's periodic work: log compaction, checks of size and load, reports, and trimming caches.
//!
//! It follows activity. A peer that has had no input and no read for `hibernate_ticks` is *idle*,
//! which status pages call asleep. It frees its cache. As a follower it is not visited again, and
//! as a leader only once in `sleeping_heartbeat_ticks`. No other peer learns of this, and the lease
//! stays. Local reads do not pass the store loop, so the first one tells it
//! ([`crate::local_reader`]).
//!
//! Regions take turns by their ids, so that their work is spread over each period.

use super::{Context, Peer};
use crate::time::NEVER;

/// Idle regions report in this many batches in each period. A batch wakes threads of the store and
/// of the scheduler, which costs more than a few reports.
const IDLE_REPORT_BATCHES: u32 = 60;

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    due_tick: u64,
    /// The tick of the last activity that was noticed.
    active_tick: u64,
    /// The tick at which a leader reports next.
    report_tick: u64,
    is_idle: bool,
    /// Whether more than local reads have happened since the peer was last idle.
    has_had_input: bool,
}

impl Upkeep {
    pub(super) fn due_tick(&self) -> u64 {
        self.due_tick
    }
}

impl Peer {
    pub(crate) fn is_idle(&self) -> bool {
        self.upkeep.is_idle
    }

    pub(super) fn note_input(&mut self, context: &Context<'_>) {
        self.upkeep.has_had_input = true;
        self.note_activity(context);
    }

    pub(crate) fn note_activity(&mut self, context: &Context<'_>) {
        self.upkeep.active_tick = context.tick;
        if std::mem::take(&mut self.upkeep.is_idle) {
            self.load.end_idle_time(context.now);
            self.plan_upkeep(context);
        }
    }

    /// Has a leader report to the scheduler at `tick`, or earlier.
    pub(crate) fn report_by(&mut self, tick: u64) {
        self.upkeep.report_tick = self.upkeep.report_tick.min(tick);
        self.upkeep.due_tick = self.upkeep.due_tick.min(tick);
    }

    /// This peer has become the leader, and reports that at once.
    pub(super) fn begin_leader_upkeep(&mut self, context: &Context<'_>) {
        self.outgoing.heartbeat_due = true;
        self.upkeep.report_tick = NEVER;
        self.plan_upkeep(context);
    }

    pub(super) fn run_upkeep(&mut self, context: &Context<'_>) {
        if self.collect_reads() || self.is_ticked() {
            self.note_activity(context);
        }
        if self.is_leader() {
            self.run_leader_upkeep(context);
        }
        if self.is_turn(context.config.log_gc_ticks, context) {
            self.trim_unused_entry_cache(context);
        }
        let is_measuring = self.is_leader() && self.size.is_busy(context.config);
        if !self.is_idle() && context.tick >= self.idle_tick(context) && !is_measuring {
            self.become_idle(context);
        }
        self.plan_upkeep(context);
    }

    fn run_leader_upkeep(&mut self, context: &Context<'_>) {
        let config = context.config;
        // The space for the log that an idle region keeps for an absent peer may have run out.
        if self.is_idle() || self.is_turn(config.log_gc_ticks, context) {
            self.propose_compaction(context);
        }
        if self.is_turn(config.split_check_ticks, context) {
            self.size.tick(config, context.tick);
            self.tick_load(context);
        }
        if self.upkeep.report_tick <= context.tick {
            self.upkeep.report_tick = NEVER;
            self.outgoing.heartbeat_due = true;
        }
    }

    fn become_idle(&mut self, context: &Context<'_>) {
        self.upkeep.is_idle = true;
        self.trim_entry_cache(0);
        self.requests.proposals.shrink();
        self.load.begin_idle_time(context.now);
        if let Some(delegate) = self.leadership.delegate() {
            delegate.report_next_read();
        }
        // The scheduler learns the final size, and repeats an instruction that was refused. After
        // mere reads, the report that is planned already is early enough.
        if std::mem::take(&mut self.upkeep.has_had_input) && self.is_leader() {
            self.outgoing.heartbeat_due = true;
            self.upkeep.report_tick = NEVER;
            self.propose_compaction(context);
        }
    }

    fn plan_upkeep(&mut self, context: &Context<'_>) {
        let config = context.config;
        let mut due_tick = NEVER;
        if !self.is_idle() {
            due_tick = self.next_turn(config.log_gc_ticks, context);
            if self.is_leader() {
                due_tick = due_tick.min(self.next_turn(config.split_check_ticks, context));
            }
        }
        self.upkeep.due_tick = due_tick;
        if self.is_leader() {
            self.report_by(self.upkeep.report_tick.min(self.next_report_turn(context)));
        }
    }

    fn next_report_turn(&self, context: &Context<'_>) -> u64 {
        if !self.is_idle() {
            return self.next_turn(context.config.region_heartbeat_ticks, context);
        }
        let period = context.config.sleeping_heartbeat_ticks;
        let batch_ticks = (period / IDLE_REPORT_BATCHES).max(1);
        self.next_turn(period, context).next_multiple_of(batch_ticks.into())
    }

    /// The tick from which on the peer may become idle.
    fn idle_tick(&self, context: &Context<'_>) -> u64 {
        match context.config.hibernate_ticks {
            0 => NEVER,
            ticks => self.upkeep.active_tick + u64::from(ticks),
        }
    }

    fn ticks_since_turn(&self, period: u32, context: &Context<'_>) -> u64 {
        context.tick.wrapping_add(self.region.id().get()) % u64::from(period)
    }

    fn is_turn(&self, period: u32, context: &Context<'_>) -> bool {
        self.ticks_since_turn(period, context) == 0
    }

    fn next_turn(&self, period: u32, context: &Context<'_>) -> u64 {
        context.tick + u64::from(period) - self.ticks_since_turn(period, context)
    }
}
