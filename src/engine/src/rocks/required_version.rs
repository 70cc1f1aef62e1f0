//! Records in a database the oldest version of this program that may open it.
//!
//! The record is an empty column family whose name is a sentence. Every release lists the families
//! before it changes a file, and refuses an unknown one by name. So even a release that knows of no
//! such record leaves the directory alone, and tells its user why.

use rocksdb::{BlockBasedOptions, Options};

const BEFORE_VERSION: &str = "needs Flotilla ";
const AFTER_VERSION: &str = " or later";

pub(super) fn family_name([major, minor, patch]: [u16; 3]) -> String {
    format!("{BEFORE_VERSION}{major}.{minor}.{patch}{AFTER_VERSION}")
}

/// The family never has a row, so it needs no cache.
pub(super) fn family_options() -> Options {
    let mut table = BlockBasedOptions::default();
    table.disable_cache();
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options
}

/// The version that a family records, if it is such a record.
pub(super) fn recorded_by(family: &str) -> Option<[u16; 3]> {
    parse(family.strip_prefix(BEFORE_VERSION)?.strip_suffix(AFTER_VERSION)?.split('.'))
}

/// Whether this program has that version or a later one.
pub(super) fn is_met(required: [u16; 3]) -> bool {
    let own = env!("CARGO_PKG_VERSION").split(['.', '-', '+']).take(3);
    parse(own) >= Some(required)
}

fn parse<'a>(numbers: impl Iterator<Item = &'a str>) -> Option<[u16; 3]> {
    let numbers: Option<Vec<u16>> = numbers.map(|number| number.parse().ok()).collect();
    numbers?.try_into().ok()
}
