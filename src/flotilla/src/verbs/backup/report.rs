//! What the backup verbs print: notices, progress bars, and the description of a backup.

use std::path::Path;

use admin::text;
use backup::format::{Section, Summary};
use backup::list::{Listed, Span};
use backup::verify::Verified;
use backup::{Notice, Observer, Progress};
use client::timestamp::{LOGICAL_BITS, physical_ms};
use indicatif::ProgressBar;
use serde_json::{Value, json};

use crate::escape::show;
use crate::failure::Failure;
use crate::output::{Output, Record, note};
use crate::progress;

/// Shows on stderr what a command does.
pub(super) struct Stderr;

impl Observer for Stderr {
    fn notice(&self, notice: Notice<'_>) {
        match notice {
            Notice::BaseSaved(path, summary) => note_fields(path, summary),
            _ => note(&notice.to_string()),
        }
    }

    fn progress(&self, action: &'static str, length: u64) -> Box<dyn Progress> {
        let template = "{prefix} {bar:32} {percent:>3}%  {msg}  {elapsed}, about {eta} left";
        Box::new(Bar(progress::bar(Some(length.max(1)), template).with_prefix(action)))
    }
}

/// A bar on a terminal, which is removed when it is dropped.
struct Bar(ProgressBar);

impl Progress for Bar {
    /// Never shows 100 %: only the result says that the work is complete.
    fn set(&self, position: u64, keys: u64) {
        self.0.set_position(position.min(self.0.length().unwrap_or(0).saturating_mul(99) / 100));
        if keys > 0 {
            self.0.set_message(format!("{} keys", text::count(keys)));
        }
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

pub(super) fn print(output: &Output, path: &Path, summary: &Summary) -> Result<(), Failure> {
    let (fields, json) = describe(path, summary, physical_ms(summary.header.timestamp));
    output.fields(&fields, &json)
}

pub(super) fn print_verified(output: &Output, backup: &Verified) -> Result<(), Failure> {
    let (fields, json) = describe(&backup.path, &backup.summary, backup.wall_ms);
    output.fields(&fields, &json)
}

pub(super) fn print_list(output: &Output, listed: &[Listed]) -> Result<(), Failure> {
    let header = ["from", "until", "last timestamp", "path", "ended because"];
    output.records(&header, listed.iter().map(list_record).collect())
}

fn list_record(Listed { path, span }: &Listed) -> Record {
    let Span { moments, wall_ms, end } = span;
    let from = wall_time(*wall_ms.start());
    let until = wall_time(*wall_ms.end());
    let json = json!({
        "from": from,
        "until": until,
        "first_timestamp": moments.start().to_string(),
        "last_timestamp": moments.end().to_string(),
        "path": path.to_string_lossy(),
        "ended_because": end,
    });
    let reason = text::line(end.as_deref().unwrap_or("-"));
    Record { cells: vec![from, until, moments.end().to_string(), text::path(path), reason], json }
}

fn wall_time(unix_ms: u64) -> String {
    text::time(unix_ms << LOGICAL_BITS)
}

/// Describes a backup on stderr, where stdout is not free for that.
pub(super) fn note_fields(path: &Path, summary: &Summary) {
    let (fields, _) = describe(path, summary, physical_ms(summary.header.timestamp));
    fields.iter().for_each(|(name, value)| note(&format!("{name}: {value}")));
}

fn describe(path: &Path, summary: &Summary, wall_ms: u64) -> (Vec<(&'static str, String)>, Value) {
    let header = &summary.header;
    let time = wall_time(wall_ms);
    let mut fields = vec![
        ("file", text::path(path)),
        ("size", text::size(summary.file_bytes())),
        ("cluster", header.cluster_id.to_string()),
        ("as of", format!("{time} ({})", header.timestamp)),
    ];
    fields.extend((!header.prefix.is_empty()).then(|| ("prefix", show(&header.prefix))));
    let revoked = Vec::from_iter(summary.revocations.names.iter().map(String::as_str));
    if !revoked.is_empty() {
        fields.push(("revoked", text::line(&revoked.join(", "))));
    }
    let mut json = json!({
        "file": path.to_string_lossy(),
        "file_bytes": summary.file_bytes(),
        "cluster_id": header.cluster_id.to_string(),
        "timestamp": header.timestamp.to_string(),
        "time": time,
        "prefix": show(&header.prefix),
        "revoked": revoked,
    });
    for (section, totals) in Section::ALL.into_iter().zip(summary.totals) {
        let checksum = format!("{:08x}", totals.checksum);
        if section <= Section::Raw || totals.keys > 0 {
            let keys = text::count(totals.keys);
            let size = text::size(totals.bytes);
            let unit = if totals.keys == 1 { "key" } else { "keys" };
            fields.push((section.name(), format!("{keys} {unit}, {size}, checksum {checksum}")));
        }
        json[section.name()] =
            json!({ "keys": totals.keys, "bytes": totals.bytes, "checksum": checksum });
    }
    if summary.keys() == 0 && !header.prefix.is_empty() {
        note(&format!(
            "warning: no key has the prefix '{}' in raw or transactional data",
            show(&header.prefix)
        ));
    }
    (fields, json)
}
