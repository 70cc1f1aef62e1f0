//! Files that are read and replaced as a whole.

use std::io::{ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::files::{Cursor, Files};
use crate::partial_file::write_file;

/// A longer file is cut, and so is found damaged.
const BYTES_MAX: u64 = 64 << 20;

/// Returns `None` if the file does not exist.
pub(crate) fn read(files: &dyn Files, path: &Path) -> Result<Option<Vec<u8>>> {
    let mut contents = Vec::new();
    let opened = files.open(path);
    match opened.and_then(|file| Cursor::new(&file).take(BYTES_MAX).read_to_end(&mut contents)) {
        Ok(_) => Ok(Some(contents)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io(path)(error)),
    }
}

pub(crate) fn write(files: &Arc<dyn Files>, path: &Path, contents: &[u8]) -> Result {
    write_file(files, path, |output| output.cursor().write_all(contents).map_err(output.error()))
}
