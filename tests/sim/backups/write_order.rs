//! The raw writes of a drill, in the order that their client has seen.
//!
//! A backup that has a write must have all that were acknowledged before that one began. The same
//! holds for those that were acknowledged before its timestamp, whose transactions it has.

use std::collections::BTreeSet;

use backup::format::Section;
use bytes::Bytes;

use super::contents::Contents;
use crate::call::Call;
use crate::time::Nanos;

#[derive(Debug)]
pub(super) struct RawWrite {
    pub(super) call: Call,
    pub(super) began: Nanos,
    /// Without an acknowledgement, the write may take effect at any later time, or never.
    pub(super) acknowledged: Option<Nanos>,
}

impl RawWrite {
    /// The state in which the write leaves a key, if it changes that key.
    fn effect_on(&self, own: &Bytes) -> Option<Option<&Bytes>> {
        match &self.call {
            Call::Put { key, value } if key == own => Some(Some(value)),
            Call::Delete { key } if key == own => Some(None),
            Call::DeleteRange { start, end } if start <= own && own < end => Some(None),
            _ => None,
        }
    }

    fn is_acknowledged_before(&self, time: Nanos) -> bool {
        self.acknowledged.is_some_and(|acknowledged| acknowledged < time)
    }
}

/// Describes a write that a backup lacks. No two puts have the same value, and `moment` is the time
/// at which the timestamp of the backup's raw data was handed out.
pub(super) fn find_missing(
    writes: &[RawWrite],
    backup: &Contents,
    moment: Nanos,
) -> Option<String> {
    let found = |key: &Bytes| backup.data.get(&(Section::Raw, key.clone()));
    let mut keys = BTreeSet::new();
    let mut horizon = moment;
    for write in writes {
        if let Call::Put { key, value } = &write.call
            && key.starts_with(&backup.header.prefix)
        {
            keys.insert(key);
            if found(key) == Some(value) {
                horizon = horizon.max(write.began);
            }
        }
    }
    keys.into_iter().find_map(|key| {
        let of_key = || writes.iter().filter(|write| write.effect_on(key).is_some());
        let required = of_key().rfind(|write| write.is_acknowledged_before(horizon))?;
        let mut not_earlier = of_key().filter(|it| !it.is_acknowledged_before(required.began));
        let is_explained = not_earlier.any(|write| write.effect_on(key) == Some(found(key)));
        (!is_explained).then(|| {
            format!("raw {key:?} is {:?} as of {horizon}, and lacks {required:?}", found(key))
        })
    })
}
