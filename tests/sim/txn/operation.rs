//! What transactions do: the keys they read, and the writes that follow from the values.
//!
//! Every value ends with the start timestamp of its writer, so all values are distinct.

use super::keys::{COLOURS, Keys, Seen};
use crate::checkers::snapshot;
use crate::config::TxnConfig;
use crate::rng::Rng;
use crate::tables::{rows_after, some_rows};
use bytes::Bytes;
use std::collections::BTreeSet;
use txn::record::SHORT_VALUE_BYTES_MAX;

/// What earlier operations of all clients have used, and no other may use again.
#[derive(Debug, Default)]
pub struct Used {
    /// The number of key pairs on which a faulty client has left locks.
    faulty_pairs: usize,
    last_token: u64,
}

impl Used {
    /// A unique number to append to a list.
    fn token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOp {
    /// Moves money from the first account to the second.
    Transfer([Bytes; 2], i64),
    /// Reads lists and appends a unique number to some of them.
    Lists {
        reads: Vec<Bytes>,
        /// Each list with its new number.
        appends: Vec<(Bytes, u64)>,
    },
    /// Switches the first key of the pair off if the other one is on, otherwise on.
    Duty {
        pair: [Bytes; 2],
        /// Whether it locks the other key, which prevents write skew.
        holds: bool,
    },
    /// Sets the colour of a row and moves its index entry.
    Paint(Bytes, u64),
    /// Writes rows of the table without reading them.
    Load(Vec<Bytes>),
    /// Deletes rows of the table without reading them.
    Empty(Vec<Bytes>),
    /// Reads a row of the table, and deletes it if it exists, or else writes it.
    Toggle(Bytes),
    /// Writes long values to keys whose range is destroyed meanwhile.
    Fill(Vec<Bytes>),
    /// Destroys the range from the first of these keys to the last.
    Destroy([Bytes; 2]),
    /// Leaves locks like a faulty client; whether they are endless.
    LeaveLocks([Bytes; 2], bool),
    /// Reads all keys.
    Survey,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Put(Bytes),
    Delete,
    /// Lock the key without changing it.
    Lock,
}

impl TxnOp {
    /// A random operation.
    pub fn draw(rng: &mut Rng, keys: &Keys, config: &TxnConfig, used: &mut Used) -> TxnOp {
        if rng.chance(config.survey_per_mille) {
            return TxnOp::Survey;
        }
        if rng.chance(config.destroy_per_mille) {
            let range = rng.pick(&keys.destroyed).clone();
            return if rng.chance(300) { TxnOp::Destroy(range) } else { TxnOp::Fill(range.into()) };
        }
        if config.table_per_mille > 0 && rng.chance(config.table_per_mille) {
            return TxnOp::draw_for_table(rng, keys);
        }
        if rng.chance(config.faulty_per_mille)
            && let Some(locked) = keys.faulty.get(used.faulty_pairs)
        {
            used.faulty_pairs += 1;
            return TxnOp::LeaveLocks(locked.clone(), rng.chance(500));
        }
        let mut token = || used.token();
        match rng.below(100) {
            0..35 => {
                let from = rng.below(keys.accounts.len() as u64) as usize;
                let step = 1 + rng.below(keys.accounts.len() as u64 - 1) as usize;
                let to = (from + step) % keys.accounts.len();
                let accounts = [from, to].map(|at| keys.accounts[at].clone());
                TxnOp::Transfer(accounts, rng.below(100) as i64)
            }
            35..65 => {
                let mut lists = keys.lists.clone();
                rng.shuffle(&mut lists);
                lists.truncate(rng.between(1, 3) as usize);
                let changed = rng.below(lists.len() as u64 + 1) as usize;
                let appends = lists[..changed].iter().map(|key| (key.clone(), token())).collect();
                TxnOp::Lists { reads: lists, appends }
            }
            65..80 => {
                let pair = rng.pick(&keys.pairs);
                let mut both = pair.keys.clone();
                rng.shuffle(&mut both);
                TxnOp::Duty { pair: both, holds: pair.kept }
            }
            _ => TxnOp::Paint(rng.pick(&keys.rows).clone(), rng.below(COLOURS)),
        }
    }

    /// An operation on the table that is emptied by key, or on one in a range that is destroyed.
    fn draw_for_table(rng: &mut Rng, keys: &Keys) -> TxnOp {
        let table = keys.table();
        let range = rng.pick(&keys.destroyed);
        match rng.below(10) {
            0..2 => TxnOp::Load(some_rows(rng, &table)),
            2..4 => TxnOp::Empty(some_rows(rng, &table)),
            4 => TxnOp::Fill(some_rows(rng, &rows_after(&range[0]))),
            5 => TxnOp::Destroy(range.clone()),
            _ => TxnOp::Toggle(rng.pick(&table).clone()),
        }
    }

    /// The keys whose values determine the writes.
    pub fn needs(&self) -> Vec<Bytes> {
        match self {
            TxnOp::Transfer(accounts, _) => accounts.to_vec(),
            TxnOp::Lists { reads, .. } => reads.clone(),
            TxnOp::Duty { pair, .. } => pair.to_vec(),
            TxnOp::Paint(row, _) | TxnOp::Toggle(row) => vec![row.clone()],
            TxnOp::Load(_)
            | TxnOp::Empty(_)
            | TxnOp::Fill(_)
            | TxnOp::Destroy(_)
            | TxnOp::LeaveLocks(..)
            | TxnOp::Survey => Vec::new(),
        }
    }

    /// Whether other clients may ask for more in the middle of the transaction.
    pub fn is_ordinary(&self) -> bool {
        !self.needs().is_empty()
    }

    /// The writes, given the values that were read.
    pub fn changes(&self, seen: &Seen, keys: &Keys, start_ts: u64) -> Vec<(Bytes, Change)> {
        let put = |text: String| Change::Put(Bytes::from(format!("{text}:{start_ts}")));
        match self {
            TxnOp::Transfer([from, to], amount) => {
                let new = |key: &Bytes, more: i64| {
                    let balance = seen.get(key).map_or(0, |value| number(value));
                    (key.clone(), put((balance + more).to_string()))
                };
                vec![new(from, -amount), new(to, *amount)]
            }
            TxnOp::Lists { appends, .. } => {
                let longer = |(key, token): &(Bytes, u64)| {
                    let mut list = list(seen.get(key));
                    list.push(*token);
                    let list: Vec<String> = list.iter().map(u64::to_string).collect();
                    (key.clone(), put(list.join(",")))
                };
                appends.iter().map(longer).collect()
            }
            TxnOp::Duty { pair: [me, other], holds } => {
                let stays = is_on(seen.get(me)) && !is_on(seen.get(other));
                let on = !is_on(seen.get(me)) || stays;
                let mine = (me.clone(), put(u64::from(on).to_string()));
                let held = holds.then(|| (other.clone(), Change::Lock));
                std::iter::once(mine).chain(held).collect()
            }
            TxnOp::Paint(row, colour) => {
                let old = seen.get(row).map(|value| number(value) as u64);
                let gone = old.filter(|old| old != colour).map(|old| keys.entry(old, row));
                let new = [row.clone(), keys.entry(*colour, row)];
                let new = new.into_iter().map(|key| (key, put(colour.to_string())));
                gone.map(|key| (key, Change::Delete)).into_iter().chain(new).collect()
            }
            TxnOp::Load(rows) => rows.iter().map(|row| (row.clone(), put("0".into()))).collect(),
            TxnOp::Empty(rows) => rows.iter().map(|row| (row.clone(), Change::Delete)).collect(),
            TxnOp::Toggle(row) if seen.contains_key(row) => vec![(row.clone(), Change::Delete)],
            TxnOp::Toggle(row) => vec![(row.clone(), put("1".into()))],
            TxnOp::Fill(filled) => {
                let value = "0".repeat(SHORT_VALUE_BYTES_MAX);
                filled.iter().map(|key| (key.clone(), put(value.clone()))).collect()
            }
            TxnOp::Destroy(_) | TxnOp::LeaveLocks(..) | TxnOp::Survey => Vec::new(),
        }
    }
}

fn text(value: &[u8]) -> &str {
    let text = std::str::from_utf8(value).expect("transactions write text");
    text.split(':').next().unwrap_or_default()
}

fn number(value: &[u8]) -> i64 {
    text(value).parse().expect("a number, as it was written")
}

/// Parses a list; a missing one is empty.
pub fn list(value: Option<&Bytes>) -> Vec<u64> {
    let text = value.map_or("", |value| text(value));
    let numbers = text.split(',').filter(|number| !number.is_empty());
    numbers.map(|number| number.parse().expect("a number, as it was written")).collect()
}

/// A key without a value is on.
fn is_on(value: Option<&Bytes>) -> bool {
    value.is_none_or(|value| number(value) == 1)
}

/// Checks a read of all keys at one timestamp. Returns the number of pairs with both keys off where
/// that is allowed.
pub fn check_snapshot(seen: &Seen, keys: &Keys) -> Result<u64, String> {
    let balances = keys.accounts.iter().map(|key| seen.get(key).map_or(0, |value| number(value)));
    snapshot::check_sum(balances, 0)?;
    let duty = |kept: bool| {
        let pairs = keys.pairs.iter().filter(move |pair| pair.kept == kept);
        pairs.map(|pair| [0, 1].map(|side| is_on(seen.get(&pair.keys[side]))))
    };
    snapshot::check_pairs(duty(true))?;
    let rows = keys.rows.iter().filter_map(|row| {
        let colour = number(seen.get(row)?);
        Some((row.clone(), colour as u64))
    });
    let entries: BTreeSet<(u64, Bytes)> = keys.entries_in(seen);
    snapshot::check_index(&rows.collect(), &entries)?;
    Ok(duty(false).filter(|pair| *pair == [false, false]).count() as u64)
}
