//! The *rows* of the gateways: the transactional keys in which they keep the data of etcd's API.
//!
//! The rows are only a part of the keys under a gateway's prefix. So a key such as `etcd/version`,
//! which a program has stored before the prefix was reserved, stays the program's.
//! `src/etcd/src/core/keys.rs` says what each row holds, and `src/server/src/kv/gateway_rows` who
//! may use them.
//!
//! A range is `[start, end)` in user keys, and an empty end is unbounded.

use bytes::Bytes;

use crate::keys::{prefix_end, successor};

/// The prefix of the gateways, unless their settings name another one.
pub const DEFAULT_PREFIX: &str = "etcd/";

/// The rows, relative to the prefix. One that ends with a slash stands for all keys that begin so.
const ROWS: [&str; 12] = [
    "accounts", "applied", "checked", "d/", "deletion", "k/", "l/", "m/", "s/", "t/", "trimmed",
    "x/",
];

/// The start and the end of a range.
pub type Bounds = (Bytes, Bytes);

/// Whether a key is a row of the gateways with this prefix.
pub fn is_row(prefix: &[u8], key: &[u8]) -> bool {
    let Some(relative) = key.strip_prefix(prefix) else { return false };
    ROWS.iter().any(|row| match row.ends_with('/') {
        true => relative.starts_with(row.as_bytes()),
        false => relative == row.as_bytes(),
    })
}

/// The ranges that hold the rows of a prefix, in ascending order.
pub fn ranges(prefix: &[u8]) -> impl Iterator<Item = Bounds> {
    ROWS.iter().map(move |row| {
        let start = Bytes::from([prefix, row.as_bytes()].concat());
        let end = if row.ends_with('/') { prefix_end(&start) } else { successor(&start) };
        (start, end)
    })
}

/// Whether a range has some key with the prefix.
pub fn overlaps_prefix(prefix: &[u8], start: &[u8], end: &[u8]) -> bool {
    let first = prefix.max(start);
    first.starts_with(prefix) && (end.is_empty() || first < end)
}

/// Whether a range has some row of the prefix.
pub fn overlaps_rows(prefix: &[u8], start: &[u8], end: &[u8]) -> bool {
    let overlaps = |(first, after): Bounds| start < &after[..] && (end.is_empty() || first < *end);
    overlaps_prefix(prefix, start, end) && ranges(prefix).any(overlaps)
}

/// The length of a prefix that all keys of a range share. A range *names* the prefixes up to this
/// length. It is the longest such prefix, unless that ends with the byte 0xff.
pub fn shared_prefix_bytes(start: &[u8], end: &[u8]) -> u32 {
    let equal = start.iter().zip(end).take_while(|(one, other)| one == other).count();
    let ends_with_prefix = match (start.get(equal), &end[equal..]) {
        (Some(byte), [last]) => byte.checked_add(1) == Some(*last),
        _ => false,
    };
    u32::try_from(equal + usize::from(ends_with_prefix)).unwrap_or(u32::MAX)
}

/// Whether all keys of a range begin with the prefix.
pub fn names_prefix(prefix: &[u8], start: &[u8], end: &[u8]) -> bool {
    start.starts_with(prefix) && shared_prefix_bytes(start, end) as usize >= prefix.len()
}

/// The parts of a range that lie outside of all `holes`, in ascending order.
pub fn without((mut start, end): Bounds, holes: impl Iterator<Item = Bounds>) -> Vec<Bounds> {
    let is_before_end = |key: &Bytes| end.is_empty() || *key < end;
    let mut holes = Vec::from_iter(holes.filter(|(first, _)| is_before_end(first)));
    holes.sort_unstable();
    let mut parts = Vec::new();
    for (first, after) in holes {
        if start < first {
            parts.push((start.clone(), first));
        }
        if after.is_empty() {
            return parts;
        }
        start = start.max(after);
    }
    if is_before_end(&start) {
        parts.push((start, end));
    }
    parts
}

/// The parts of a range that have no row of these prefixes, in ascending order.
pub fn without_rows(range: Bounds, prefixes: &[Bytes]) -> Vec<Bounds> {
    without(range, prefixes.iter().flat_map(|prefix| ranges(prefix)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 14] = [
        "",
        "a",
        "e/",
        "e/accounts",
        "e/accounts2",
        "e/k",
        "e/k/",
        "e/k/e/k/a",
        "e/k0",
        "e/l/1",
        "e/version",
        "e/x/z",
        "e0",
        "z",
    ];

    fn contains((start, end): &Bounds, key: &str) -> bool {
        *start <= *key.as_bytes() && (end.is_empty() || *end > *key.as_bytes())
    }

    #[test]
    fn the_parts_of_a_range_have_all_its_keys_but_the_rows() {
        let rows = Vec::from_iter(KEYS.into_iter().filter(|key| is_row(b"e/", key.as_bytes())));
        assert_eq!(rows, ["e/accounts", "e/k/", "e/k/e/k/a", "e/l/1", "e/x/z"]);
        for (start, end) in KEYS.iter().flat_map(|start| KEYS.map(|end| (*start, end))) {
            let range = (Bytes::from(start), Bytes::from(end));
            let parts = without_rows(range.clone(), &["e/k/e/".into(), "e/".into()]);
            for key in KEYS {
                let expected = contains(&range, key) && !rows.contains(&key);
                let count = parts.iter().filter(|part| contains(part, key)).count();
                assert_eq!(count, usize::from(expected), "{key} in {range:?}");
            }
            let has_lost_keys = contains(&range, start) && parts != [range.clone()];
            assert_eq!(overlaps_rows(b"e/", &range.0, &range.1), has_lost_keys, "{range:?}");
        }
    }

    #[test]
    fn only_a_range_within_a_prefix_names_it() {
        for (start, end, expected) in [
            ("etcd/", "etcd0", true),
            ("etcd/k/a", "etcd/l", true),
            ("etcd/k", "etcd0", true),
            ("etcd/", "etcd00", false),
            ("etcd/", "etcd1", false),
            ("etcd/k", "", false),
            ("etc", "etd", false),
            ("etcd", "etcd0", false),
        ] {
            let is_named = names_prefix(b"etcd/", start.as_bytes(), end.as_bytes());
            assert_eq!(is_named, expected, "{start}..{end}");
        }
    }
}
