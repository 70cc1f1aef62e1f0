//! I2, log matching (Raft thesis fig. 3.2, §3.5): if two logs contain an entry with the same index
//! and term, they are identical up to that entry.

use super::Failure;

/// A log entry, with a digest of its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub term: u64,
    /// Digest of type and data.
    pub content: u64,
}

/// Terms never decrease along a log: an entry that replaces another one removes all that follow.
pub fn check_terms(region: u64, log: &[Position]) -> Result<(), Failure> {
    let Some(pair) = log.windows(2).find(|pair| pair[1].term < pair[0].term) else { return Ok(()) };
    let what = format!("the term decreases in a log of region {region}: {pair:?}");
    Err(Failure::new("I2 log matching", what))
}

/// Compares two logs of a region. Both are contiguous, and may be compacted at different indexes.
pub fn check(region: u64, left: &[Position], right: &[Position]) -> Result<(), Failure> {
    let (Some(first), Some(other)) = (left.first(), right.first()) else { return Ok(()) };
    let start = first.index.max(other.index);
    let common = |log: &'_ [Position]| {
        let skipped = log.partition_point(|position| position.index < start);
        log[skipped..].to_vec()
    };
    let pairs: Vec<_> = common(left).into_iter().zip(common(right)).collect();
    let Some(agreed) = pairs.iter().rposition(|(a, b)| a.term == b.term) else { return Ok(()) };
    match pairs[..=agreed].iter().find(|(a, b)| a != b) {
        None => Ok(()),
        Some((a, b)) => {
            let what = format!(
                "two logs of region {region} have a later entry in common, but differ here: {a:?} \
                 {b:?}"
            );
            Err(Failure::new("I2 log matching", what))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;

    fn log(first: u64, terms: &[u64]) -> Vec<Position> {
        let position = |(n, term): (usize, &u64)| Position {
            index: first + n as u64,
            term: *term,
            content: *term,
        };
        terms.iter().enumerate().map(position).collect()
    }

    #[test]
    fn logs_may_differ_only_after_the_last_common_term() {
        assert_eq!(check(1, &log(1, &[1, 1, 2]), &log(1, &[1, 1, 3, 3])), Ok(()));
        assert_eq!(check(1, &log(3, &[2, 2]), &log(1, &[1, 1, 2])), Ok(()));
        assert_fails(check(1, &log(1, &[1, 2, 3]), &log(1, &[1, 1, 3])), "I2 log matching");
        let mut other = log(1, &[1, 2]);
        other[1].content = 9;
        assert_fails(check(1, &log(1, &[1, 2]), &other), "I2 log matching");
    }
}
