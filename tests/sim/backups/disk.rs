//! The disk of a machine that keeps backups: one directory, used by one command at a time.
//!
//! A loss of power keeps the names as they were at some moment since the last sync of the
//! directory. Of a file that was not synced, it keeps the synced contents or a part of the new
//! ones.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use backup::files::{File, Files, Kind, Publishing, Renames, Versioned};

use crate::executor::lock;
use crate::rng::Rng;

pub(super) const DIRECTORY: &str = "backups";

/// The number of each file that has a name.
type Names = BTreeMap<PathBuf, usize>;

#[derive(Default)]
struct Contents {
    current: Vec<u8>,
    synced: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskFault {
    /// One change fails.
    Error,
    /// The command is killed before a change, so all further ones fail too.
    Kill,
    /// The storage is unreachable for this many calls. The first one may still take effect.
    Away { calls: u64, takes_effect: bool },
}

#[derive(Default)]
struct State {
    files: Vec<Contents>,
    names: Names,
    /// The names before each of their changes since the last sync of the directory.
    earlier_names: Vec<Names>,
    /// A fault, and the number of changes that succeed before it.
    planned: Option<(DiskFault, u64)>,
    /// Whether the command is killed right after its next rename.
    kills_after_rename: bool,
    occurred: Option<DiskFault>,
    /// The new names that nobody has taken yet.
    published: Vec<PathBuf>,
    /// The note of the lock, if the disk stands for a bucket that keeps versions.
    lock_note: Option<String>,
}

impl State {
    fn create(&mut self) -> usize {
        self.files.push(Contents::default());
        self.files.len() - 1
    }

    /// Fails while the storage is away.
    fn reach(&mut self) -> io::Result<()> {
        if let Some(DiskFault::Away { calls: calls @ 1.., .. }) = &mut self.occurred {
            *calls -= 1;
            return Err(ErrorKind::HostUnreachable.into());
        }
        Ok(())
    }

    fn change_names(&mut self) -> &mut Names {
        self.earlier_names.push(self.names.clone());
        &mut self.names
    }
}

#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<State>>);

impl Disk {
    pub(super) fn with_versions() -> Disk {
        Disk(Arc::new(Mutex::new(State { lock_note: Some(String::new()), ..State::default() })))
    }

    pub(super) fn plan_fault(&self, fault: DiskFault, after_changes: u64) {
        lock(&self.0).planned = Some((fault, after_changes));
    }

    /// Leaves a name that is not durable, which a kill at a random change does too rarely.
    pub(super) fn kill_after_next_rename(&self) {
        lock(&self.0).kills_after_rename = true;
    }

    pub(super) fn was_killed_after_rename(&self) -> bool {
        let state = lock(&self.0);
        state.kills_after_rename && state.occurred == Some(DiskFault::Kill)
    }

    /// The planned fault, once it has occurred.
    pub(super) fn fault(&self) -> Option<DiskFault> {
        lock(&self.0).occurred
    }

    pub(super) fn heal(&self) {
        let mut state = lock(&self.0);
        state.planned = None;
        state.kills_after_rename = false;
        state.occurred = None;
    }

    pub(super) fn lose_power(&self, rng: &mut Rng) {
        let mut state = lock(&self.0);
        let mut moments = std::mem::take(&mut state.earlier_names);
        moments.push(state.names.clone());
        state.names = rng.pick(&moments).clone();
        for file in state.files.iter_mut().filter(|file| file.current != file.synced) {
            if rng.chance(700) {
                let kept = rng.between(0, file.current.len() as u64) as usize;
                file.synced = file.current[..kept].to_vec();
            }
            file.current = file.synced.clone();
        }
    }

    /// The files that have got their names since the last call.
    pub(super) fn take_published(&self) -> Vec<PathBuf> {
        std::mem::take(&mut lock(&self.0).published)
    }

    pub(super) fn complete_files(&self) -> Vec<PathBuf> {
        let is_complete = |path: &&PathBuf| path.extension().is_none_or(|it| it != "partial");
        lock(&self.0).names.keys().filter(is_complete).cloned().collect()
    }

    /// Makes a change or a sync, unless a fault prevents it.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> io::Result<T> {
        let mut state = lock(&self.0);
        let mut fails = state.occurred == Some(DiskFault::Kill);
        match state.planned.take() {
            Some((fault, 0)) => {
                state.occurred = Some(fault);
                if let DiskFault::Away { takes_effect: true, .. } = fault {
                    let outcome = change(&mut state);
                    return state.reach().map(|()| outcome);
                }
                fails = true;
            }
            Some((fault, changes)) => state.planned = Some((fault, changes - 1)),
            None => {}
        }
        state.reach()?;
        if fails { Err(ErrorKind::StorageFull.into()) } else { Ok(change(&mut state)) }
    }

    fn handle(&self, number: usize) -> Arc<dyn File> {
        Arc::new(OpenFile { disk: self.clone(), number })
    }
}

impl Files for Disk {
    fn kind(&self, path: &Path) -> io::Result<Kind> {
        let state = lock(&self.0);
        Ok(match state.names.get(path) {
            Some(number) => Kind::File(state.files[*number].current.len() as u64),
            None if path == Path::new(DIRECTORY) => Kind::Directory,
            None => Kind::Missing,
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<(String, u64)>> {
        if !self.is_directory(directory) {
            return Err(ErrorKind::NotADirectory.into());
        }
        let mut state = lock(&self.0);
        state.reach()?;
        // No caller may rely on an ascending order.
        let entries = state.names.iter().rev().filter_map(|(path, number)| {
            let name = path.file_name()?.to_str()?.to_owned();
            Some((name, state.files[*number].current.len() as u64))
        });
        Ok(entries.collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        lock(&self.0).reach()?;
        let number = *lock(&self.0).names.get(path).ok_or(ErrorKind::NotFound)?;
        Ok(self.handle(number))
    }

    fn publishing(&self) -> Publishing<'_> {
        Publishing::ByRename(self)
    }

    fn lock_directory(&self, _: &Path) -> io::Result<Box<dyn Send>> {
        Ok(Box::new(()))
    }

    fn temporary(&self) -> io::Result<Arc<dyn File>> {
        Ok(self.handle(self.change(State::create)?))
    }

    fn temporary_directory(&self) -> PathBuf {
        DIRECTORY.into()
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        assert!(self.is_directory(path), "the disk has one directory");
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change(|state| state.change_names().remove(path))?.ok_or(ErrorKind::NotFound)?;
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        assert!(self.is_directory(path), "the disk has one directory");
        self.change(|state| state.earlier_names.clear())
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn versioned(&self) -> Option<&dyn Versioned> {
        lock(&self.0).lock_note.is_some().then_some(self)
    }
}

impl Versioned for Disk {
    fn set_lock_note(&self, note: String) {
        lock(&self.0).lock_note = Some(note);
    }

    fn lock_note(&self, _: &Path) -> io::Result<String> {
        Ok(lock(&self.0).lock_note.clone().unwrap_or_default())
    }
}

impl Renames for Disk {
    fn follow_link(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }

    fn open_locked(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        if self.kind(path)? == Kind::Missing {
            self.change(|state| {
                let number = state.create();
                state.change_names().insert(path.to_owned(), number);
            })?;
        }
        self.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|state| {
            let names = state.change_names();
            let number = names.remove(from).ok_or(ErrorKind::NotFound)?;
            names.insert(to.to_owned(), number);
            state.published.push(to.to_owned());
            if state.kills_after_rename {
                state.occurred = Some(DiskFault::Kill);
            }
            Ok(())
        })?
    }
}

struct OpenFile {
    disk: Disk,
    number: usize,
}

impl File for OpenFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = lock(&self.disk.0);
        state.files[self.number].current.get(offset as usize..).unwrap_or_default().read(buffer)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.disk.change(|state| {
            let contents = &mut state.files[self.number].current;
            let range = offset as usize..offset as usize + bytes.len();
            contents.resize(contents.len().max(range.end), 0);
            contents[range].copy_from_slice(bytes);
            bytes.len()
        })
    }

    fn size(&self) -> io::Result<u64> {
        Ok(lock(&self.disk.0).files[self.number].current.len() as u64)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.disk.change(|state| state.files[self.number].current.resize(size as usize, 0))
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.change(|state| {
            let file = &mut state.files[self.number];
            file.synced = file.current.clone();
        })
    }
}
