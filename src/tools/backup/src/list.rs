//! Lists what can be restored from a file or a directory. It reads only the headers of the files.

use std::path::{Path, PathBuf};

use admin::text;
use bytes::Bytes;
use client::timestamp::physical_ms;

use crate::continuous::Directory;
pub use crate::continuous::coverage::Span;
use crate::error::{Error, Result};
use crate::files::Kind;
use crate::format::KeyRange;
use crate::host::Host;
use crate::notice::Notice;
use crate::{location, loss};

/// Moments that can be restored.
#[derive(Clone, Debug)]
pub struct Listed {
    /// The directory of the continuous backup, or the file of a single save.
    pub path: PathBuf,
    /// A single save has one moment.
    pub span: Span,
}

/// The moments at which the keys with this prefix are restorable, the oldest first.
pub async fn list(host: &Host, path: PathBuf, prefix: Bytes) -> Result<Vec<Listed>> {
    host.in_background(move |host| list_path(host, &path, &KeyRange::prefix(&prefix))).await
}

fn list_path(host: &Host, path: &Path, keys: &KeyRange) -> Result<Vec<Listed>> {
    let files = &*host.files;
    let mut listed = Vec::new();
    if files.kind(path).map_err(Error::io(path))? != Kind::Directory {
        return Ok(vec![single_save(host, location::find(host, path)?)?]);
    }
    if let Some(mut directory) = Directory::find(&host.files, path)? {
        let spans = directory.restorable_spans(host, keys)?;
        listed.extend(spans.into_iter().map(|span| Listed { path: path.to_owned(), span }));
    }
    for save in location::list(files, path).map_err(Error::io(path))? {
        match single_save(host, save) {
            Err(error @ Error::Unreadable(_)) => host.notice(Notice::FileLeftOut(&error)),
            found => listed.push(found?),
        }
    }
    if listed.is_empty() {
        return Err(Error::NotFound(format!("{} has no restorable moment", text::path(path))));
    }
    listed.sort_by_key(|one| *one.span.moments.start());
    Ok(listed)
}

fn single_save(host: &Host, path: PathBuf) -> Result<Listed> {
    let header = location::read_header(&*host.files, &path).map_err(Error::unreadable(&path))?;
    let wall_ms = physical_ms(header.timestamp);
    let end = loss::after_save(&*host.files, &path)?;
    let span =
        Span { moments: header.timestamp..=header.timestamp, wall_ms: wall_ms..=wall_ms, end };
    Ok(Listed { path, span })
}
