//! The workload of the raw clients.
//!
//! Most calls have the library's default settings, so writes have a session and are applied exactly
//! once. Some seeds mix in writes without a session, and puts with a short deadline.

use super::call::Call;
use super::cluster::CallOptions;
use super::config::SimConfig;
use super::layout::Layout;
use super::record::{KeyKind, append_value, put_value};
use super::rng::{Rng, Stream};
use super::tables::{rows_after, some_rows};
use super::time::Nanos;
use bytes::Bytes;

/// Extends the deletable keys of the first group to a table.
pub fn add_table(layout: &mut Layout) {
    let first = layout.keys_of(0, KeyKind::Deletable).into_iter().next();
    layout.keys.extend(first.iter().flat_map(|key| rows_after(key)));
    layout.keys.sort();
}

#[derive(Debug)]
pub struct Workload {
    clients: u64,
    layout: Layout,
    think_time: Nanos,
    reads_per_mille: u64,
    table_per_mille: u64,
    plain_per_mille: u64,
    /// The time that impatient callers give a put, if the run has any.
    short_timeout: Option<Nanos>,
    token: u64,
    rng: Rng,
}

impl Workload {
    pub fn new(seed: u64, config: &SimConfig, layout: Layout) -> Workload {
        Workload {
            clients: config.clients as u64,
            layout,
            think_time: config.think_time,
            reads_per_mille: config.reads_per_mille,
            table_per_mille: config.table_per_mille,
            plain_per_mille: config.plain_per_mille,
            short_timeout: config
                .short_put_timeouts
                .then(|| Nanos(config.election_timeout().0 / 8)),
            token: 0,
            // This stream is separate from the one that delays the clients' messages.
            rng: Rng::new(seed.rotate_left(32), Stream::Clients),
        }
    }

    pub fn clients(&self) -> u64 {
        self.clients
    }

    /// Draws the pause before a client's next call.
    pub fn pause(&mut self) -> Nanos {
        self.rng.around(self.think_time)
    }

    /// Draws the next call of a client.
    pub fn next_call(&mut self) -> Call {
        let group = self.rng.below(self.layout.groups as u64) as usize;
        if self.rng.chance(self.reads_per_mille) {
            return Call::Get { key: self.rng.pick(&self.layout.keys).clone() };
        }
        if self.table_per_mille > 0 && self.rng.chance(self.table_per_mille) {
            return self.change_table();
        }
        match self.rng.below(100) {
            0..22 => {
                let key = self.rng.pick(&self.layout.keys).clone();
                Call::Get { key }
            }
            22..32 => self.scan(),
            32..60 => self.put(group, KeyKind::Plain),
            60..65 => self.put_many(group),
            65..78 => self.put(group, KeyKind::Deletable),
            78..84 => Call::Delete { key: self.key(group, KeyKind::Deletable) },
            84..86 => {
                // No other keys lie between the deletable keys of a group. They may still belong to
                // several regions.
                let keys = self.layout.keys_of(group, KeyKind::Deletable);
                let start = self.rng.pick(&keys).clone();
                let end =
                    keys.last().map_or(Bytes::new(), |last| [last, &b"~"[..]].concat().into());
                Call::DeleteRange { start, end }
            }
            _ => {
                let key = self.key(group, KeyKind::Appended);
                Call::Append { key, value: append_value(self.next_token()) }
            }
        }
    }

    /// Draws the options of a call that begins at `now`.
    pub fn options(&mut self, call: &Call, now: Nanos) -> CallOptions {
        match (call, self.short_timeout) {
            (Call::Put { .. }, Some(timeout)) if self.rng.chance(500) => {
                CallOptions { deadline: Some(now + timeout), plain: true }
            }
            _ => CallOptions { deadline: None, plain: self.rng.chance(self.plain_per_mille) },
        }
    }

    /// A write of a new value, of the kind that `key` is for.
    pub fn write_to(&mut self, key: Bytes) -> Call {
        let token = self.next_token();
        match KeyKind::of(&key) {
            KeyKind::Appended => Call::Append { key, value: append_value(token) },
            KeyKind::Plain | KeyKind::Deletable => Call::Put { key, value: put_value(token, 0) },
        }
    }

    /// Reads of all keys, for the end of a run.
    pub fn final_reads(&self) -> Vec<Call> {
        self.layout.keys.iter().map(|key| Call::Get { key: key.clone() }).collect()
    }

    /// Fills or empties rows of the table by key. Other calls delete its ranges and use its rows.
    fn change_table(&mut self) -> Call {
        let keys = some_rows(&mut self.rng, &self.layout.keys_of(0, KeyKind::Deletable));
        if self.rng.chance(400) {
            return Call::DeleteMany { keys };
        }
        let pairs = keys.into_iter().map(|key| (key, put_value(self.next_token(), 0)));
        Call::PutMany { pairs: pairs.collect() }
    }

    fn scan(&mut self) -> Call {
        if self.rng.chance(500) {
            return Call::Scan { start: Bytes::from_static(b"a"), end: Bytes::from_static(b"z") };
        }
        let mut ends =
            [self.rng.pick(&self.layout.keys).clone(), self.rng.pick(&self.layout.keys).clone()];
        ends.sort();
        let [start, mut end] = ends;
        if start == end {
            end = Bytes::from_static(b"z");
        }
        Call::Scan { start, end }
    }

    fn put(&mut self, group: usize, kind: KeyKind) -> Call {
        let key = self.key(group, kind);
        let padding = if self.rng.chance(50) { 2000 } else { self.rng.below(20) };
        Call::Put { key, value: put_value(self.next_token(), padding as usize) }
    }

    fn put_many(&mut self, group: usize) -> Call {
        let keys = [KeyKind::Plain, KeyKind::Deletable].map(|kind| self.key(group, kind));
        let pairs = keys.map(|key| (key, put_value(self.next_token(), 0)));
        Call::PutMany { pairs: pairs.to_vec() }
    }

    fn key(&mut self, group: usize, kind: KeyKind) -> Bytes {
        let keys = self.layout.keys_of(group, kind);
        self.rng.pick(&keys).clone()
    }

    /// A number that no value has contained yet.
    pub(super) fn next_token(&mut self) -> u64 {
        self.token += 1;
        self.token
    }
}
