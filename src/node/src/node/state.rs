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

/// The flags may be set in any combination, and with any [`Origin`].
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct State {
    #[serde(flatten)]
    pub(super) origin: Origin,
    /// Whether the node has started empty, and the cluster has not recorded it yet.
    pub(super) is_new: bool,
    /// Whether it has ended for an earlier cluster before. If it runs, its operator wants it to.
    pub(super) has_yielded: bool,
    /// Whether the cluster still awaited its restore at the last contact.
    pub(super) awaits_restore: bool,
    /// Whether it has yet to learn if another first member has data of etcd.
    pub(super) awaits_adoption: bool,
    /// The nodes that have survived the last recovery. Its command line may name none of them.
    pub(super) survivors: Vec<String>,
}

/// How the node has got its scheduler, or is to get one.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(from = "OriginFields", into = "OriginFields")]
pub(super) enum Origin {
    /// The node has no scheduler, or one that has joined a group.
    #[default]
    Joined,
    /// Its scheduler has founded a cluster at this address, without a command.
    FoundedUnasked(String),
    /// A command has told it to found a group, and its scheduler has no identity yet.
    ToldToFound(Founding),
    /// It has founded that group, and does not do so again if the scheduler's directory is lost.
    FoundedAsTold(Founding),
    /// Its scheduler is of a lost group, and is deleted at the next start. One of the survivors
    /// then founds the next group.
    LostGroup(Option<Founding>),
}

impl Origin {
    /// The order by which the node's scheduler founds its group, or has founded it.
    pub(super) fn founding(&self) -> Option<Founding> {
        match self {
            Origin::ToldToFound(founding) | Origin::FoundedAsTold(founding) => Some(*founding),
            Origin::Joined | Origin::FoundedUnasked(_) | Origin::LostGroup(_) => None,
        }
    }

    /// The scheduler has got its identity.
    pub(super) fn on_identity(&mut self) {
        if let Origin::ToldToFound(founding) = *self {
            *self = Origin::FoundedAsTold(founding);
        }
    }

    /// The node goes on without a scheduler. The order of a recovery stays for the next start.
    pub(super) fn on_no_scheduler(&mut self) {
        if !matches!(self, Origin::LostGroup(_)) {
            *self = Origin::Joined;
        }
    }
}

/// An [`Origin`] in the file.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct OriginFields {
    founded_unasked_at: Option<String>,
    founding: Option<FoundingFields>,
    has_lost_group: bool,
}

#[derive(Deserialize, Serialize)]
struct FoundingFields {
    #[serde(flatten)]
    order: Founding,
    is_done: bool,
}

impl From<OriginFields> for Origin {
    fn from(fields: OriginFields) -> Origin {
        match fields.founding {
            founding if fields.has_lost_group => Origin::LostGroup(founding.map(|it| it.order)),
            Some(FoundingFields { order, is_done: false }) => Origin::ToldToFound(order),
            Some(FoundingFields { order, is_done: true }) => Origin::FoundedAsTold(order),
            None => fields.founded_unasked_at.map_or(Origin::Joined, Origin::FoundedUnasked),
        }
    }
}

impl From<Origin> for OriginFields {
    fn from(origin: Origin) -> OriginFields {
        let mut fields = OriginFields::default();
        let is_done = matches!(origin, Origin::FoundedAsTold(_));
        let mut order = origin.founding();
        match origin {
            Origin::FoundedUnasked(address) => fields.founded_unasked_at = Some(address),
            Origin::LostGroup(next) => {
                fields.has_lost_group = true;
                order = next;
            }
            Origin::Joined | Origin::ToldToFound(_) | Origin::FoundedAsTold(_) => {}
        }
        OriginFields { founding: order.map(|order| FoundingFields { order, is_done }), ..fields }
    }
}

/// The group that a command has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Founding {
    pub(super) purpose: Purpose,
    /// The first regions wait for this many nodes.
    pub(super) nodes: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Purpose {
    NewCluster,
    Restore,
    Recovery,
}

impl Founding {
    pub(super) const FOR_RECOVERY: Founding = Founding { purpose: Purpose::Recovery, nodes: 1 };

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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_origin_is_read_and_written_as_release_0_1_5_does() {
        let restore = Founding { purpose: Purpose::Restore, nodes: 3 };
        let told = |is_done| json!({ "purpose": "restore", "nodes": 3, "is_done": is_done });
        for (origin, unasked_at, founding, has_lost_group) in [
            (Origin::Joined, None, None, false),
            (Origin::FoundedUnasked("a:1".to_owned()), Some("a:1"), None, false),
            (Origin::ToldToFound(restore), None, Some(told(false)), false),
            (Origin::FoundedAsTold(restore), None, Some(told(true)), false),
            (Origin::LostGroup(None), None, None, true),
            (Origin::LostGroup(Some(restore)), None, Some(told(false)), true),
        ] {
            let file = json!({
                "is_new": true, "founded_unasked_at": unasked_at, "has_yielded": false,
                "founding": founding, "awaits_restore": false, "awaits_adoption": false,
                "has_lost_group": has_lost_group, "survivors": [],
            });
            let state = State { origin, is_new: true, ..State::default() };
            assert_eq!(serde_json::from_str::<State>(&file.to_string()).unwrap(), state);
            assert_eq!(serde_json::to_value(state).unwrap(), file);
        }
        assert_eq!(serde_json::from_str::<State>("{}").unwrap(), State::default());
    }
}
