//! A reader that steps from key to key finds the same versions as a seek of each key. Few simulated
//! requests have enough keys for such a walk, so the keys of every read are also read in this way.

use super::Failure;
use txn::mvcc::MvccReader;
use txn::{Key, RegionSnapshot, TimeStamp};

pub fn check(view: &RegionSnapshot, keys: &[Key]) -> Result<(), Failure> {
    if keys.len() < 2 {
        return Ok(());
    }
    let mut walker = MvccReader::for_keys(view, usize::MAX);
    for key in keys {
        let walked = walker.version_at(key, TimeStamp::MAX).ok();
        let sought = MvccReader::new(view).version_at(key, TimeStamp::MAX).ok();
        if walked != sought {
            let what = format!("for {key} of {keys:?}, a walk finds {walked:?}, a seek {sought:?}");
            return Err(Failure::new("a walk finds what seeks find", what));
        }
    }
    Ok(())
}
