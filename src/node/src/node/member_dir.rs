//! The entry `member` in the directory of a node with etcd's flags.
//!
//! etcd has its data there, and ignores everything beside it. Supervisors look there to learn
//! whether a member exists. So it has one of three states:
//!
//! | `member` is | meaning |
//! |---|---|
//! | etcd's own directory | These data are not adopted yet, so etcd may still use them. |
//! | a *decoy*: a directory of that shape | Supervisors find a member, and etcd does not start. |
//! | a file | etcd does not start either. It becomes a decoy once the node has joined. |

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use etcd::snapshot::DATABASE_PATH;
use proto::internalpb::EtcdData;

pub(crate) use super::state::write_line;
use crate::error::Error;

const MEMBER: &str = "member";
/// etcd's directory gets this name after its adoption.
const KEPT_MEMBER: &str = "member.etcd";
/// This file describes the data of etcd for which the node's own data were begun.
const ADOPTING: &str = "adopting";
/// All that a node with etcd's flags keeps about its cluster.
const OF_CLUSTER: [&str; 7] =
    ["store", "scheduler", "node.json", "name", "first-members.json", KEPT_MEMBER, ADOPTING];

const NOTICE: &str = "This directory holds data of Flotilla, which etcd cannot read. This file \
                      keeps etcd from starting without them.\nTo go back to etcd, run `etcdctl \
                      snapshot save` on Flotilla, and then `etcdutl snapshot restore`.";

fn is_decoy(dir: &Path) -> bool {
    let mut start = [0; NOTICE.len()];
    let read = File::open(dir.join(DATABASE_PATH)).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == NOTICE.as_bytes()
}

/// Whether etcd has run in the directory or restored it, and no cluster has adopted that yet.
pub(crate) fn has_etcd_data(dir: &Path) -> bool {
    dir.join(DATABASE_PATH).exists() && !is_decoy(dir)
}

pub(crate) fn is_used_by_node(dir: &Path) -> bool {
    dir.join(MEMBER).is_file() || is_decoy(dir) || dir.join(KEPT_MEMBER).exists()
}

/// Whether etcd's data have ever replaced those of a cluster in this directory.
pub(super) fn has_replaced_cluster(dir: &Path) -> bool {
    replaced_dir(dir, 1).exists()
}

fn replaced_dir(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("replaced.{number}"))
}

/// Prepares a directory that has etcd's data. If the node's own are of an earlier cluster, as after
/// a restore beside them, they move into a new directory, which is returned.
pub(crate) fn begin_adoption(dir: &Path, data: &EtcdData) -> Result<Option<PathBuf>, Error> {
    let description = format!(
        "cluster {:x}, revision {}, index {}",
        data.cluster_id, data.revision, data.applied_index
    );
    if fs::read_to_string(dir.join(ADOPTING)).is_ok_and(|text| text.trim() == description) {
        return Ok(None);
    }
    let earlier: Vec<_> = OF_CLUSTER.into_iter().filter(|name| dir.join(name).exists()).collect();
    let mut places = (1..u64::MAX).map(|number| replaced_dir(dir, number));
    let place = places.find(|place| !place.exists()).filter(|_| !earlier.is_empty());
    if let Some(place) = &place {
        fs::create_dir(place).map_err(Error::file(place))?;
        for name in earlier {
            fs::rename(dir.join(name), place.join(name)).map_err(Error::file(&dir.join(name)))?;
        }
    }
    write_line(dir, ADOPTING, &description)?;
    Ok(place)
}

/// Puts etcd's data out of its reach, because the cluster is about to change its copy of them.
pub(super) fn end_adoption(dir: &Path) -> Result<(), Error> {
    let kept = dir.join(KEPT_MEMBER);
    fs::rename(dir.join(MEMBER), &kept).map_err(Error::file(&kept))?;
    keep_etcd_out(dir)
}

/// Makes `member` a file, unless it keeps etcd out already.
pub(crate) fn keep_etcd_out(dir: &Path) -> Result<(), Error> {
    // A node must start with a full disk too, so nothing is written again.
    if !dir.join(MEMBER).is_file() && !is_decoy(dir) {
        remove_empty_dirs(&dir.join(MEMBER)).map_err(Error::file(&dir.join(MEMBER)))?;
        write_line(dir, MEMBER, NOTICE)?;
    }
    let adopting = dir.join(ADOPTING);
    ignoring_absence(fs::remove_file(&adopting)).map_err(Error::file(&adopting))
}

/// A start of etcd that has failed early leaves such directories.
fn remove_empty_dirs(member: &Path) -> io::Result<()> {
    let dirs = [member.join("snap"), member.join("wal"), member.to_owned()];
    dirs.iter().try_for_each(|dir| ignoring_absence(fs::remove_dir(dir)))
}

fn ignoring_absence(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(super) fn lacks_decoy(dir: &Path) -> bool {
    dir.join(MEMBER).is_file()
}

/// Replaces the file `member` by a decoy.
pub(super) fn make_decoy(dir: &Path) -> Result<(), Error> {
    let draft = dir.join("member.decoy");
    write_line(&draft.join("snap"), "db", NOTICE)?;
    write_line(&draft.join("wal"), "0000000000000000-0000000000000000.wal", NOTICE)?;
    let member = dir.join(MEMBER);
    let replace = || {
        File::open(&draft)?.sync_all()?;
        fs::remove_file(&member)?;
        fs::rename(&draft, &member)
    };
    replace().map_err(Error::file(&member))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restore(dir: &Path) {
        write_line(&dir.join("member/snap"), "db", "a database").unwrap();
    }

    #[test]
    fn an_adoption_goes_on_after_a_restart_unless_etcd_has_changed_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let data = EtcdData { revision: 5, ..EtcdData::default() };
        restore(dir);
        assert_eq!(begin_adoption(dir, &data).unwrap(), None);
        fs::create_dir(dir.join("store")).unwrap();
        assert_eq!(begin_adoption(dir, &data).unwrap(), None);
        let replaced = begin_adoption(dir, &EtcdData { revision: 6, ..data }).unwrap();
        assert!(replaced.unwrap().join("store").exists());
        assert!(!dir.join("store").exists());
    }

    #[test]
    fn the_same_snapshot_is_adopted_again_if_it_is_restored_beside_the_data_of_the_node() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        restore(dir);
        begin_adoption(dir, &EtcdData::default()).unwrap();
        end_adoption(dir).unwrap();
        make_decoy(dir).unwrap();
        assert!(!has_etcd_data(dir));
        assert_eq!(fs::read_to_string(dir.join("member.etcd/snap/db")).unwrap(), "a database\n");

        restore(dir);
        assert!(has_etcd_data(dir));
        let replaced = begin_adoption(dir, &EtcdData::default()).unwrap();
        assert!(replaced.unwrap().join(KEPT_MEMBER).exists());
    }
}
