//! The ids of clusters.
//!
//! A new id contains the time of the founding. So a node that two clusters take for their member
//! can tell which was first. The ids of earlier releases are random, and count as older.

/// The highest byte of an id that has a time. The id stays positive as a signed number.
const MARK: u64 = 0x7f;
const TIME_BITS: u32 = 42;
/// These bits keep apart the clusters that are founded in the same millisecond.
const RANDOM_BITS: u32 = 14;

/// The id for a cluster that is founded at this time.
pub fn founded_at(unix_ms: u64, random: u64) -> u64 {
    let time = unix_ms % (1 << TIME_BITS);
    let distinction = random % (1 << RANDOM_BITS);
    (MARK << (TIME_BITS + RANDOM_BITS)) | (time << RANDOM_BITS) | distinction
}

/// A key by which ids sort by their age. All ids without a time have the same, lowest key.
pub fn founding_order(id: u64) -> Option<u64> {
    let has_time = id >> (TIME_BITS + RANDOM_BITS) == MARK;
    has_time.then_some(id)
}

/// Whether `id` is known to have been founded before `other`.
pub fn is_earlier(id: u64, other: u64) -> bool {
    founding_order(id) < founding_order(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_decides_and_a_random_id_is_older_than_any_time() {
        let first = founded_at(1_800_000_000_000, u64::MAX);
        let second = founded_at(1_800_000_000_001, 0);
        assert!(i64::try_from(second).is_ok());
        assert!(is_earlier(first, second));
        assert!(!is_earlier(second, first));
        assert!(!is_earlier(first, first));
        for random in [7, u64::MAX] {
            assert!(is_earlier(random, first));
            assert!(!is_earlier(first, random));
        }
        assert!(!is_earlier(7, 8));
    }
}
