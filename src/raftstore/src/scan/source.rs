//! The input of a size check: the rows of one family, or the engine's samples of them.

use std::collections::VecDeque;

use engine::{Cf, Iter, Sample, Snapshot};
use proto::metapb;

use crate::keys;
use crate::msg::Amount;

/// A source is on a row or a sample until [`Source::advance`] returns false.
pub(super) enum Source<'a> {
    Rows(Cf, Box<dyn Iter + 'a>),
    Samples(Cf, VecDeque<Sample>),
}

impl<'a> Source<'a> {
    /// Opens the families that have data in `region`. With a `step`, the engine may supply a
    /// sample for each such amount.
    pub(super) fn open_all(
        engine: &'a dyn Snapshot,
        region: &metapb::Region,
        step: Option<Amount>,
    ) -> engine::Result<Vec<Self>> {
        let mut sources = Vec::new();
        for (cf, range) in keys::data_ranges(region) {
            if let Some(step) = step
                && let Some(samples) = engine.sample(cf, &range, step.bytes, step.keys)?
            {
                if !samples.is_empty() {
                    sources.push(Source::Samples(cf, samples.into()));
                }
                continue;
            }
            let mut iter = engine.iter(cf, range);
            if iter.seek_to_first()? {
                sources.push(Source::Rows(cf, iter));
            }
        }
        Ok(sources)
    }

    pub(super) fn is_sampled(&self) -> bool {
        matches!(self, Source::Samples(..))
    }

    pub(super) fn position(&self) -> &[u8] {
        match self {
            Source::Rows(cf, iter) => keys::position(*cf, iter.key()),
            Source::Samples(cf, samples) => keys::position(*cf, &samples[0].key),
        }
    }

    /// The data at this position, and the bytes of the largest row that is known among them.
    pub(super) fn amount_and_largest_row(&self) -> (Amount, u64) {
        match self {
            Source::Rows(cf, iter) => {
                let bytes = (keys::region_key(*cf, iter.key()).len() + iter.value().len()) as u64;
                (Amount { bytes, keys: 1 }, bytes)
            }
            Source::Samples(cf, samples) => {
                let sample = &samples[0];
                // The engine also counts the tag before each raw key.
                let tag_bytes =
                    (sample.key.len() - keys::region_key(*cf, &sample.key).len()) as u64;
                let bytes = sample.bytes.saturating_sub(sample.rows * tag_bytes);
                (Amount { bytes, keys: sample.rows }, sample.row_bytes_max - tag_bytes)
            }
        }
    }

    pub(super) fn advance(&mut self) -> engine::Result<bool> {
        match self {
            Source::Rows(_, iter) => iter.next(),
            Source::Samples(_, samples) => {
                samples.pop_front();
                Ok(!samples.is_empty())
            }
        }
    }
}
