//! What a node remembers beside the directories of its roles.
//!
//! A directory without these files is as valid as one with them, and earlier releases ignore them.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use proto::internalpb::Opening;
use serde::{Deserialize, Serialize};

use crate::error::Error;

const STATE_FILE: &str = "node.json";
/// This file exists once the node has ended because an earlier cluster has called it.
const CALLED_FILE: &str = "called_by_another_cluster";

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct State {
    /// Whether the node has started empty, and the cluster has not recorded it yet.
    pub(super) is_new: bool,
    /// The address at which its scheduler has founded a cluster that nobody had asked for.
    pub(super) founded_unasked_at: Option<String>,
    /// Whether it has ended for an earlier cluster before. If it runs, its operator wants it to.
    pub(super) has_yielded: bool,
    /// The group that a command has told it to begin, for as long as it has that scheduler.
    pub(super) founding: Option<Founding>,
    /// Whether its cluster has served only a restore when the node has last heard of it.
    pub(super) awaits_restore: bool,
    /// Whether it has yet to learn if another first member has data of etcd.
    pub(super) awaits_adoption: bool,
    /// Whether its scheduler is of a lost group, and is deleted at the next start.
    pub(super) has_lost_group: bool,
    /// The nodes that have survived the last recovery. Its command line may name none of them.
    pub(super) survivors: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Founding {
    pub(super) purpose: Purpose,
    /// The first regions wait for this many nodes.
    pub(super) nodes: u32,
    /// Whether the scheduler has its identity. Without its directory, it is then not founded again.
    pub(super) is_done: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Purpose {
    NewCluster,
    Restore,
    Recovery,
}

impl Founding {
    pub(super) const FOR_RECOVERY: Founding =
        Founding { purpose: Purpose::Recovery, nodes: 1, is_done: false };

    pub(super) fn opening(self) -> Opening {
        match self.purpose {
            Purpose::NewCluster => Opening::Open,
            Purpose::Restore => Opening::AwaitsRestore,
            Purpose::Recovery => Opening::AwaitsRecovery,
        }
    }
}

pub(super) struct StateFile {
    dir: PathBuf,
    saved: Mutex<State>,
}

impl StateFile {
    /// Refuses the directory of a cluster that was founded by mistake.
    pub(super) fn open(dir: &Path) -> Result<StateFile, Error> {
        let path = dir.join(STATE_FILE);
        let saved = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(State::default()),
            text => text.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        let saved = Mutex::new(saved.map_err(Error::file(&path))?);
        let file = StateFile { dir: dir.to_owned(), saved };
        if dir.join(CALLED_FILE).exists() { Err(file.refusal()) } else { Ok(file) }
    }

    pub(super) fn get(&self) -> State {
        self.saved.lock().clone()
    }

    /// Writes only a state that differs, so that a node with a full disk starts.
    pub(super) fn change(&self, change: impl FnOnce(&mut State)) -> Result<(), Error> {
        let mut saved = self.saved.lock();
        let mut next = saved.clone();
        change(&mut next);
        if next != *saved {
            let text = serde_json::to_string_pretty(&next).map_err(Error::failed)?;
            write_line(&self.dir, STATE_FILE, &text)?;
            *saved = next;
        }
        Ok(())
    }

    /// Records that another cluster has called, and returns the error with which the node ends.
    pub(super) fn note_call(&self) -> Error {
        let refusal = self.refusal();
        let recorded = write_line(&self.dir, CALLED_FILE, &refusal.to_string())
            .and_then(|()| self.change(|state| state.has_yielded = true));
        recorded.err().unwrap_or(refusal)
    }

    fn refusal(&self) -> Error {
        Error::Invalid(format!(
            "this node belongs to a new cluster, but an earlier cluster still calls its address. To \
             return to that one, move {} away, and start the node with --join and the address of \
             one of its nodes. To keep the new cluster, delete {}",
            self.dir.display(),
            self.dir.join(CALLED_FILE).display()
        ))
    }
}

/// Replaces a file of the node's directory durably, and in one step.
pub(crate) fn write_line(dir: &Path, name: &str, text: &str) -> Result<(), Error> {
    let path = dir.join(name);
    let draft = path.with_extension("draft");
    let write = || -> io::Result<()> {
        std::fs::create_dir_all(dir)?;
        let mut file = File::create(&draft)?;
        writeln!(file, "{text}")?;
        file.sync_all()?;
        std::fs::rename(&draft, &path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(Error::file(&path))
}
