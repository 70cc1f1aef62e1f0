//! A request for given keys costs engine steps in proportion to the histories of these keys,
//! whatever was written or deleted beside them.

use super::Failure;
use engine::mem::{MemEngine, ReadCost};
use engine::{Cf, Engine, KeyRange};
use txn::Key;
use txn::mvcc::TOMBSTONES_MAX;

/// How often a request may read everything that is stored for a key.
const PASSES_MAX: u64 = 6;
/// A key takes one get for its lock and one for its value.
const GETS: u64 = 2;

/// Runs `request`, which reads the current state of `engine`, and checks its cost. Requests that
/// name no keys are not checked.
pub fn check<T>(
    engine: &MemEngine,
    (name, keys): (&str, &[Key]),
    request: impl FnOnce() -> T,
) -> (T, Result<(), Failure>) {
    let before = engine.read_cost();
    let result = request();
    let cost = engine.read_cost() - before;
    // Several keys share an iterator, which may pass a few tombstones of other keys.
    let shared = if keys.len() > 1 { TOMBSTONES_MAX } else { 0 };
    let mut allowed = ReadCost::default();
    for history in keys.iter().map(|key| history(engine, key)) {
        allowed.steps += PASSES_MAX * (history.steps + GETS + shared);
        allowed.tombstones += PASSES_MAX * (history.tombstones + shared);
    }
    if keys.is_empty() || (cost.steps <= allowed.steps && cost.tombstones <= allowed.tombstones) {
        return (result, Ok(()));
    }
    let what = format!("a {name} of {keys:?} has {cost:?}, and may have {allowed:?}");
    (result, Err(Failure::new("I17 a request costs what its keys hold", what)))
}

/// The cost of reading all write records of a key once.
fn history(engine: &MemEngine, key: &Key) -> ReadCost {
    let before = engine.read_cost();
    let snapshot = engine.snapshot();
    let mut records =
        snapshot.iter(Cf::Write, KeyRange::new(key.encoded().clone(), key.successor()));
    let mut is_valid = records.seek_to_first();
    while is_valid == Ok(true) {
        is_valid = records.next();
    }
    engine.read_cost() - before
}
