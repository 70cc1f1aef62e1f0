//! Where single saves are: in a file, or in a directory with one file for each save.

use std::io;
use std::path::{Path, PathBuf};

use admin::text;

use crate::error::{Error, Result};
use crate::files::{Cursor, Files, Kind, Publishing};
use crate::format::{Header, ReadError, Reader};
use crate::host::Host;
use crate::notice::Notice;

/// The name of a backup in a directory has its time between these.
const NAME_START: &str = "flotilla-";
const NAME_END: &str = "Z.backup";

/// The name of a file ends with this until it is complete.
pub(crate) const PARTIAL_SUFFIX: &str = ".partial";

/// The file that a save to `destination` writes first.
pub(crate) fn partial_path(files: &dyn Files, destination: &Path) -> PathBuf {
    let mut path = destination.to_owned();
    if files.is_directory(destination) {
        path.push("flotilla");
    }
    path.as_mut_os_string().push(PARTIAL_SUFFIX);
    path
}

/// The file in `directory` for a save that has begun at the timestamp `created`.
pub(crate) fn path_in(directory: &Path, created: u64) -> PathBuf {
    let time = text::time(created).replace(['-', ':', 'Z'], "");
    directory.join(format!("{NAME_START}{time}{NAME_END}"))
}

/// Refuses a pipe or a device, which can be neither renamed nor read twice.
pub(crate) fn check_kind(files: &dyn Files, path: &Path) -> Result {
    if matches!(files.kind(path), Ok(Kind::Other)) {
        let reason = "is neither a file nor a directory; - stands for a pipe";
        return Err(Error::Usage(format!("{} {reason}", text::path(path))));
    }
    Ok(())
}

/// Opens a backup, and reads its header.
pub(crate) fn open(
    files: &dyn Files,
    path: &Path,
) -> std::result::Result<Reader<Cursor>, ReadError> {
    Reader::start(Cursor::new(&files.open(path)?))
}

pub(crate) fn read_header(
    files: &dyn Files,
    path: &Path,
) -> std::result::Result<Header, ReadError> {
    Ok(open(files, path)?.summary.header)
}

/// The backup that `path` names: the file itself, or the newest one of a directory.
pub(crate) fn find(host: &Host, path: &Path) -> Result<PathBuf> {
    let files = &*host.files;
    if let Publishing::ByRename(_) = files.publishing() {
        check_kind(files, path)?;
        let partial = partial_path(files, path);
        if files.kind(&partial).is_ok_and(|kind| kind != Kind::Missing) {
            host.notice(Notice::PartialFileIgnored(&partial));
        }
    }
    let found = match files.kind(path).map_err(Error::io(path))? {
        Kind::Missing => None,
        Kind::Directory => newest_in(files, path)?,
        Kind::File(_) | Kind::Other => Some(path.to_owned()),
    };
    found.ok_or_else(|| Error::NotFound(format!("there is no backup at {}", text::path(path))))
}

fn newest_in(files: &dyn Files, directory: &Path) -> Result<Option<PathBuf>> {
    let mut backups = list(files, directory).map_err(Error::io(directory))?;
    let Some(newest) = backups.pop() else { return Ok(None) };
    let header = read_header(files, &newest).map_err(Error::unreadable(&newest))?;
    for older in &backups {
        match read_header(files, older) {
            Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::HostUnreachable => {
                return Err(Error::io(older)(error));
            }
            Ok(other) if !other.has_same_source(&header) => {
                let reason = "has backups of several clusters or prefixes: name one of its files";
                return Err(Error::Usage(format!("{} {reason}", text::path(directory))));
            }
            _ => {}
        }
    }
    Ok(Some(newest))
}

/// The single saves in a directory, the oldest first.
pub(crate) fn list(files: &dyn Files, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names = files.list(directory)?;
    names.retain(|(name, _)| name.starts_with(NAME_START) && name.ends_with(NAME_END));
    names.sort();
    let paths = names.iter().map(|(name, _)| directory.join(name));
    // An object store lists only files.
    if let Publishing::ByUpload(_) = files.publishing() {
        return Ok(paths.collect());
    }
    Ok(paths.filter(|path| matches!(files.kind(path), Ok(Kind::File(_)))).collect())
}
