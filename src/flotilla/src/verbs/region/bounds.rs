//! How the boundaries of regions are printed.
//!
//! People see the keys that they have typed. Scripts get the stored bytes, which are what
//! `region split --at` takes: a boundary between transactional keys is the encoding of a key.

use proto::metapb::Region;
use scheduler::core::{boundary_key, sentinel};

use crate::escape::show;
use crate::options::OutputFormat;
use crate::output::{Output, note};

/// Stands for the [`sentinel`].
const END: &str = "(end)";
/// A row shows this many bytes of both ends of a long boundary: neighbours often share its start.
const PART_BYTES: usize = 20;

/// The form of the boundaries in the output of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bounds {
    /// The stored bytes.
    Exact,
    /// The keys that the boundaries stand for.
    Keys,
    /// Those keys, shortened in lists, and [`END`].
    Table,
}

impl Bounds {
    /// The form for a command about regions.
    pub(crate) fn of(output: &Output) -> Bounds {
        if output.format == OutputFormat::Table { Bounds::Table } else { Bounds::Exact }
    }

    /// The form for a command about transactional keys. It prints keys into a pipe too, unless the
    /// user has chosen a format.
    pub(crate) fn for_keys(output: &Output) -> Bounds {
        if output.is_default_for_pipe() { Bounds::Keys } else { Bounds::of(output) }
    }

    /// A boundary on a line of its own; `-` if the region has none on that side.
    pub(crate) fn whole(self, boundary: &[u8]) -> String {
        match self {
            _ if boundary.is_empty() => "-".to_owned(),
            Bounds::Exact => show(boundary),
            Bounds::Table if *boundary == sentinel() => END.to_owned(),
            Bounds::Keys | Bounds::Table => show(&boundary_key(boundary)),
        }
    }

    /// A boundary in a row of a list.
    pub(crate) fn short(self, boundary: &[u8]) -> String {
        let key = boundary_key(boundary);
        if self != Bounds::Table || key.len() <= 2 * PART_BYTES + 1 {
            return self.whole(boundary);
        }
        // Moves a cut to the start of a character of UTF-8, which has at most four bytes.
        let cut = |at: usize| (at - 3..=at).rfind(|at| key[*at] & 0xc0 != 0x80).unwrap_or(at);
        format!("{}…{}", show(&key[..cut(PART_BYTES)]), show(&key[cut(key.len() - PART_BYTES)..]))
    }

    /// Explains [`END`] below a table that shows it.
    pub(super) fn explain_end<'a>(self, mut shown: impl Iterator<Item = &'a Region>) {
        let end = sentinel();
        if self == Bounds::Table && shown.any(|r| r.start_key == end || r.end_key == end) {
            note(&format!(
                "{END} is a boundary at sixteen \\xff bytes. The region above it is normally \
                 empty; it exists because some clients of TiKV cannot scan the last region."
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::codec::encode;

    use super::*;

    #[test]
    fn only_a_table_shortens_and_names_boundaries() {
        let long = format!("a{}z", "ü".repeat(4000));
        let shown = format!("a{}…{}z", "ü".repeat(9), "ü".repeat(10));
        assert_eq!(Bounds::Table.short(long.as_bytes()), shown);
        assert_eq!(Bounds::Table.short(&encode(long.as_bytes())), shown);
        assert_eq!(Bounds::Table.whole(long.as_bytes()), long);
        assert_eq!(Bounds::Exact.short(long.as_bytes()), long);
        let part = "\\x80".repeat(PART_BYTES);
        assert_eq!(Bounds::Table.short(&[0x80; 100]), format!("{part}…{part}"));
        assert_eq!(Bounds::Table.short(&sentinel()), "(end)");
        assert_eq!(Bounds::Exact.short(&sentinel()), show(&sentinel()));
        assert_eq!(Bounds::Table.short(b""), "-");
    }

    #[test]
    fn only_the_exact_form_shows_the_encoding_of_a_key() {
        let boundary = encode(b"shop/orders");
        assert_eq!(Bounds::Table.short(&boundary), "shop/orders");
        assert_eq!(Bounds::Keys.short(&boundary), "shop/orders");
        assert_eq!(Bounds::Exact.short(&boundary), r"shop/ord\xffers\0\0\0\0\0\xfa");
    }
}
