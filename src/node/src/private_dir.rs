//! Keeps the data directories of servers and playgrounds from the other users of a machine.
//!
//! The directory itself is closed to them, and so is each directory with data in it. The second
//! step is all that protects the data in a directory that must stay as it is: the root of a volume
//! that belongs to another user, or a *shared* directory such as `/tmp` or a home directory.

use std::fs::{self, DirEntry, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use nix::sys::stat::{Mode, umask};
use slog::{Logger, warn};

use crate::error::Error;

const GROUP_AND_OTHERS: u32 = 0o077;
const STICKY: u32 = 0o1000;
/// The directories with users' data in a data directory, up to the first `-` or `.` of their names.
const DATA: [&str; 6] = ["db", "snapshots", "store", "scheduler", "member", "replaced"];
/// The other directories that do not make a data directory a shared one.
const EXPECTED: [&str; 3] = ["certs", "certificates", "lost+found"];

/// Closes the directory of a server, and makes every file private that this process creates later.
pub fn close_for_server(dir: &Path, log: &Logger) {
    close_new_files();
    close(dir, |problem| warn!(log, "{problem}"));
}

/// Creates the directory of a server that writes files before it has a log. Those are private too.
pub(crate) fn create(dir: &Path) -> Result<(), Error> {
    close_new_files();
    fs::create_dir_all(dir).map_err(Error::file(dir))
}

fn close_new_files() {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
}

/// Closes a directory, if it exists. What cannot be closed is reported and still used, because
/// some file systems have no modes.
pub fn close(dir: &Path, report: impl Fn(&str)) {
    // A directory that cannot be read is reported by whoever opens the data in it.
    let Ok(entries) = fs::read_dir(dir) else { return };
    let subdirs: Vec<DirEntry> = entries.flatten().filter(|entry| entry.path().is_dir()).collect();
    let is_shared = dir.metadata().is_ok_and(|metadata| metadata.mode() & STICKY != 0)
        || subdirs.iter().any(|entry| !is_among(entry, &DATA) && !is_among(entry, &EXPECTED));
    let data = subdirs.iter().filter(|entry| is_among(entry, &DATA)).map(DirEntry::path);
    // In a shared directory, anybody may have made a link.
    let data = data.filter(|path| !(is_shared && path.is_symlink()));
    for path in data.chain((!is_shared).then(|| dir.to_owned())) {
        match remove_rights_of_others(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                report(&format!("cannot close {} to other users: {error}", path.display()));
            }
            _ => {}
        }
    }
}

fn is_among(entry: &DirEntry, names: &[&str]) -> bool {
    let name = entry.file_name();
    name.to_string_lossy().split(['-', '.']).next().is_some_and(|start| names.contains(&start))
}

fn remove_rights_of_others(path: &Path) -> io::Result<()> {
    let mode = path.metadata()?.mode();
    match mode & GROUP_AND_OTHERS {
        0 => Ok(()),
        _ => fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the modes of a directory and of its subdirectories after it was closed.
    fn modes_after_close(mode: u32, subdirs: &[&str]) -> Vec<u32> {
        let dir = tempfile::tempdir().unwrap();
        let paths = Vec::from_iter([""].iter().chain(subdirs).map(|name| dir.path().join(name)));
        for path in &paths {
            fs::create_dir_all(path).unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        }
        fs::set_permissions(dir.path(), Permissions::from_mode(mode)).unwrap();
        close(dir.path(), |problem| panic!("{problem}"));
        paths.iter().map(|path| path.metadata().unwrap().mode() & 0o7777).collect()
    }

    #[test]
    fn a_directory_and_its_data_are_closed() {
        let modes = modes_after_close(0o775, &["db", "store-2", "member.etcd", "lost+found"]);
        assert_eq!(modes, [0o700, 0o700, 0o700, 0o700, 0o755]);
    }

    #[test]
    fn of_a_shared_directory_only_the_data_are_closed() {
        assert_eq!(modes_after_close(0o1777, &["db"]), [0o1777, 0o700]);
        assert_eq!(modes_after_close(0o755, &["db", "dbus"]), [0o755, 0o700, 0o755]);
    }
}
