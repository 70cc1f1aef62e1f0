//! What single saves and restores do about a loss of data in the cluster.
//!
//! A backup from after a recovery is valid, but may be empty. So the last save before a loss is
//! never replaced, and a restore does not take a later backup unless the operator has chosen it.

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin::text;
use proto::flotillapb::HistoryResponse;

use crate::error::{Error, Result, unless_damaged};
use crate::files::{Cursor, Files, Kind};
use crate::format::Header;
use crate::notice::Loss;
use crate::partial_file::write_file;
use crate::{breaks, location, small_file};

/// In a directory of saves, a file with this suffix says which loss has followed a save.
const NOTE_SUFFIX: &str = ".loss";
const COPY_BUFFER_BYTES: usize = 1 << 20;

/// Is called before a save to `destination` is published. If a loss has followed the previous save,
/// keeps that one under another name, or notes the loss beside it.
pub(crate) fn keep_previous_save(
    files: &Arc<dyn Files>,
    destination: &Path,
    new: &Header,
    history: &HistoryResponse,
) -> Result<Option<Loss>> {
    if breaks::loss_after(history, 0, &new.prefix).is_none() {
        return Ok(None);
    }
    let kind = files.kind(destination).map_err(Error::io(destination))?;
    let candidates = match kind {
        Kind::Directory => location::list(&**files, destination).map_err(Error::io(destination))?,
        _ => vec![destination.to_owned()],
    };
    let Some((previous, old)) = newest_of_same_source(&**files, candidates, new)? else {
        return Ok(None);
    };
    let Some(found) = breaks::loss_after(history, old.created, &new.prefix) else {
        return Ok(None);
    };

    let reason = format!("the cluster had {}", breaks::describe(&found));
    let kept = if kind == Kind::Directory {
        let note = format!("{reason}\n");
        small_file::write(files, &with_suffix(&previous, NOTE_SUFFIX), note.as_bytes())?;
        previous
    } else {
        let time = text::time(old.created).replace(['-', ':'], "");
        let copy_path = with_suffix(destination, &format!(".before-loss-{time}"));
        copy(files, destination, &copy_path)?;
        copy_path
    };
    Ok(Some(Loss { reason, before: text::path(&kept), age_ms: 0 }))
}

/// The last of `saves` that is a backup of the same keys as `new`, with its header.
fn newest_of_same_source(
    files: &dyn Files,
    saves: Vec<PathBuf>,
    new: &Header,
) -> Result<Option<(PathBuf, Header)>> {
    for path in saves.into_iter().rev() {
        if let Some(header) = header_of(files, &path)?
            && header.has_same_source(new)
        {
            return Ok(Some((path, header)));
        }
    }
    Ok(None)
}

/// The last loss between the saves of a directory, whose newest has begun at `newest`.
pub(crate) fn among_saves(
    files: &dyn Files,
    directory: &Path,
    newest: u64,
) -> Result<Option<Loss>> {
    let saves = location::list(files, directory).map_err(Error::io(directory))?;
    for (save, next) in saves.iter().zip(saves.iter().skip(1)).rev() {
        if let Some(reason) = after_save(files, save)? {
            let first_after = header_of(files, next)?.map_or(newest, |header| header.created);
            let age_ms = text::age_ms(first_after, newest);
            return Ok(Some(Loss { reason, before: text::path(save), age_ms }));
        }
    }
    Ok(None)
}

/// The loss that is noted beside a save.
pub(crate) fn after_save(files: &dyn Files, save: &Path) -> Result<Option<String>> {
    let note = small_file::read(files, &with_suffix(save, NOTE_SUFFIX))?;
    Ok(note.map(|note| String::from_utf8_lossy(&note).trim_end().to_owned()))
}

/// Returns `None` if the file is missing or no backup.
fn header_of(files: &dyn Files, path: &Path) -> Result<Option<Header>> {
    unless_damaged(location::read_header(files, path).map_err(Error::unreadable(path)))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.to_owned();
    path.as_mut_os_string().push(suffix);
    path
}

fn copy(files: &Arc<dyn Files>, from: &Path, to: &Path) -> Result {
    let file = files.open(from).map_err(Error::io(from))?;
    let mut input = BufReader::with_capacity(COPY_BUFFER_BYTES, Cursor::new(&file));
    write_file(files, to, |output| {
        io::copy(&mut input, &mut output.cursor()).map(drop).map_err(output.error())
    })
}
