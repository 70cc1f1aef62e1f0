//! Reads the directory of a running database.
//!
//! RocksDB deletes obsolete files on a thread of its own, also right after it has opened. So a file
//! that was listed may be gone before it is read.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The contents of files by their names.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// The files as they were at one moment, which two equal readings show.
pub(crate) fn read_files(directory: &Path) -> Files {
    loop {
        if let Some(files) = read_once(directory)
            && read_once(directory).as_ref() == Some(&files)
        {
            return files;
        }
    }
}

/// Returns `None` if a file is deleted meanwhile.
fn read_once(directory: &Path) -> Option<Files> {
    let paths = fs::read_dir(directory).expect("a directory").map(|e| e.expect("an entry").path());
    let name = |path: &Path| path.file_name().expect("a name").to_string_lossy().into_owned();
    let read = |path: &Path| match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        content => Some(content.expect("readable")),
    };
    paths.filter(|path| path.is_file()).map(|path| Some((name(&path), read(&path)?))).collect()
}
