//! Resolves a percentage of the memory that this process may use.
//!
//! That memory is the machine's, or the lowest limit of the process's cgroup and its ancestors if
//! that is less. Both versions of cgroups are read, because a machine may mount both.

use std::fs;
use std::path::{Component, Path, PathBuf};

use procfs::process::{MountInfo, MountInfos};
use procfs::{FromRead, ProcResult, ProcessCGroups};

/// Converts a text such as `25%` or `12.5%` to bytes.
pub(crate) fn percentage_in_bytes(typed: &str) -> Result<i64, String> {
    let machine = nix::sys::sysinfo::sysinfo().map_err(|error| format!("sysinfo: {error}"))?;
    percentage_under(Path::new("/"), machine.ram_total(), typed)
}

/// `root` is the directory that holds `proc` and the mount points of cgroups.
fn percentage_under(root: &Path, machine_bytes: u64, typed: &str) -> Result<i64, String> {
    let percent = typed
        .trim()
        .strip_suffix('%')
        .and_then(|number| number.trim().parse::<f64>().ok())
        .filter(|percent| *percent > 0.0 && *percent <= 100.0)
        .ok_or_else(|| format!("'{typed}' is not a percentage above 0% and up to 100%"))?;
    let limits = cgroup_limits(root)
        .map_err(|error| format!("'{typed}' needs the limits of cgroups ({error}): give a size"))?;
    let usable_bytes = limits.into_iter().fold(machine_bytes, u64::min);
    Ok((usable_bytes as f64 * percent / 100.0) as i64)
}

/// Returns the limits of the process's cgroup and of all its ancestors that are mounted.
fn cgroup_limits(root: &Path) -> ProcResult<Vec<u64>> {
    let memberships = ProcessCGroups::from_file(root.join("proc/self/cgroup"))?;
    let mut limits = Vec::new();
    for mount in MountInfos::from_file(root.join("proc/self/mountinfo"))? {
        let Some(own_cgroup) = own_cgroup(&mount, &memberships) else { continue };
        let top = root.join(unescape(mount.mount_point.to_string_lossy().trim_start_matches('/')));
        limits.extend(own_cgroup.ancestors().filter_map(|cgroup| lowest_limit(&top.join(cgroup))));
    }
    Ok(limits)
}

/// Returns the process's cgroup relative to a mount point. Returns `None` if the cgroup is outside
/// of it, or if that is no hierarchy that limits memory.
fn own_cgroup<'a>(mount: &MountInfo, memberships: &'a ProcessCGroups) -> Option<&'a Path> {
    let membership = memberships.0.iter().find(|cgroup| match mount.fs_type.as_str() {
        "cgroup2" => cgroup.hierarchy == 0,
        "cgroup" if mount.super_options.contains_key("memory") => {
            cgroup.controllers.iter().any(|controller| controller == "memory")
        }
        _ => false,
    })?;
    // A container mounts only its own part of the hierarchy.
    let relative = Path::new(&membership.pathname).strip_prefix(unescape(&mount.root)).ok()?;
    relative.components().all(|part| part != Component::ParentDir).then_some(relative)
}

/// Reads one cgroup. Without a limit, version 2 has the word `max` and version 1 a huge number.
fn lowest_limit(cgroup: &Path) -> Option<u64> {
    let read = |file: &str| fs::read_to_string(cgroup.join(file)).unwrap_or_default();
    let own = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(read);
    // Version 1 also reports the limit of ancestors that a container cannot see.
    let stat = read("memory.stat");
    let inherited = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    let limits = own.iter().map(|limit| limit.trim()).chain(inherited);
    limits.filter_map(|limit| limit.parse().ok()).min()
}

/// The kernel writes spaces and backslashes in the paths of mounts as octal escapes.
fn unescape(path: &str) -> PathBuf {
    path.replace(r"\040", " ").replace(r"\134", r"\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE_BYTES: i64 = 8000 * 1024;
    const VERSION_1: &str = "40 36 0:36 / /v1 rw - cgroup cgroup rw,memory";
    const VERSION_2: &str = "46 36 0:42 / /v2 rw shared:9 - cgroup2 cgroup2 rw";

    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        root
    }

    fn usable_bytes(mounts: &str, memberships: &str, limits: &[(&str, &str)]) -> i64 {
        let process = [("proc/self/mountinfo", mounts), ("proc/self/cgroup", memberships)];
        percentage_under(machine(&[&process, limits].concat()).path(), MACHINE_BYTES as u64, "100%")
            .unwrap()
    }

    #[test]
    fn without_a_lower_limit_the_machine_counts() {
        let root = machine(&[("proc/self/mountinfo", VERSION_2), ("proc/self/cgroup", "0::/")]);
        assert_eq!(percentage_under(root.path(), 8000, "12.5 %"), Ok(1000));
        assert_eq!(usable_bytes(VERSION_2, "0::/a", &[("v2/a/memory.max", "max")]), MACHINE_BYTES);
        let unlimited = [("v1/memory.limit_in_bytes", "9223372036854771712")];
        assert_eq!(usable_bytes(VERSION_1, "4:memory:/", &unlimited), MACHINE_BYTES);
    }

    #[test]
    fn the_lowest_limit_of_all_ancestors_counts() {
        let limits = [
            ("v2/a/memory.max", "500"),
            ("v2/a/b/memory.max", "max"),
            ("v2/a/b/c/memory.max", "700"),
            ("v2/a/d/memory.high", "300"),
        ];
        assert_eq!(usable_bytes(VERSION_2, "0::/a/b/c", &limits), 500);
        assert_eq!(usable_bytes(VERSION_2, "0::/a/d", &limits), 300);
    }

    #[test]
    fn version_1_is_found_beside_version_2() {
        let mounts = format!("{VERSION_2}\n{VERSION_1}");
        let limits = [("v1/a/memory.limit_in_bytes", "500"), ("v1/c/memory.limit_in_bytes", "1")];
        assert_eq!(usable_bytes(&mounts, "5:cpu:/c\n4:memory:/a/b\n0::/c", &limits), 500);
    }

    #[test]
    fn a_container_has_its_cgroup_at_the_mount_point() {
        let limits = [("v2/memory.max", "500")];
        assert_eq!(usable_bytes(VERSION_2, "0::/", &limits), 500);
        assert_eq!(usable_bytes(VERSION_2, "0::/../outside", &limits), MACHINE_BYTES);

        let mount = r"40 36 0:36 /pod\134x2d1/a:b /v\0401 ro - cgroup cgroup rw,cpu,memory";
        let limits = [
            ("v 1/memory.limit_in_bytes", "700"),
            ("v 1/memory.stat", "cache 1\nhierarchical_memory_limit 600"),
        ];
        assert_eq!(usable_bytes(mount, r"4:cpu,memory:/pod\x2d1/a:b", &limits), 600);
        assert_eq!(usable_bytes(mount, "4:cpu,memory:/outside", &limits), MACHINE_BYTES);
    }

    #[test]
    fn an_error_names_its_cause() {
        let root = machine(&[]);
        for typed in ["0%", "-5%", "100.1%", "%", "NaN%", "5%%", "1GiB%"] {
            let error = percentage_under(root.path(), 8000, typed).unwrap_err();
            assert!(error.contains("is not a percentage"), "{error}");
        }
        assert!(
            percentage_under(root.path(), 8000, "5%").unwrap_err().contains("proc/self/cgroup")
        );
    }
}
