//! The progress bar of the backup verbs, and the description of a backup that they print.

use std::path::Path;

pub(super) use admin::text::path as shown;
use indicatif::ProgressBar;
use serde_json::{Value, json};

use super::archive::{Section, Summary};
use crate::escape::show;
use crate::failure::Failure;
use crate::output::{Output, note};
use crate::verbs::format;
use crate::{progress, timestamp_arg};

/// A bar on a terminal, which is removed when it is dropped.
pub(super) struct Progress(ProgressBar);

impl Progress {
    /// `length` may be an estimate.
    pub(super) fn new(action: &'static str, length: u64) -> Progress {
        let template = "{prefix} {bar:32} {percent:>3}%  {msg}  {elapsed}";
        Progress(progress::bar(Some(length.max(1)), template).with_prefix(action))
    }

    /// Never shows 100 %: only the result says that the work is complete.
    pub(super) fn set(&self, position: u64, keys: u64) {
        self.0.set_position(position.min(self.0.length().unwrap_or(0).saturating_mul(99) / 100));
        self.0.set_message(format!("{} keys", format::count(keys)));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

pub(super) fn print(output: &Output, path: &Path, summary: &Summary) -> Result<(), Failure> {
    let (fields, json) = describe(path, summary);
    output.fields(&fields, &json)
}

/// Describes a backup on stderr, where stdout is not free for that.
pub(super) fn note_fields(path: &Path, summary: &Summary) {
    describe(path, summary).0.iter().for_each(|(name, value)| note(&format!("{name}: {value}")));
}

fn describe(path: &Path, summary: &Summary) -> (Vec<(&'static str, String)>, Value) {
    let header = &summary.header;
    let time = timestamp_arg::show(header.timestamp);
    let mut fields = vec![
        ("file", shown(path)),
        ("size", format::size(summary.file.bytes)),
        ("cluster", header.cluster_id.to_string()),
        ("as of", format!("{time} ({})", header.timestamp)),
    ];
    fields.extend((!header.prefix.is_empty()).then(|| ("prefix", show(&header.prefix))));
    let mut json = json!({
        "file": path.to_string_lossy(),
        "file_bytes": summary.file.bytes,
        "cluster_id": header.cluster_id.to_string(),
        "timestamp": header.timestamp.to_string(),
        "time": time,
        "prefix": show(&header.prefix),
    });
    for (section, totals) in Section::ALL.into_iter().zip(summary.totals) {
        let checksum = format!("{:08x}", totals.checksum);
        if section <= Section::Raw || totals.keys > 0 {
            let (keys, size) = (format::count(totals.keys), format::size(totals.bytes));
            let unit = if totals.keys == 1 { "key" } else { "keys" };
            fields.push((section.name(), format!("{keys} {unit}, {size}, checksum {checksum}")));
        }
        json[section.name()] =
            json!({ "keys": totals.keys, "bytes": totals.bytes, "checksum": checksum });
    }
    if summary.keys() == 0 && !header.prefix.is_empty() {
        note(&format!("warning: no key has the prefix '{}'", show(&header.prefix)));
    }
    (fields, json)
}
