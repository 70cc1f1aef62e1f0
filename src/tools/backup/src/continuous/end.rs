//! Ends a continuous backup: its cluster no longer holds versions for it, nor reports its age. The
//! files stay.

use std::path::Path;

use admin::text;
use proto::barriers::of_backup;
use proto::flotillapb::BackupRegistration;

use super::directory::Directory;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::host::Host;
use crate::{barriers, breaks};

/// Ends the backup with this id, or the one in this directory. Returns its id.
pub async fn end(cluster: &dyn Cluster, host: &Host, backup: &Path) -> Result<u64> {
    let registered = breaks::read(cluster).await?.registrations.unwrap_or_default().backups;
    let id = find_id(host, backup, &registered)?;
    let id = id.filter(|id| registered.iter().any(|registration| registration.id == *id));
    let id = id.ok_or_else(|| not_found(backup))?;
    barriers::remove(cluster, of_backup(id)).await?;
    Ok(id)
}

/// Reads `backup` as an id, else as a registered location, else as a directory on this host.
fn find_id(host: &Host, backup: &Path, registered: &[BackupRegistration]) -> Result<Option<u64>> {
    let argument = backup.to_string_lossy();
    if let Ok(id) = argument.parse() {
        return Ok(Some(id));
    }
    if let Some(registration) = registered.iter().find(|one| one.location == argument) {
        return Ok(Some(registration.id));
    }
    Ok(Directory::find(&host.files, backup)?.and_then(|directory| directory.id()))
}

fn not_found(backup: &Path) -> Error {
    Error::NotFound(format!(
        "the cluster has no continuous backup {}; `flotilla status` lists those that it has",
        text::path(backup)
    ))
}
