//! Invariants that hold in every snapshot, so that a read of all keys can be checked at once.
//!
//! - *Accounts*: transfers do not change the sum.
//! - *Pairs*: at least one key of a pair is on. This needs transactions that lock what they read.
//!   If they only read it, snapshot isolation allows write skew.
//! - *Index*: it has one entry for each row, and no other.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

pub fn check_sum(balances: impl IntoIterator<Item = i64>, total: i64) -> Result<(), String> {
    let sum: i64 = balances.into_iter().sum();
    match sum == total {
        true => Ok(()),
        false => Err(format!("the sum of the accounts is {sum}, not {total}")),
    }
}

/// `on` tells for both keys of each pair whether they are on.
pub fn check_pairs(on: impl IntoIterator<Item = [bool; 2]>) -> Result<(), String> {
    match on.into_iter().position(|pair| pair == [false, false]) {
        None => Ok(()),
        Some(index) => Err(format!("both keys of pair {index} are off")),
    }
}

/// `rows` are the values by row; `entries` the values and rows in the index.
pub fn check_index(
    rows: &BTreeMap<Bytes, u64>,
    entries: &BTreeSet<(u64, Bytes)>,
) -> Result<(), String> {
    let expected: BTreeSet<(u64, Bytes)> =
        rows.iter().map(|(row, value)| (*value, row.clone())).collect();
    match expected == *entries {
        true => Ok(()),
        false => Err(format!("the index has {entries:?}, but the rows need {expected:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;

    #[test]
    fn wrong_sum_is_found() {
        assert_eq!(check_sum([5, -5, 0], 0), Ok(()));
        assert_fails(check_sum([5, -4, 0], 0), "the sum of the accounts is 1, not 0");
    }

    #[test]
    fn pair_with_both_keys_off_is_found() {
        assert_eq!(check_pairs([[true, false], [true, true]]), Ok(()));
        assert_fails(check_pairs([[true, false], [false, false]]), "both keys of pair 1 are off");
    }

    #[test]
    fn missing_and_extra_index_entries_are_found() {
        let row = Bytes::from_static(b"r");
        let rows = BTreeMap::from([(row.clone(), 1)]);
        assert_eq!(check_index(&rows, &BTreeSet::from([(1, row.clone())])), Ok(()));
        assert_fails(check_index(&rows, &BTreeSet::new()), "the index has {}");
        assert_fails(
            check_index(&rows, &BTreeSet::from([(1, row.clone()), (2, row)])),
            "the index has {(1, b\"r\"), (2, ",
        );
    }
}
