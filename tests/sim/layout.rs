//! The initial regions of a simulated cluster, and the keys that its clients use.

use super::record::KeyKind;
use bytes::Bytes;
use proto::ids::StoreId;
use proto::metapb;

/// Possible boundaries of the initial regions. Each group of keys lies between two of them and
/// begins with a letter of its own.
const BORDERS: [&[u8]; 3] = [b"g", b"p", b"t"];
const LETTERS: [char; 4] = ['a', 'h', 'q', 'u'];

/// What keys of one kind have in common in half of the runs: more than the eight bytes after which
/// an encoding has a marker.
const COMMON_PART: &str = "/customers/";

pub const GROUPS_MAX: usize = LETTERS.len();

#[derive(Clone, Debug)]
pub struct Layout {
    /// The regions in key order. They cover the key space.
    pub regions: Vec<metapb::Region>,
    /// Keys of the raw clients, ascending.
    pub keys: Vec<Bytes>,
    pub groups: usize,
    /// Keys of transactions, ascending.
    pub transactional: Vec<Bytes>,
    /// The part of a key between its first two letters and its number.
    pub common_part: &'static str,
}

/// Id of the store with this process number.
pub fn store_id(place: usize) -> StoreId {
    StoreId::from(place as u64 + 1)
}

/// Process number of the store with this id.
pub fn store_index(id: u64) -> usize {
    id.saturating_sub(1) as usize
}

/// The address that a store registers.
pub fn store_address(place: usize) -> String {
    format!("store{}:20160", place + 1)
}

impl Layout {
    /// Creates `regions` regions with `replicas` peers on `stores` stores, and `groups` groups with
    /// `keys` keys of each kind. Peer ids differ from store ids, so that confusing them fails.
    pub fn new(
        (stores, replicas): (usize, usize),
        (regions, groups): (usize, usize),
        keys: u64,
    ) -> Layout {
        let regions = regions.clamp(1, LETTERS.len());
        let groups = groups.clamp(regions, LETTERS.len());
        let border = |at: usize| {
            let inner = at > 0 && at < regions;
            if inner { encoded(BORDERS[at - 1]) } else { Bytes::new() }
        };
        let made = (0..regions).map(|at| {
            let id = 2 * (at as u64 + 1);
            let peer = |store: usize| 100 * id + store as u64 + 11;
            let members = (0..replicas).map(|n| (at + n) % stores);
            region(id, (border(at), border(at + 1)), members, peer)
        });
        let mut names: Vec<Bytes> = Vec::new();
        for letter in &LETTERS[..groups] {
            for kind in [KeyKind::Plain, KeyKind::Deletable, KeyKind::Appended] {
                let name = |n| Bytes::from(format!("{letter}{}{n}", kind.letter()));
                names.extend((0..keys).map(name));
            }
        }
        names.sort();
        Layout {
            regions: made.collect(),
            keys: names,
            groups,
            transactional: Vec::new(),
            common_part: "",
        }
    }

    /// Gives the keys long common prefixes, and has regions split at any bytes.
    pub fn with_common_prefixes(self) -> Layout {
        let longer = |key: &Bytes| [&key[..2], COMMON_PART.as_bytes(), &key[2..]].concat().into();
        Layout { keys: self.keys.iter().map(longer).collect(), common_part: COMMON_PART, ..self }
    }

    /// One region over the whole key space, with peer ids equal to store ids, as in TinyKV's tests.
    pub fn single(stores: usize) -> Layout {
        let members = 0..stores;
        let region = region(2, (Bytes::new(), Bytes::new()), members, |store| store as u64 + 1);
        let keys = Vec::new();
        let transactional = Vec::new();
        Layout { regions: vec![region], keys, groups: 0, transactional, common_part: "" }
    }

    pub fn keys_of(&self, group: usize, kind: KeyKind) -> Vec<Bytes> {
        let letter = LETTERS[group] as u8;
        let here = |key: &&Bytes| key.first() == Some(&letter) && KeyKind::of(key) == kind;
        self.keys.iter().filter(here).cloned().collect()
    }

    /// First letters of the keys, one per group.
    pub fn letters(&self) -> &'static [char] {
        &LETTERS[..self.groups]
    }

    /// Boundaries between keys at which regions can be split, ascending.
    pub fn split_keys(&self) -> Vec<Bytes> {
        let between = self.keys.iter().chain(&self.transactional).map(|key| encoded(key));
        let mut keys: Vec<Bytes> = BORDERS.iter().map(|key| encoded(key)).chain(between).collect();
        if !self.common_part.is_empty() {
            // In the engine, the versions of a transactional key sort on both sides of this.
            let among_versions = |key: &Bytes| [&encoded(key)[..], &[0xff; 3]].concat().into();
            keys.extend(self.transactional.iter().map(among_versions).chain(self.keys.clone()));
        }
        keys.sort();
        keys
    }
}

fn encoded(key: &[u8]) -> Bytes {
    proto::codec::encode(key)
}

fn region(
    id: u64,
    (start_key, end_key): (Bytes, Bytes),
    members: impl Iterator<Item = usize>,
    peer: impl Fn(usize) -> u64,
) -> metapb::Region {
    let peers = members.map(|store| metapb::Peer {
        id: peer(store),
        store_id: store_id(store).get(),
        ..Default::default()
    });
    metapb::Region {
        id,
        start_key,
        end_key,
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
        peers: peers.collect(),
    }
}
