//! Measures a region and chooses split keys.

use bytes::Bytes;
use engine::{Cf, Iter, Snapshot};

use super::boundary::{boundary_between, encoding_between, is_valid_split_key};
use super::split_keys::SplitKeyFinder;
use crate::keys;
use crate::msg::{Amount, SplitCheck, SplitChecked};

/// Reads all data of a region.
pub fn measure(check: SplitCheck, engine: &dyn Snapshot) -> engine::Result<SplitChecked> {
    let mut finder = SplitKeyFinder::default();
    // The column families are read side by side in key order, because a split key divides all of
    // them.
    let ranges = keys::data_ranges(&check.region).into_iter();
    let mut open: Vec<Open<'_>> = Vec::new();
    for (cf, range) in ranges {
        let mut iter = engine.iter(cf, range);
        if iter.seek_to_first()? {
            open.push((cf, iter));
        }
    }
    let mut row_bytes_max = 0;
    while let Some(at) = least(&open) {
        let (cf, iter) = &mut open[at];
        let key = keys::region_key(*cf, iter.key());
        let row_bytes = (key.len() + iter.value().len()) as u64;
        row_bytes_max = row_bytes_max.max(row_bytes);
        finder.add(keys::position(*cf, iter.key()), row_bytes);
        if !iter.next()? {
            open.swap_remove(at);
        }
    }
    let Amount { bytes, keys } = finder.total();
    let chosen = finder.choose(check.part_bytes, check.part_keys).into_iter();
    let (split_keys, amounts_before) =
        chosen.filter(|(key, _)| is_valid_split_key(&check.region, key)).unzip();
    Ok(SplitChecked { check, bytes, keys, row_bytes_max, split_keys, amounts_before })
}

/// A column family that is being read.
type Open<'a> = (Cf, Box<dyn Iter + 'a>);

/// Returns the iterator with the lowest key.
fn least(open: &[Open<'_>]) -> Option<usize> {
    fn key<'a>((cf, iter): &'a Open<'_>) -> &'a [u8] {
        keys::position(*cf, iter.key())
    }
    (0..open.len()).min_by(|a, b| key(&open[*a]).cmp(key(&open[*b])))
}

/// Returns a split key that divides requests for these keys about equally, or `None` if the middle
/// half of them are for one key.
pub(crate) fn split_key_of_sample(mut sample: Vec<Bytes>) -> Option<Bytes> {
    sample.sort_unstable();
    let count = sample.len();
    let mut places: Vec<usize> = (count / 4..=count - count / 4).collect();
    places.sort_by_key(|at| at.abs_diff(count / 2));
    let pairs =
        || places.iter().filter_map(|at| Some((sample.get(at.checked_sub(1)?)?, sample.get(*at)?)));
    let encoding = pairs().find_map(|(previous, next)| encoding_between(previous, next));
    encoding.or_else(|| pairs().find_map(|(previous, next)| boundary_between(previous, next)))
}
