//! Where backups are: a file, or a directory with one file for each save.
//!
//! A save writes a partial file, which it locks against other saves. When that is complete, it is
//! synced and renamed.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag};

use super::archive::{Header, Reader};
use super::frames::ReadError;
use super::report::shown;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg;

/// The name of a backup in a directory has its time between these.
const NAME_START: &str = "flotilla-";
const NAME_END: &str = "Z.backup";

pub(super) fn unreadable(path: &Path) -> impl FnOnce(ReadError) -> Failure {
    move |error| Failure::Input(format!("{}: {error}", shown(path)))
}

pub(super) fn unwritable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::io(format!("cannot write {}", shown(path)))(error)
}

/// Refuses a URL, with which TiKV's backup tool names a place. As a path it would mean a directory
/// that has the name of the scheme.
pub(super) fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        let text = path.to_string_lossy().into_owned();
        let url = text.split_once("://").filter(|(scheme, _)| !scheme.contains('/'));
        let advice = match url {
            None => return Ok(path),
            Some(("local" | "file", path)) if path.starts_with('/') => format!("use {path}"),
            Some(_) => {
                "use - and a pipe to or from the tool of that storage, or let it copy the files"
                    .into()
            }
        };
        Err(format!("a backup is named by a path on this machine, not by a URL: {advice}"))
    })
}

pub(super) fn read_header(path: &Path) -> Result<Header, ReadError> {
    Ok(Reader::start(File::open(path)?)?.summary.header)
}

fn partial_path(path: &Path) -> PathBuf {
    let mut name = if path.is_dir() { path.join("flotilla") } else { path.to_owned() };
    name.as_mut_os_string().push(".partial");
    name
}

/// Whether the path stands for stdin or stdout.
pub(super) fn is_pipe(path: &Path) -> bool {
    path == Path::new("-")
}

/// A pipe or device can be neither renamed nor read twice.
fn check_kind(path: &Path) -> Result<(), Failure> {
    if path.exists() && !path.is_file() && !path.is_dir() {
        let reason = "is neither a file nor a directory; - stands for a pipe";
        return Err(Failure::Usage(format!("{} {reason}", shown(path))));
    }
    Ok(())
}

/// The backup that `path` names: the file itself, or the newest one of a directory.
pub(super) fn find(path: &Path) -> Result<PathBuf, Failure> {
    check_kind(path)?;
    let partial = partial_path(path);
    if partial.exists() {
        note(&format!("warning: {} is an unfinished save; it is not used", shown(&partial)));
    }
    let missing = || Failure::NotFound(format!("there is no backup at {}", shown(path)));
    if !path.is_dir() {
        let exists = path.try_exists().map_err(Failure::io(shown(path)))?;
        return exists.then(|| path.to_owned()).ok_or_else(missing);
    }
    let mut backups = list(path).map_err(Failure::io(shown(path)))?;
    let newest = backups.pop().ok_or_else(missing)?;
    let header = read_header(&newest).map_err(unreadable(&newest))?;
    if backups.iter().flat_map(|path| read_header(path)).any(|old| !old.has_same_source(&header)) {
        let reason = "has backups of several clusters or prefixes: name one of its files";
        return Err(Failure::Usage(format!("{} {reason}", shown(path))));
    }
    Ok(newest)
}

/// The backups of a directory, the oldest first.
pub(super) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut backups = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(NAME_START) && name.ends_with(NAME_END) && path.is_file() {
            backups.push(path);
        }
    }
    backups.sort();
    Ok(backups)
}

/// The file of a save that has not finished.
pub(super) struct PartialFile {
    pub(super) file: Flock<File>,
    pub(super) path: PathBuf,
    /// The file or directory that the user has named.
    destination: PathBuf,
}

impl PartialFile {
    /// Opens or creates the partial file for `destination`, and keeps its contents.
    pub(super) fn open(destination: &Path) -> Result<PartialFile, Failure> {
        check_kind(destination)?;
        PartialFile::lock(destination).map_err(Failure::io(shown(destination)))
    }

    fn lock(named: &Path) -> io::Result<PartialFile> {
        if named.as_os_str().as_encoded_bytes().ends_with(b"/") {
            create_directory(named)?;
        }
        let destination = if named.is_symlink() { named.canonicalize()? } else { named.to_owned() };
        let path = partial_path(&destination);
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.custom_flags(OFlag::O_NOFOLLOW.bits()).open(&path)?;
        let busy = || io::Error::other("another save is writing there");
        let file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => file,
            Err((_, Errno::EWOULDBLOCK)) => return Err(busy()),
            Err((_, error)) => return Err(error.into()),
        };
        // Between opening and locking, the other save may have made this file its finished backup.
        let inode = file.metadata()?.ino();
        if !path.metadata().is_ok_and(|named| named.ino() == inode) {
            return Err(busy());
        }
        Ok(PartialFile { file, path, destination })
    }

    /// Only an earlier backup of the same data may be replaced: `save` in place of `restore` on a
    /// new cluster must not destroy the backup.
    pub(super) fn check_replacement(&self, header: &Header) -> Result<(), Failure> {
        if !self.destination.metadata().is_ok_and(|old| old.is_file() && old.len() > 0) {
            return Ok(());
        }
        let reason = match read_header(&self.destination) {
            Ok(old) if !old.has_same_source(header) => {
                "a backup of another cluster or prefix".to_owned()
            }
            Ok(old) if old.created > header.created => {
                format!("a later backup, of {}", timestamp_arg::show(old.created))
            }
            Ok(_) => return Ok(()),
            Err(error) => error.to_string(),
        };
        let name = shown(&self.destination);
        Err(Failure::Usage(format!("{name} exists ({reason}); --overwrite replaces it")))
    }

    /// Keeps the first `bytes`, and returns the file for appending.
    pub(super) fn truncate(&self, bytes: u64) -> io::Result<&File> {
        let mut file: &File = &self.file;
        file.set_len(bytes)?;
        file.seek(SeekFrom::Start(bytes))?;
        Ok(file)
    }

    /// Makes the file a backup that survives a loss of power, and returns its path.
    pub(super) fn publish(&self, created: u64) -> io::Result<PathBuf> {
        let mut path = self.destination.clone();
        if path.is_dir() {
            let time = timestamp_arg::show(created).replace(['-', ':', 'Z'], "");
            path.push(format!("{NAME_START}{time}{NAME_END}"));
        }
        self.file.sync_all()?;
        fs::rename(&self.path, &path)?;
        sync_parent(&path)?;
        Ok(path)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.file.metadata().is_ok_and(|file| file.len() == 0)
    }

    pub(super) fn remove(self) {
        // If the file cannot be removed, the next save replaces it.
        let _ = fs::remove_file(&self.path);
    }
}

/// Writes a whole file, which gets its name once it is complete and synced.
pub(super) fn write_file(
    path: &Path,
    write: impl FnOnce(&File) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let partial = PartialFile::open(path)?;
    let written = partial.truncate(0).map_err(unwritable(path)).and_then(write);
    let published = written.and_then(|()| partial.publish(0).map_err(unwritable(path)));
    published.map(drop).inspect_err(|_| partial.remove())
}

/// A file without a name in the directory for temporary files.
pub(super) fn temporary_file() -> Result<File, Failure> {
    tempfile::tempfile().map_err(unwritable_temporary)
}

pub(super) fn unwritable_temporary(error: io::Error) -> Failure {
    let dir = shown(&std::env::temp_dir());
    Failure::io(format!("cannot write a temporary file in {dir}, which TMPDIR names"))(error)
}

/// Creates a directory and its parents so that they survive a loss of power.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    let new: Vec<&Path> = path.ancestors().take_while(|dir| !dir.exists()).collect();
    fs::create_dir_all(path)?;
    new.into_iter().try_for_each(sync_parent)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(Path::new(".").join(path.parent().unwrap_or(path)))?.sync_all()
}
