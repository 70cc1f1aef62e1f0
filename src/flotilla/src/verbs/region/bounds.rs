//! The boundaries of regions in tables. The other formats are for scripts, and print them exactly.

use proto::metapb::Region;
use scheduler::core::sentinel;

use crate::escape::show;
use crate::options::OutputFormat;
use crate::output::note;
use crate::verbs::format;

/// Stands for the [`sentinel`].
const END: &str = "(end)";
/// A row shows this many bytes of both ends of a long boundary: neighbours often share its start.
const PART_BYTES: usize = 20;

/// A boundary on a line of its own.
pub(crate) fn whole(key: &[u8], output: OutputFormat) -> String {
    match output == OutputFormat::Table && *key == sentinel() {
        true => END.to_owned(),
        false => format::bound(key),
    }
}

/// A boundary in a row of a list.
pub(crate) fn short(key: &[u8], output: OutputFormat) -> String {
    if output != OutputFormat::Table || key.len() <= 2 * PART_BYTES + 1 {
        return whole(key, output);
    }
    // Moves a cut to the start of a character of UTF-8, which has at most four bytes.
    let cut = |at: usize| (at - 3..=at).rfind(|at| key[*at] & 0xc0 != 0x80).unwrap_or(at);
    format!("{}…{}", show(&key[..cut(PART_BYTES)]), show(&key[cut(key.len() - PART_BYTES)..]))
}

/// Explains [`END`] below a table that shows it.
pub(super) fn explain_end<'a>(mut shown: impl Iterator<Item = &'a Region>, output: OutputFormat) {
    let end = sentinel();
    if output == OutputFormat::Table && shown.any(|r| r.start_key == end || r.end_key == end) {
        note(&format!(
            "{END} is a boundary at sixteen \\xff bytes. The region above it is normally empty; it \
             exists because some clients of TiKV cannot scan the last region."
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_table_shortens_and_names_boundaries() {
        let long = format!("a{}z", "ü".repeat(4000));
        let shown = format!("a{}…{}z", "ü".repeat(9), "ü".repeat(10));
        assert_eq!(short(long.as_bytes(), OutputFormat::Table), shown);
        assert_eq!(whole(long.as_bytes(), OutputFormat::Table), long);
        assert_eq!(short(long.as_bytes(), OutputFormat::Plain), long);
        let part = "\\x80".repeat(PART_BYTES);
        assert_eq!(short(&[0x80; 100], OutputFormat::Table), format!("{part}…{part}"));
        assert_eq!(short(&sentinel(), OutputFormat::Table), "(end)");
        assert_eq!(short(&sentinel(), OutputFormat::Csv), show(&sentinel()));
        assert_eq!(short(b"", OutputFormat::Table), "-");
    }
}
