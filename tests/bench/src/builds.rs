//! The two binaries that `--against` compares.
//!
//! The servers run from copies, so that a compiler may replace the originals during a run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

use crate::args::Args;
use crate::cluster::READY_TIMEOUT;
use crate::error::{Error, Result, failed};
use crate::server::temporary_directory;

/// A copy of a binary. It is deleted when this is dropped.
pub(crate) struct Build {
    /// The path of the original, and the version.
    pub(crate) name: String,
    pub(crate) binary: PathBuf,
    _directory: TempDir,
}

impl Build {
    /// Copies the binary of `--flotilla` and `other`, and returns them in this order.
    pub(crate) async fn both(other: &Path, args: &Args) -> Result<[Self; 2]> {
        let directory = temporary_directory(args)?;
        let unusable = |error| Error::Usage(format!("--against {}: {error}", other.display()));
        let other = Self::copy(other, directory).await.map_err(unusable)?;
        Ok([Self::copy(&args.flotilla, temporary_directory(args)?).await?, other])
    }

    async fn copy(original: &Path, directory: TempDir) -> Result<Self> {
        if !fs::metadata(original)?.is_file() {
            return Err(failed("not a file"));
        }
        let binary = directory.path().join("flotilla");
        // Without the sync, the copy would be written to disk during the first measurement.
        fs::copy(original, &binary)
            .and_then(|_| fs::File::open(&binary)?.sync_all())
            .map_err(|error| failed(format!("cannot copy it to {}: {error}", binary.display())))?;
        let name = format!("{}, {}", original.display(), version(&binary).await?);
        Ok(Self { name, binary, _directory: directory })
    }
}

async fn version(binary: &Path) -> Result<String> {
    let mut command = Command::new(binary);
    let output = command.arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(READY_TIMEOUT, output)
        .await
        .map_err(|_| failed(format!("--version did not end within {READY_TIMEOUT:?}")))?
        .map_err(|error| failed(format!("cannot run its copy {}: {error}", binary.display())))?;
    match String::from_utf8_lossy(&output.stdout).lines().next() {
        Some(line) if line.starts_with("flotilla ") => Ok(line.to_owned()),
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let reason = stderr.lines().next().map(|line| format!(": {line}")).unwrap_or_default();
            Err(failed(format!("--version does not print a version of flotilla{reason}")))
        }
    }
}
