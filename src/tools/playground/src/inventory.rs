//! Lists and deletes the data of this user's playgrounds.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use node::{Error, Notify};

use super::data_dir::{self, DataDir, Inspected};
use super::registry;

/// Inspects the directory of a playground. It is an error if a process uses it.
pub fn inspect_stopped(dir: &Path) -> Result<Inspected, Error> {
    let shown = dir.display();
    match dir.canonicalize().and_then(|path| data_dir::inspect(&path)) {
        Ok(found) if found.pid.is_none() => Ok(found),
        Ok(found) => {
            Err(Error::DirectoryInUse(format!("{shown}: {}; stop it first", found.user())))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(Error::NotFound(format!("{shown} is not the data directory of a playground")))
        }
        Err(error) => Err(Error::io(shown.to_string())(error)),
    }
}

/// The directories that playgrounds have used and that still have their data, ordered by path.
pub fn all(notify: Notify) -> Vec<Inspected> {
    let default = data_dir::default_path().and_then(|path| path.canonicalize().ok());
    let paths: BTreeSet<PathBuf> = registry::data_dirs().into_iter().chain(default).collect();
    let inspect = |path: PathBuf| match data_dir::inspect(&path) {
        Ok(found) => Some(found),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            notify(&format!("warning: {}: {error}", path.display()));
            None
        }
    };
    paths.into_iter().filter_map(inspect).collect()
}

/// Deletes what playgrounds have created in a directory, unless a process uses it. Returns whether
/// the directory has other entries, which are kept.
pub fn delete(dir: &Path) -> Result<bool, Error> {
    inspect_stopped(dir)?;
    DataDir::lock(dir)?.delete().map_err(Error::file(dir))
}
