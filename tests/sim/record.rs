//! Records the history of the raw clients, per key, for the linearizability checkers.
//!
//! Every written value contains a unique *token*, so that a read identifies the write that it
//! observed. The second byte of a key is its kind: plain (`p`, puts only), deletable (`d`) or
//! appended (`a`).

use super::call::{Call, Outcome};
use crate::checkers::append::{self, Append};
use crate::checkers::{ClientId, Moment, Operation, Register, Verdict, Violation, register};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Limit of the linearizability search per key.
const SEARCH_STEPS_MAX: u64 = 300_000;
/// Distance between the ids of one client in the history; it exceeds the number of any client.
const CLIENT_ID_STEP: u64 = 1_000_000_000;

/// The operations that clients use on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyKind {
    Plain,
    Deletable,
    Appended,
}

impl KeyKind {
    /// The second byte of such keys.
    pub fn letter(self) -> char {
        match self {
            KeyKind::Plain => 'p',
            KeyKind::Deletable => 'd',
            KeyKind::Appended => 'a',
        }
    }

    pub fn of(key: &[u8]) -> KeyKind {
        match key.get(1) {
            Some(b'd') => KeyKind::Deletable,
            Some(b'a') => KeyKind::Appended,
            _ => KeyKind::Plain,
        }
    }
}

/// The value of a put with this token, padded to vary the size.
pub fn put_value(token: u64, padding: usize) -> Bytes {
    Bytes::from(format!("{token}{}", ".".repeat(padding)))
}

/// The value appended by an append with this token.
pub fn append_value(token: u64) -> Bytes {
    Bytes::from(format!("{token};"))
}

fn put_token(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.trim_end_matches('.').parse().ok()
}

/// The tokens in an appended value.
pub fn append_tokens(value: &[u8]) -> Option<Vec<u64>> {
    let text = std::str::from_utf8(value).ok()?;
    text.split_terminator(';').map(|token| token.parse().ok()).collect()
}

/// Number of calls by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    pub written: u64,
    pub read: u64,
    /// Writes that may or may not have been applied.
    pub unknown: u64,
    /// Calls without an effect.
    pub failed: u64,
}

impl CallCounts {
    /// Successful calls.
    pub fn ok(&self) -> u64 {
        self.written + self.read
    }
}

/// The history of a run.
#[derive(Debug, Default)]
pub struct Recorder {
    moment: u64,
    registers: BTreeMap<Bytes, Vec<Operation<Register>>>,
    appends: BTreeMap<Bytes, Vec<Operation<Append>>>,
    /// The number of each client's unknown writes. Such a write may take effect after later ones,
    /// so the checkers know the client by a new id after each.
    unknown_writes: BTreeMap<u64, u64>,
    pub counts: CallCounts,
    invalid_result: Option<String>,
}

impl Recorder {
    /// Returns the next position in the total order of invocations and responses.
    pub fn moment(&mut self) -> Moment {
        self.moment += 1;
        Moment(self.moment)
    }

    /// Adds a finished call. `keys` are all keys of the workload: a scan also reads those that it
    /// does not return.
    pub fn finish(
        &mut self,
        client: u64,
        invoked: Moment,
        call: &Call,
        outcome: &Outcome,
        keys: &[Bytes],
    ) {
        let responded = self.moment();
        match outcome {
            Outcome::Written => self.counts.written += 1,
            Outcome::Value(_) | Outcome::Pairs(_) => self.counts.read += 1,
            Outcome::Unknown => self.counts.unknown += 1,
            Outcome::Refused(_) | Outcome::Failed => self.counts.failed += 1,
        }
        let unknown_writes = self.unknown_writes.entry(client).or_default();
        let client = ClientId(client + *unknown_writes * CLIENT_ID_STEP);
        *unknown_writes += u64::from(*outcome == Outcome::Unknown);
        let entry = Entry { client, invoked, responded };
        match (call, outcome) {
            (_, Outcome::Failed | Outcome::Refused(_)) => {}
            (Call::Get { key }, Outcome::Value(value)) => {
                self.record_read(entry, key, value.as_deref())
            }
            (Call::Scan { start, end }, Outcome::Pairs(pairs)) => {
                self.record_scan(entry, (start, end), pairs, keys);
            }
            (Call::Get { .. } | Call::Scan { .. }, _) => {}
            (_, Outcome::Written) => self.record_write(entry, call, keys),
            (_, Outcome::Unknown) => {
                self.record_write(Entry { responded: Moment::NEVER, ..entry }, call, keys);
            }
            (_, Outcome::Value(_) | Outcome::Pairs(_)) => {
                self.invalid_result =
                    Some(format!("{} was answered with {outcome:?}", call.name()));
            }
        }
    }

    fn record_write(&mut self, entry: Entry, call: &Call, keys: &[Bytes]) {
        match call {
            Call::Put { key, value, .. } => self.put(entry, key, value),
            Call::PutMany { pairs } => {
                pairs.iter().for_each(|(key, value)| self.put(entry, key, value));
            }
            Call::Delete { key } => self.record_register(entry, key, Register::Delete),
            Call::DeleteMany { keys } => {
                keys.iter().for_each(|key| self.record_register(entry, key, Register::Delete));
            }
            Call::DeleteRange { start, end } => {
                let gone = keys.iter().filter(|key| start <= *key && *key < end);
                gone.for_each(|key| self.record_register(entry, key, Register::Delete));
            }
            Call::Append { key, value, .. } => {
                let tokens = append_tokens(value).unwrap_or_default();
                let history = self.appends.entry(key.clone()).or_default();
                history.extend(tokens.into_iter().map(|token| entry.op(Append::Add(token))));
            }
            Call::Get { .. } | Call::Scan { .. } => {}
        }
    }

    fn put(&mut self, entry: Entry, key: &Bytes, value: &Bytes) {
        let token = put_token(value).expect("puts of the workload carry a token");
        self.record_register(entry, key, Register::Put(token));
    }

    fn record_register(&mut self, entry: Entry, key: &Bytes, action: Register) {
        self.registers.entry(key.clone()).or_default().push(entry.op(action));
    }

    fn record_read(&mut self, entry: Entry, key: &Bytes, value: Option<&[u8]>) {
        let seen = match (KeyKind::of(key), value) {
            (KeyKind::Appended, value) => {
                let tokens = append_tokens(value.unwrap_or_default());
                tokens.map(|tokens| {
                    let history = self.appends.entry(key.clone()).or_default();
                    history.push(entry.op(Append::Get(tokens)));
                })
            }
            (_, value) => {
                let token = value.map(put_token).map_or(Some(None), |token| token.map(Some));
                token.map(|token| {
                    let history = self.registers.entry(key.clone()).or_default();
                    history.push(entry.op(Register::Get(token)));
                })
            }
        };
        if seen.is_none() {
            self.invalid_result = Some(format!("a read of {key:?} returned {value:?}"));
        }
    }

    fn record_scan(
        &mut self,
        entry: Entry,
        (start, end): (&Bytes, &Bytes),
        pairs: &[(Bytes, Bytes)],
        keys: &[Bytes],
    ) {
        if !pairs.is_sorted_by(|a, b| a.0 < b.0) {
            self.invalid_result = Some(format!("a scan returned unsorted keys: {pairs:?}"));
        }
        if let Some((key, _)) = pairs.iter().find(|(key, _)| !keys.contains(key)) {
            self.invalid_result = Some(format!("a scan returned the unknown key {key:?}"));
        }
        for key in keys.iter().filter(|key| *start <= **key && **key < *end) {
            let value = pairs.iter().find(|(found, _)| found == key).map(|(_, value)| &value[..]);
            self.record_read(entry, key, value);
        }
    }

    /// Checks that all histories are linearizable (I7) and, with the final reads, that no
    /// acknowledged write was lost (I5).
    pub fn check(&self, last: &BTreeMap<Bytes, Bytes>) -> Result<(), (Bytes, Violation)> {
        if let Some(invalid_result) = &self.invalid_result {
            return Err((
                Bytes::new(),
                Violation { what: invalid_result.clone(), operations: vec![] },
            ));
        }
        for (key, history) in &self.registers {
            check_verdict(key, register::check(history, SEARCH_STEPS_MAX), history)?;
        }
        for (key, history) in &self.appends {
            let tokens = last.get(key).map_or(Some(vec![]), |value| append_tokens(value));
            let tokens = tokens.unwrap_or_default();
            check_verdict(key, append::check(history, &tokens, SEARCH_STEPS_MAX), history)?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct Entry {
    client: ClientId,
    invoked: Moment,
    responded: Moment,
}

impl Entry {
    fn op<A>(self, action: A) -> Operation<A> {
        let Entry { client, invoked, responded } = self;
        Operation { client, invoked, responded, action }
    }
}

/// Converts a verdict to a violation that quotes the operations involved.
fn check_verdict<A: std::fmt::Debug>(
    key: &Bytes,
    verdict: Verdict,
    history: &[Operation<A>],
) -> Result<(), (Bytes, Violation)> {
    let mut violation = match verdict {
        Verdict::Ok => return Ok(()),
        Verdict::Illegal(violation) => violation,
        Verdict::Unknown => Violation {
            what: format!("the search exceeded its limit, with {} operations", history.len()),
            operations: vec![],
        },
    };
    for place in &violation.operations {
        if let Some(op) = history.get(*place) {
            let Operation { client, invoked, responded, action } = op;
            let client = client.0;
            let line = format!("\n    client {client} [{invoked}, {responded}] {action:?}");
            violation.what.push_str(&line);
        }
    }
    Err((key.clone(), violation))
}
