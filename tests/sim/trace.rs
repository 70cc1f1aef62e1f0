//! The trace of a run: a hash over all events, and on request a readable timeline.
//!
//! The timeline is off by default. A failed run is repeated with it, which determinism makes
//! possible.

use super::time::Nanos;
use std::collections::VecDeque;
use std::fmt::Write;

/// Default length of a timeline.
pub const TIMELINE_LINES_MAX: usize = 400;

/// Marks the lines that show all peers of a region side by side.
pub const COLUMNS: &str = "  ····  ";

#[derive(Debug)]
pub struct Trace {
    hash: u64,
    events: u64,
    lines: VecDeque<String>,
    timeline: Timeline,
}

/// Selects the lines of a timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// Keeps only the last lines; 0 disables the timeline.
    pub lines_max: usize,
    /// Keeps only lines that contain this text, besides faults and changes of roles.
    pub focus: Option<String>,
}

impl Timeline {
    pub fn none() -> Timeline {
        Timeline::default()
    }

    pub fn last(lines_max: usize) -> Timeline {
        Timeline { lines_max, focus: None }
    }

    fn keeps(&self, line: &str) -> bool {
        let always = || ["FAULT", "HEAL", "STOPS", COLUMNS].iter().any(|word| line.contains(word));
        self.focus.as_ref().is_none_or(|focus| line.contains(focus) || always())
    }
}

impl Trace {
    pub fn new(timeline: Timeline) -> Trace {
        Trace { hash: 0xcbf2_9ce4_8422_2325, events: 0, lines: VecDeque::new(), timeline }
    }

    /// Adds an event to the hash. `detail` distinguishes events of the same kind and time.
    pub fn event(&mut self, now: Nanos, kind: u64, detail: u64) {
        self.events += 1;
        for word in [now.0, kind, detail] {
            self.hash = (self.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }

    pub fn hash(&self) -> u64 {
        self.hash
    }

    pub fn events(&self) -> u64 {
        self.events
    }

    pub fn is_on(&self) -> bool {
        self.timeline.lines_max > 0
    }

    pub fn is_focused(&self) -> bool {
        self.timeline.focus.is_some()
    }

    /// Adds a line. `compose` is called only if the timeline is on.
    pub fn line(&mut self, now: Nanos, compose: impl FnOnce(&mut String)) {
        if !self.is_on() {
            return;
        }
        let mut line = String::new();
        let _ = write!(line, "{now:>12}  ");
        compose(&mut line);
        if !self.timeline.keeps(&line) {
            return;
        }
        if self.lines.len() == self.timeline.lines_max {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    /// The lines of the timeline, oldest first.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().map(String::as_str)
    }
}
