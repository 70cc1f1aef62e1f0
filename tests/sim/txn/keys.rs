//! The keys of transactions. The second letter tells the kind:
//!
//! `b` accounts · `l` lists · `s` pairs of which one key must be on · `r` rows · `i` index entries
//! of the rows. Each kind has keys under every first letter of the layout, so transactions span
//! regions.
//!
//! Two kinds are not read by ordinary transactions: `d`, whose range is destroyed again and again,
//! and `x`, on which faulty clients leave locks.

use crate::layout::Layout;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Number of values that a row can have.
pub const COLOURS: u64 = 3;

/// The values that were read, by key; keys without a value are missing.
pub type Seen = BTreeMap<Bytes, Bytes>;

/// Two keys, of which at least one must be on.
#[derive(Clone, Debug)]
pub struct Pair {
    pub keys: [Bytes; 2],
    /// Whether writers lock the other key. If not, write skew may switch both off.
    pub kept: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// Balances; their sum is always zero.
    pub accounts: Vec<Bytes>,
    pub lists: Vec<Bytes>,
    pub pairs: Vec<Pair>,
    /// Rows; the index entry of a row is under another first letter.
    pub rows: Vec<Bytes>,
    /// Keys with long values, in ranges that are destroyed: all of one letter at once.
    pub destroyed: Vec<[Bytes; 2]>,
    /// Keys for the locks of faulty clients. Each pair is used once.
    pub faulty: Vec<[Bytes; 2]>,
    entries: BTreeMap<(u64, Bytes), Bytes>,
}

impl Keys {
    /// `count` keys of each kind under each letter of the layout.
    pub fn new(layout: &Layout, count: u64) -> Keys {
        let letters = layout.letters();
        let common = layout.common_part;
        let family = |kind: char| -> Vec<Bytes> {
            let key = |letter: &char, n: u64| Bytes::from(format!("{letter}{kind}{common}{n}"));
            letters.iter().flat_map(|letter| (0..count).map(move |n| key(letter, n))).collect()
        };
        let rows = family('r');
        let mut entries = BTreeMap::new();
        for (place, row) in rows.iter().enumerate() {
            let letter = letters[(place + 1) % letters.len()];
            for colour in 0..COLOURS {
                let name = String::from_utf8_lossy(row);
                let key = Bytes::from(format!("{letter}i{colour}{name}"));
                entries.insert((colour, row.clone()), key);
            }
        }
        let pair = |n: usize| {
            let key = |side: usize| {
                let letter = letters[(n + side) % letters.len()];
                Bytes::from(format!("{letter}s{n}{side}"))
            };
            Pair { keys: [key(0), key(1)], kept: n.is_multiple_of(2) }
        };
        let pairs = (0..4).map(pair).collect();
        // A transfer needs two accounts.
        let accounts = if letters.len() == 1 && count == 1 {
            vec![Bytes::from_static(b"ab0"), Bytes::from_static(b"ab1")]
        } else {
            family('b')
        };
        let two = |kind: char| {
            let key = |letter: char, n: usize| Bytes::from(format!("{letter}{kind}{n}"));
            letters.iter().map(|letter| [0, 1].map(|n| key(*letter, n))).collect()
        };
        let destroyed = two('d');
        let faulty = two('x');
        Keys { accounts, lists: family('l'), pairs, rows, destroyed, faulty, entries }
    }

    /// Whether the key is in a range that is destroyed.
    pub fn is_destroyed(&self, key: &Bytes) -> bool {
        self.destroyed.iter().any(|[first, last]| first <= key && key <= last)
    }

    /// The keys of the table that transactions fill and empty.
    pub fn table(&self) -> Vec<Bytes> {
        crate::tables::rows_after(&self.rows[0])
    }

    /// The index entry of a row with this colour.
    pub fn entry(&self, colour: u64, row: &Bytes) -> Bytes {
        self.entries[&(colour, row.clone())].clone()
    }

    /// All keys of ordinary transactions, sorted.
    pub fn all(&self) -> BTreeSet<Bytes> {
        let pairs = self.pairs.iter().flat_map(|pair| pair.keys.iter());
        let plain = self.accounts.iter().chain(&self.lists).chain(&self.rows);
        plain.chain(pairs).chain(self.entries.values()).cloned().collect()
    }

    /// The index entries among the keys that were read.
    pub fn entries_in(&self, seen: &BTreeMap<Bytes, Bytes>) -> BTreeSet<(u64, Bytes)> {
        let there = self.entries.iter().filter(|(_, key)| seen.contains_key(*key));
        there.map(|(entry, _)| entry.clone()).collect()
    }
}
