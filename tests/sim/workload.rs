//! The workload of the raw clients.
//!
//! Plain puts and deletes are attempted until one attempt may have been applied. Appends and some
//! puts have a session and are retried until they are answered, which tests exactly-once writes.

use super::call::Call;
use super::config::SimConfig;
use super::layout::Layout;
use super::record::{KeyKind, append_value, put_value};
use super::rng::{Rng, Stream};
use super::tables::{rows_after, some_rows};
use super::time::Nanos;
use bytes::Bytes;
use raftstore::command::{ClientId, Session};

/// First session id; differs from all other ids.
const SESSION_IDS: u64 = 7000;

/// Extends the deletable keys of the first group to a table.
pub fn add_table(layout: &mut Layout) {
    let first = layout.keys_of(0, KeyKind::Deletable).into_iter().next();
    layout.keys.extend(first.iter().flat_map(|key| rows_after(key)));
    layout.keys.sort();
}

#[derive(Debug, Default)]
struct Client {
    sequence: u64,
}

#[derive(Debug)]
pub struct Workload {
    clients: Vec<Client>,
    layout: Layout,
    think_time: Nanos,
    reads_per_mille: u64,
    table_per_mille: u64,
    token: u64,
    rng: Rng,
}

impl Workload {
    pub fn new(seed: u64, config: &SimConfig, layout: Layout) -> Workload {
        let SimConfig { think_time, reads_per_mille, table_per_mille, .. } = *config;
        let clients = (0..config.clients).map(|_| Client::default()).collect();
        // This stream is separate from the one that delays the clients' messages.
        let rng = Rng::new(seed.rotate_left(32), Stream::Clients);
        Workload { clients, layout, think_time, reads_per_mille, table_per_mille, token: 0, rng }
    }

    pub fn clients(&self) -> u64 {
        self.clients.len() as u64
    }

    /// Draws the pause before a client's next call.
    pub fn pause(&mut self) -> Nanos {
        self.rng.around(self.think_time)
    }

    /// Draws the next call of a client.
    pub fn next(&mut self, client: u64) -> Call {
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
            32..50 => self.put(group, KeyKind::Plain, None),
            50..55 => self.put_many(group),
            55..65 => {
                let session = self.next_session(client);
                self.put(group, KeyKind::Plain, Some(session))
            }
            65..78 => self.put(group, KeyKind::Deletable, None),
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
                let session = self.next_session(client);
                let key = self.key(group, KeyKind::Appended);
                Call::Append { key, value: append_value(self.next_token()), session }
            }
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

    fn put(&mut self, group: usize, kind: KeyKind, session: Option<Session>) -> Call {
        let key = self.key(group, kind);
        let padding = if self.rng.chance(50) { 2000 } else { self.rng.below(20) };
        Call::Put { key, value: put_value(self.next_token(), padding as usize), session }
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

    fn next_session(&mut self, client: u64) -> Session {
        let state = &mut self.clients[client as usize];
        state.sequence += 1;
        Session { client: ClientId(SESSION_IDS + client), sequence: state.sequence }
    }
}
