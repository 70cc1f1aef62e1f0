//! One limit of memory for all servers of a system. It includes the page cache of their files, in
//! which etcd keeps most of its data.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tokio::process::Command;

use crate::error::{Result, failed};

/// A cgroup, which is removed when this is dropped.
pub(crate) struct MemoryLimit(PathBuf);

impl MemoryLimit {
    pub(crate) fn new(name: &str, bytes: u64) -> Result<MemoryLimit> {
        let (parent, limit_file) = place(&fs::read_to_string("/proc/self/cgroup")?);
        let path = parent.join(format!("flotilla-bench-{}-{name}", std::process::id()));
        let create = || -> io::Result<MemoryLimit> {
            fs::create_dir(&path)?;
            let limit = MemoryLimit(path.clone());
            let mut file = fs::File::options().write(true).open(path.join(limit_file))?;
            file.write_all(bytes.to_string().as_bytes())?;
            Ok(limit)
        };
        create().map_err(|error| {
            let path = path.display();
            failed(format!("--total-memory-mib needs root, to create the cgroup {path}: {error}"))
        })
    }

    /// A command that runs a program, and all that it starts, within the limit.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#]);
        command.arg(&self.0).arg(program);
        command
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // This fails while a killed process is still ending. An empty cgroup does no harm.
        let _ = fs::remove_dir(&self.0);
    }
}

/// The directory for a new cgroup, and the name of the file with its limit. In version 2, a cgroup
/// with processes cannot limit its children, so the new one lies beside that of this process.
fn place(own_cgroups: &str) -> (PathBuf, &'static str) {
    let root = Path::new("/sys/fs/cgroup");
    let own = |tag| own_cgroups.lines().find_map(|line| Some(Path::new(line.split_once(tag)?.1)));
    if let Some(version_1) = own(":memory:/") {
        return (root.join("memory").join(version_1), "memory.limit_in_bytes");
    }
    let parent = own("0::/").and_then(Path::parent).unwrap_or(Path::new(""));
    (root.join(parent), "memory.max")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_cgroups_have_a_place() {
        let version_1 = ("/sys/fs/cgroup/memory/job".into(), "memory.limit_in_bytes");
        assert_eq!(place("5:cpu:/\n4:memory:/job\n0::/\n"), version_1);
        assert_eq!(place("0::/user/shell\n"), ("/sys/fs/cgroup/user".into(), "memory.max"));
        assert_eq!(place("0::/\n"), ("/sys/fs/cgroup".into(), "memory.max"));
    }
}
