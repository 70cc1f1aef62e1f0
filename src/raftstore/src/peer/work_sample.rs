//! Finds where in a region its work lies: on both sides of a boundary, or at a key that keeps
//! moving.

use bytes::Bytes;
use proto::internalpb::work::Focus;

use crate::scan::split_key_of_sample;
use crate::work::{SAMPLE_KEYS_MAX, SAMPLE_STRIDE};

/// A sample with fewer keys says nothing of where the work lies.
const SAMPLE_KEYS_MIN: usize = 24;

/// Keys in the order of their requests. Each stands for the same amount of work.
///
/// A full sample drops every second key and doubles its stride, so it spans all of its time.
#[derive(Debug)]
pub(super) struct WorkSample {
    keys: Vec<Bytes>,
    stride: u64,
    /// The work after which the next key is taken.
    until_next: u64,
}

impl Default for WorkSample {
    fn default() -> Self {
        Self { keys: Vec::new(), stride: SAMPLE_STRIDE, until_next: SAMPLE_STRIDE }
    }
}

impl WorkSample {
    pub(super) fn add(&mut self, key: &[u8], mut work: u64) {
        while work >= self.until_next {
            work -= self.until_next;
            // The key is copied, because the sample would keep its whole message in memory.
            self.keys.push(Bytes::copy_from_slice(key));
            if self.keys.len() == SAMPLE_KEYS_MAX {
                self.keys = self.keys.iter().step_by(2).cloned().collect();
                self.stride = self.stride.saturating_mul(2);
            }
            self.until_next = self.next_gap();
        }
        self.until_next -= work;
    }

    /// The gaps vary around the stride. Equal gaps could always hit the same one of several keys
    /// that a client uses in turn.
    fn next_gap(&self) -> u64 {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        let scrambled = (self.keys.len() as u64).wrapping_mul(GOLDEN_RATIO) >> 16;
        self.stride / 2 + scrambled % self.stride
    }

    pub(super) fn is_informative(&self) -> bool {
        self.keys.len() >= SAMPLE_KEYS_MIN
    }

    pub(super) fn focus(&self) -> Option<Focus> {
        if !self.is_informative() {
            return None;
        }
        self.halving_key()
            .map(Focus::HalvingKey)
            .or_else(|| self.moving_key().map(Focus::MovingKey))
    }

    /// The older and the newer half of the keys.
    fn halves(&self) -> (&[Bytes], &[Bytes]) {
        self.keys.split_at(self.keys.len() / 2)
    }

    /// A boundary that divides both the older and the newer requests. Ascending keys have none:
    /// after a split, all their requests would go to one part.
    fn halving_key(&self) -> Option<Bytes> {
        let (older, newer) = self.halves();
        let divides = |keys: &[Bytes], boundary: &Bytes| {
            let below = keys.iter().filter(|key| *key < boundary).count();
            (keys.len()..=3 * keys.len()).contains(&(4 * below))
        };
        let is_lasting = |boundary: &Bytes| divides(older, boundary) && divides(newer, boundary);
        split_key_of_sample(self.keys.clone(), is_lasting)
    }

    /// The newest key, if nearly all newer keys lie on one side of the middle of the older ones.
    fn moving_key(&self) -> Option<Bytes> {
        let (older, newer) = self.halves();
        let earlier = median(older);
        let above = newer.iter().filter(|key| *key > earlier).count();
        let below = newer.iter().filter(|key| *key < earlier).count();
        newer.last().filter(|_| 8 * above.max(below) >= 7 * newer.len()).cloned()
    }
}

fn median(keys: &[Bytes]) -> &Bytes {
    let mut sorted: Vec<&Bytes> = keys.iter().collect();
    sorted.sort_unstable();
    sorted[sorted.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::READ_REQUEST;

    /// The focus of 20,000 requests. The function gives the key and the work of each.
    fn focus(request: impl Fn(u64) -> (u64, u64)) -> Option<Focus> {
        let mut sample = WorkSample::default();
        for (key, work) in (0..20_000).map(request) {
            sample.add(format!("{key:06}").as_bytes(), work);
        }
        assert!(sample.keys.len() < SAMPLE_KEYS_MAX);
        sample.focus()
    }

    fn assert_halved_within(focus: Option<Focus>, low: &str, high: &str) {
        let Some(Focus::HalvingKey(key)) = &focus else { panic!("{focus:?}") };
        assert!(low.as_bytes() < &key[..] && &key[..] < high.as_bytes(), "{key:?}");
    }

    #[test]
    fn the_halving_key_follows_the_work_and_not_the_number_of_requests() {
        let scattered = |number: u64| number * 7919 % 1000;
        let gets = focus(|number| (scattered(number), READ_REQUEST));
        assert_halved_within(gets, "000350", "000650");
        let with_scans = focus(|number| match scattered(number) {
            key @ 900.. => (key, 100 * READ_REQUEST),
            key => (key, READ_REQUEST),
        });
        assert_halved_within(with_scans, "000900", "000990");
    }

    #[test]
    fn keys_that_are_used_in_turn_are_all_sampled() {
        let focus = focus(|number| (number % 2 * 500, SAMPLE_STRIDE / 16));
        assert_halved_within(focus, "000000", "000501");
    }

    #[test]
    fn ascending_and_descending_keys_have_no_halving_key() {
        for focus in [focus(|number| (number, 5000)), focus(|number| (99_999 - number, 5000))] {
            assert!(matches!(focus, Some(Focus::MovingKey(_))), "{focus:?}");
        }
    }

    #[test]
    fn a_key_with_nearly_all_of_the_work_is_neither_halved_nor_moving() {
        let focus = focus(|number| (if number % 10 == 0 { number % 1000 } else { 500 }, 5000));
        assert_eq!(focus, None);
    }

    #[test]
    fn little_work_has_no_focus() {
        assert_eq!(focus(|number| (number % 1000, 10)), None);
    }
}
