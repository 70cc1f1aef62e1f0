//! Keeps etcd and Flotilla from starting an empty cluster beside each other's data.
//!
//! etcd has its data in the directory `member`, and ignores everything beside it. So a node
//! refuses that directory, and leaves a *file* of that name, with which etcd does not start.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::sources::Flags;
use crate::error::Error;

const MEMBER: &str = "member";
const NOTICE: &str = "This directory holds data of Flotilla, which etcd cannot read. This file \
                      keeps etcd from starting without them.\nTo go back to etcd, run `etcdctl \
                      snapshot save` on Flotilla, and then `etcdutl snapshot restore`.\n";

/// Returns the data directory of the member `name`, unless etcd has used it.
pub(super) fn find(flags: &Flags, name: &str) -> Result<PathBuf, String> {
    let dir = flags.text("data-dir")?.map_or_else(|| format!("{name}.etcd"), str::to_owned);
    let refusal = |flag, path: &str| {
        let reason = format!(
            "{path} holds data of etcd, which Flotilla leaves as they are: start with an empty \
             directory, and then run `flotilla etcd import --from {dir}`"
        );
        Err(flags.error(flag, reason))
    };
    if Path::new(&dir).join(MEMBER).is_dir() {
        return refusal("data-dir", &dir);
    }
    if let Some(log_dir) = flags.text("wal-dir")? {
        let mut files = std::fs::read_dir(log_dir).into_iter().flatten().flatten();
        if files.any(|file| file.path().extension().is_some_and(|extension| extension == "wal")) {
            return refusal("wal-dir", log_dir);
        }
    }
    Ok(dir.into())
}

/// Creates the directory, which only its owner may read, as in etcd.
pub(super) fn create(dir: &Path) -> Result<(), Error> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(Error::file(dir))
}

pub(super) fn keep_etcd_out(dir: &Path) -> Result<(), Error> {
    let notice = dir.join(MEMBER);
    // A node must start with a full disk too.
    if notice.exists() {
        return Ok(());
    }
    std::fs::write(&notice, NOTICE).map_err(Error::file(&notice))
}
