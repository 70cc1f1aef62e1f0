//! The file system of this machine. Locks are those of `flock`, which end with their process.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::fcntl::OFlag;

use crate::files::{File, Files, Kind, Publishing, Renames};

/// The file system of this machine. [`Files::spawn`] needs a tokio runtime.
pub struct LocalFiles;

impl Files for LocalFiles {
    fn kind(&self, path: &Path) -> io::Result<Kind> {
        match path.metadata() {
            Ok(found) if found.is_file() => Ok(Kind::File(found.len())),
            Ok(found) if found.is_dir() => Ok(Kind::Directory),
            Ok(_) => Ok(Kind::Other),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Kind::Missing),
            Err(error) => Err(error),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<(String, u64)>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if let Ok(name) = entry.file_name().into_string() {
                // Whoever opens the file learns why its size cannot be read.
                names.push((name, entry.path().metadata().map_or(0, |found| found.len())));
            }
        }
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(fs::File::open(path)?))
    }

    fn publishing(&self) -> Publishing<'_> {
        Publishing::ByRename(self)
    }

    fn lock_directory(&self, path: &Path) -> io::Result<Box<dyn Send>> {
        let directory = fs::File::open(path)?;
        directory.try_lock()?;
        Ok(Box::new(directory))
    }

    fn temporary(&self) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(tempfile::tempfile()?))
    }

    fn temporary_directory(&self) -> PathBuf {
        std::env::temp_dir()
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let new: Vec<&Path> = path.ancestors().take_while(|dir| !dir.exists()).collect();
        fs::create_dir_all(path)?;
        new.into_iter().filter_map(Path::parent).try_for_each(|parent| self.sync_directory(parent))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        fs::File::open(Path::new(".").join(path))?.sync_all()
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }
}

impl Renames for LocalFiles {
    fn follow_link(&self, path: &Path) -> io::Result<PathBuf> {
        if path.is_symlink() { path.canonicalize() } else { Ok(path.to_owned()) }
    }

    fn open_locked(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut options = fs::File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.custom_flags(OFlag::O_NOFOLLOW.bits()).open(path)?;
        file.try_lock()?;
        // Between opening and locking, the last holder may have renamed the file.
        let inode = file.metadata()?.ino();
        if !path.metadata().is_ok_and(|named| named.ino() == inode) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }
}

impl File for fs::File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        FileExt::write_at(self, bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.set_len(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }
}
