//! The keys, and random requests for them.
//!
//! The first letter of a key is that of its group, which lies in one region until that splits. The
//! second letter is `c` for the group's counter, and `v` for keys with other values.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::KeyRange;
use client::txn::request::{Request, Write};
use proto::keys::successor;
use txn::record::SHORT_VALUE_BYTES_MAX;

use crate::rng::Rng;

/// A counter and `count` other keys for each letter, ascending.
pub(super) fn keys(letters: &[char], count: u64) -> Vec<Bytes> {
    let group = |letter: &char| {
        let values = (0..count).map(|number| format!("{letter}v{number}"));
        Vec::from_iter([format!("{letter}c")].into_iter().chain(values).map(Bytes::from))
    };
    letters.iter().flat_map(group).collect()
}

fn is_counter(key: &Bytes) -> bool {
    key[1] == b'c'
}

/// What a client knows: the versions that it has last read, and the last snapshot it was told.
#[derive(Default)]
pub(super) struct Knowledge {
    pub(super) at: u64,
    pub(super) versions: BTreeMap<Bytes, u64>,
}

/// Draws the parts of one request.
pub(super) struct Draw<'a> {
    rng: &'a mut Rng,
    keys: Vec<Bytes>,
    /// The number of the request, which makes its values and its identity unique.
    number: usize,
}

impl<'a> Draw<'a> {
    /// Half of the requests stay in one group, and most of those in the first, where they collide.
    pub(super) fn new(rng: &'a mut Rng, keys: &[Bytes], number: usize) -> Draw<'a> {
        let mut keys = keys.to_vec();
        if rng.chance(500) {
            let letter = if rng.chance(600) { keys[0][0] } else { rng.pick(&keys)[0] };
            keys.retain(|key| key[0] == letter);
        }
        Draw { rng, keys, number }
    }

    pub(super) fn guarded(mut self, known: &Knowledge) -> Request {
        let writes = (0..*self.rng.pick(&[1, 1, 2, 2, 3])).map(|_| self.write()).collect();
        let reads = (0..*self.rng.pick(&[0, 0, 0, 1, 1, 2])).map(|_| self.read()).collect();
        let mut conditions = BTreeMap::new();
        for _ in 0..*self.rng.pick(&[0, 0, 0, 1, 1, 2]) {
            let key = self.key();
            let version = known.versions.get(&key).copied().filter(|_| self.rng.chance(800));
            conditions.insert(key, version.unwrap_or(0));
        }
        let identity = self.rng.chance(700).then_some((self.number as u128).to_be_bytes());
        let conditions = conditions.into_iter().collect();
        Request { at: Some(known.at), reads, conditions, writes, identity }
    }

    /// The puts of an ordinary transaction.
    pub(super) fn ordinary(mut self) -> Request {
        Request { writes: vec![self.put(), self.put()], ..Request::default() }
    }

    fn key(&mut self) -> Bytes {
        self.rng.pick(&self.keys).clone()
    }

    fn range(&mut self) -> KeyRange {
        let mut bounds = [self.key(), self.key()];
        bounds.sort();
        let [start, last] = bounds;
        KeyRange { start, end: successor(&last) }
    }

    fn read(&mut self) -> KeyRange {
        if self.rng.chance(600) { KeyRange::key(self.key()) } else { self.range() }
    }

    fn put(&mut self) -> Write {
        let key = self.key();
        let value = match is_counter(&key) {
            true => (1000 * self.number).to_string(),
            false if self.rng.chance(100) => format!("v{:SHORT_VALUE_BYTES_MAX$}", self.number),
            false => format!("v{}", self.number),
        };
        Write::Put(key, value.into())
    }

    fn write(&mut self) -> Write {
        let key = self.key();
        let amount = self.rng.between(1, 9).cast_signed() * self.rng.pick(&[1, 1, -1]);
        match self.rng.below(100) {
            0..35 => self.put(),
            35..50 => Write::Delete(key),
            50..60 => Write::DeleteRange(self.range()),
            // The store refuses this if the key has a text.
            60..62 => Write::Add(key, amount),
            _ => Write::Add(Bytes::from(vec![key[0], b'c']), amount),
        }
    }
}
