//! The data directory of a playground: who uses it, and what in it may be deleted.
//!
//! The file [`MANIFEST`] names the entries that playgrounds have created. Only these are ever
//! deleted, because `--data-dir` may be any directory of the user. A running playground holds a
//! POSIX lock on that file, as RocksDB does on the file `LOCK` of each of its processes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use node::Error;
use serde::{Deserialize, Serialize};

use super::registry;
use crate::dirs;

const MANIFEST: &str = "flotilla-playground.json";
/// The directory of the certificates of `--tls`.
pub(crate) const CERTIFICATES: &str = "certs";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Manifest {
    /// The nodes or schedulers of the last start.
    endpoints: Vec<String>,
    /// The names in the directory that playgrounds have created.
    created_entries: BTreeSet<String>,
    created_directory: bool,
}

/// A data directory that no other playground can use while this value exists.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) path: PathBuf,
    /// The locked manifest. Closing any other handle of it in this process would end the lock.
    file: File,
    manifest: Manifest,
    /// Whether the directory is deleted when this value is dropped.
    is_temporary: bool,
}

impl DataDir {
    pub(crate) fn lock_default() -> Result<DataDir, Error> {
        let problem = match default_path().map(|path| DataDir::lock(&path)) {
            None => "there is no home directory".to_owned(),
            Some(Err(error @ Error::Io { .. })) => error.to_string(),
            Some(locked) => return locked,
        };
        Err(Error::Failed(format!("{problem}: pass --data-dir, or --ephemeral to keep no data")))
    }

    pub(crate) fn temporary() -> Result<DataDir, Error> {
        // A killed playground with the same process id may have left its data.
        let name = |number| format!("flotilla-playground-{}-{number}", std::process::id());
        let paths = (0_u64..).map(|number| std::env::temp_dir().join(name(number)));
        // Another user may create a directory of that name at any moment.
        let mut attempts = paths.map(|path| (fs::create_dir(&path).map_err(|e| e.kind()), path));
        let found = attempts.find(|(created, _)| *created != Err(ErrorKind::AlreadyExists));
        // If the creation has failed, `lock` repeats it with the parents, and reports its error.
        let (_, path) = found.expect("the numbers do not end");
        let mut dir = DataDir::lock(&path)?;
        dir.manifest.created_directory = true;
        dir.is_temporary = true;
        Ok(dir)
    }

    /// Creates the directory if it is missing, and locks it.
    pub(crate) fn lock(path: &Path) -> Result<DataDir, Error> {
        let failed = || Error::file(path);
        let mut manifest = initial_manifest(path);
        fs::create_dir_all(path).map_err(failed())?;
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let mut file = options.open(path.join(MANIFEST)).map_err(failed())?;
        // Other errors mean that the file system has no locks, and then RocksDB does not start.
        if let Err(Errno::EAGAIN | Errno::EACCES) = fcntl(&file, FcntlArg::F_SETLK(&whole_file())) {
            let running = inspect(path).map_or("it is in use".to_owned(), |found| found.user());
            return Err(Error::DirectoryInUse(format!("{}: {running}", path.display())));
        }
        let mut text = Vec::new();
        file.read_to_end(&mut text).map_err(failed())?;
        if let Ok(saved) = serde_json::from_slice(&text) {
            manifest = saved;
        }
        Ok(DataDir { path: path.to_owned(), file, manifest, is_temporary: false })
    }

    /// Records a start that is about to create or use these entries, and lists the directory for
    /// `playground ls`.
    pub(crate) fn record_start(
        &mut self,
        endpoints: Vec<String>,
        entries: Vec<String>,
    ) -> Result<(), Error> {
        // An earlier release kept no manifest. The processes that are continued are its own.
        // After a recorded start, a directory of the user has a database and a log, too.
        let is_first_start = self.manifest.endpoints.is_empty();
        let is_continued = |name: &str| {
            let process = name.strip_suffix(".log").unwrap_or(name);
            is_first_start
                && self.path.join(process).join("db").is_dir()
                && self.path.join(format!("{process}.log")).is_file()
        };
        let is_own =
            |name: &String| self.path.join(name).symlink_metadata().is_err() || is_continued(name);
        let own: Vec<String> = entries.into_iter().filter(is_own).collect();
        self.manifest.created_entries.extend(own);
        self.manifest.endpoints = endpoints;
        self.save().map_err(Error::file(&self.path.join(MANIFEST)))?;
        registry::add_data_dir(&self.path);
        Ok(())
    }

    fn save(&self) -> io::Result<()> {
        let text = serde_json::to_vec_pretty(&self.manifest)?;
        self.file.write_all_at(&text, 0)?;
        self.file.set_len(text.len() as u64)
    }

    /// Deletes what playgrounds have created. Returns whether the directory has other entries.
    pub(crate) fn delete(self) -> io::Result<bool> {
        for entry in self.manifest.entries(&self.path)? {
            // Neither call follows a symbolic link.
            match entry.symlink_metadata()?.is_dir() {
                true => fs::remove_dir_all(entry)?,
                false => fs::remove_file(entry)?,
            }
        }
        fs::remove_file(self.path.join(MANIFEST))?;
        registry::remove_data_dir(&self.path);
        let is_empty = fs::read_dir(&self.path)?.next().is_none();
        if is_empty && self.manifest.created_directory {
            fs::remove_dir(&self.path)?;
        }
        Ok(!is_empty)
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.is_temporary {
            registry::remove_data_dir(&self.path);
            let _ = fs::remove_dir_all(&self.path);
            return;
        }
        // A start that has failed has not created all its entries, and the user may create them.
        let entries = &mut self.manifest.created_entries;
        let path = &self.path;
        if entries.extract_if(.., |name| path.join(name).symlink_metadata().is_err()).count() > 0 {
            let _ = self.save();
        }
    }
}

impl Manifest {
    /// The created entries that exist. Names come from the listing, so none leads elsewhere.
    fn entries(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let names = names(dir)?.into_iter().filter(|name| self.created_entries.contains(name));
        Ok(names.map(|name| dir.join(name)).collect())
    }
}

/// The directory of a playground without `--data-dir`.
pub(crate) fn default_path() -> Option<PathBuf> {
    Some(dirs::data_dir()?.join("playground"))
}

/// The manifest of a directory that has none. Only playgrounds use the default directory, so what
/// has one of their names there is of an earlier release.
fn initial_manifest(path: &Path) -> Manifest {
    let default = default_path().and_then(|default| default.canonicalize().ok());
    if default.is_none() || path.canonicalize().ok() != default {
        return Manifest { created_directory: !path.exists(), ..Manifest::default() };
    }
    let is_own = |name: &String| {
        let process = name.strip_suffix(".log").unwrap_or(name).split_once('-');
        name == CERTIFICATES
            || matches!(process, Some(("store" | "scheduler", n)) if n.parse::<u16>().is_ok())
    };
    let created_entries = names(path).unwrap_or_default().into_iter().filter(is_own).collect();
    Manifest { created_entries, ..Manifest::default() }
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    fs::read_dir(dir)?.map(|entry| entry.map(name)).collect()
}

/// A data directory as other processes see it.
#[derive(Debug)]
pub struct Inspected {
    /// The path of the directory.
    pub path: PathBuf,
    /// The playground, or else a server, that uses it.
    pub pid: Option<i32>,
    /// The nodes or schedulers of the playground that runs in it; empty if none does.
    pub endpoints: Vec<String>,
    /// The disk space of what playgrounds have created.
    pub bytes: u64,
}

impl Inspected {
    /// Who uses the directory.
    pub fn user(&self) -> String {
        let pid = self.pid.unwrap_or_default();
        match self.endpoints.join(",").as_str() {
            "" => format!("process {pid} is using this directory"),
            endpoints => format!("a playground is running in it, at {endpoints} (pid {pid})"),
        }
    }
}

/// Fails with [`ErrorKind::NotFound`] if the directory is not that of a playground.
pub(crate) fn inspect(path: &Path) -> io::Result<Inspected> {
    let manifest = match fs::read(path.join(MANIFEST)) {
        // A playground that is starting may not have written it yet.
        Ok(text) => serde_json::from_slice(&text).unwrap_or_else(|_| initial_manifest(path)),
        Err(error) => {
            let manifest = initial_manifest(path);
            if error.kind() != ErrorKind::NotFound || manifest.created_entries.is_empty() {
                return Err(error);
            }
            manifest
        }
    };
    let entries = manifest.entries(path)?;
    let bytes = entries.iter().map(|entry| disk_bytes(entry)).sum();
    let mut pid = lock_holder(&path.join(MANIFEST))?;
    let endpoints = if pid.is_some() { manifest.endpoints } else { Vec::new() };
    for entry in entries.iter().filter(|entry| entry.is_dir()) {
        for lock in ["db/LOCK", "store/db/LOCK"] {
            pid = pid.or(lock_holder(&entry.join(lock))?);
        }
    }
    Ok(Inspected { path: path.to_owned(), pid, endpoints, bytes })
}

/// Files that disappear meanwhile count as empty.
fn disk_bytes(path: &Path) -> u64 {
    let Ok(metadata) = path.symlink_metadata() else { return 0 };
    let entries = metadata.is_dir().then(|| fs::read_dir(path).ok()).flatten();
    let inside = entries.into_iter().flatten().flatten().map(|entry| disk_bytes(&entry.path()));
    metadata.blocks() * 512 + inside.sum::<u64>()
}

/// The other process that has locked a file.
fn lock_holder(path: &Path) -> io::Result<Option<i32>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut lock = whole_file();
    fcntl(&file, FcntlArg::F_GETLK(&mut lock))?;
    Ok((lock.l_type != libc::F_UNLCK as libc::c_short).then_some(lock.l_pid))
}

fn whole_file() -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}
