//! Ends a continuous backup: its cluster no longer holds versions for it, nor reports its age. The
//! files stay.

use std::path::Path;

use admin::text;
use proto::barriers::{FollowerBarrier, of_backup};

use super::directory::Directory;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::host::Host;
use crate::{barriers, breaks};

/// Ends the backup with this id, or the one in this directory. Returns its id.
pub async fn end(cluster: &dyn Cluster, host: &Host, backup: &Path) -> Result<u64> {
    let registered = breaks::read(cluster).await?.registrations.unwrap_or_default().backups;
    let typed = backup.to_string_lossy();
    let at_location = registered.iter().find(|one| one.location == typed).map(|one| one.id);
    let id = match typed.parse().ok().or(at_location) {
        Some(id) => Some(id),
        None => Directory::find(&host.files, backup)?.and_then(|directory| directory.id()),
    };

    let mut names = Vec::new();
    names.extend(registered.iter().filter(|one| Some(one.id) == id).map(|one| of_backup(one.id)));
    for barrier in cluster.gc(None).await?.barriers.unwrap_or_default().barriers {
        if FollowerBarrier::parse(&barrier.name).is_some_and(|earlier| Some(earlier.id) == id) {
            names.push(barrier.name);
        }
    }
    let Some(id) = id.filter(|_| !names.is_empty()) else {
        return Err(Error::NotFound(format!(
            "the cluster has no continuous backup {}; `flotilla status` lists those that it has",
            text::path(backup)
        )));
    };
    for name in names {
        barriers::remove(cluster, name).await?;
    }
    Ok(id)
}
