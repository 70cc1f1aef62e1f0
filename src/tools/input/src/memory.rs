//! Resolves a percentage of the memory that this process may use.
//!
//! That memory is the machine's, or the lowest limit of the process's cgroup and its ancestors if
//! that is less. Both versions of cgroups are read, because a machine may mount both.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// Converts a text such as `25%` or `12.5%` to bytes.
pub(crate) fn percentage_in_bytes(typed: &str) -> Result<i64, String> {
    percentage_under(Path::new("/"), typed)
}

/// `root` is the directory that holds `proc` and the mount points of cgroups.
fn percentage_under(root: &Path, typed: &str) -> Result<i64, String> {
    let percent = typed
        .trim()
        .strip_suffix('%')
        .and_then(|number| number.trim().parse::<f64>().ok())
        .filter(|percent| *percent > 0.0 && *percent <= 100.0)
        .ok_or_else(|| format!("'{typed}' is not a percentage above 0% and up to 100%"))?;
    let machine_bytes = machine_bytes(root).ok_or_else(|| {
        format!("'{typed}' needs MemTotal of /proc/meminfo, which cannot be read: give a size")
    })?;
    let usable_bytes = cgroup_limits(root).into_iter().fold(machine_bytes, u64::min);
    Ok((usable_bytes as f64 * percent / 100.0) as i64)
}

fn machine_bytes(root: &Path) -> Option<u64> {
    number_after("MemTotal:", &read(root, "proc/meminfo"))?.checked_mul(1024)
}

/// Returns the limits of the process's cgroup and of all its ancestors that are mounted.
fn cgroup_limits(root: &Path) -> Vec<u64> {
    let memberships = read(root, "proc/self/cgroup");
    let mounts = read(root, "proc/self/mountinfo");
    let mut limits = Vec::new();
    for mount in mounts.lines().filter_map(CgroupMount::parse) {
        let Some(own_cgroup) = mount.own_cgroup(&memberships) else { continue };
        for cgroup in own_cgroup.ancestors() {
            limits.extend(lowest_limit(&root.join(&mount.mount_point).join(cgroup)));
        }
    }
    limits
}

/// Reads one cgroup. Without a limit, version 2 has the word `max` and version 1 a huge number.
fn lowest_limit(cgroup: &Path) -> Option<u64> {
    // Version 1 also reports the limit of ancestors that a container cannot see.
    let inherited = number_after("hierarchical_memory_limit ", &read(cgroup, "memory.stat"));
    let files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let own = files.iter().filter_map(|file| read(cgroup, file).trim().parse::<u64>().ok());
    own.chain(inherited).min()
}

/// A mounted hierarchy of cgroups that can limit memory.
struct CgroupMount {
    /// The name of the hierarchy in `/proc/self/cgroup`, which is empty in version 2.
    controller: &'static str,
    /// The cgroup at the mount point. A container mounts only its own part of the hierarchy.
    top_cgroup: PathBuf,
    /// The mount point, without its leading slash.
    mount_point: PathBuf,
}

impl CgroupMount {
    /// Parses a line of `/proc/self/mountinfo`. Returns `None` for other file systems.
    fn parse(line: &str) -> Option<CgroupMount> {
        let (mount, file_system) = line.split_once(" - ")?;
        let controller = match file_system.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => "",
            ["cgroup", _source, options] if has_item(options, "memory") => "memory",
            _ => return None,
        };
        let mut paths = mount.split(' ').skip(3);
        let top_cgroup = unescape(paths.next()?);
        let mount_point = unescape(paths.next()?.trim_start_matches('/'));
        Some(CgroupMount { controller, top_cgroup, mount_point })
    }

    /// Returns the process's cgroup relative to the mount point, or `None` if it is outside.
    fn own_cgroup<'a>(&self, memberships: &'a str) -> Option<&'a Path> {
        let absolute = memberships.lines().find_map(|line| {
            let (_id, membership) = line.split_once(':')?;
            let (controllers, path) = membership.split_once(':')?;
            has_item(controllers, self.controller).then_some(path)
        })?;
        let relative = Path::new(absolute).strip_prefix(&self.top_cgroup).ok()?;
        relative.components().all(|part| part != Component::ParentDir).then_some(relative)
    }
}

/// The kernel writes spaces and backslashes in the paths of mounts as octal escapes.
fn unescape(path: &str) -> PathBuf {
    path.replace(r"\040", " ").replace(r"\134", r"\").into()
}

fn has_item(list: &str, item: &str) -> bool {
    list.split(',').any(|listed| listed == item)
}

fn number_after(key: &str, text: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// A file that cannot be read counts as empty.
fn read(directory: &Path, file: &str) -> String {
    String::from_utf8_lossy(&fs::read(directory.join(file)).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE_BYTES: i64 = 8000 * 1024;
    const VERSION_1: &str = "40 36 0:36 / /v1 rw - cgroup cgroup rw,memory";
    const VERSION_2: &str = "46 36 0:42 / /v2 rw shared:9 - cgroup2 cgroup2 rw";

    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [("proc/meminfo", "MemTotal:   8000 kB")].iter().chain(files) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        root
    }

    fn usable_bytes(mounts: &str, memberships: &str, limits: &[(&str, &str)]) -> i64 {
        let process = [("proc/self/mountinfo", mounts), ("proc/self/cgroup", memberships)];
        percentage_under(machine(&[&process, limits].concat()).path(), "100%").unwrap()
    }

    #[test]
    fn without_a_lower_limit_the_machine_counts() {
        assert_eq!(percentage_under(machine(&[]).path(), "12.5 %"), Ok(MACHINE_BYTES / 8));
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
        let root = machine(&[("proc/meminfo", "")]);
        for typed in ["0%", "-5%", "100.1%", "%", "NaN%", "5%%", "1GiB%"] {
            let error = percentage_under(root.path(), typed).unwrap_err();
            assert!(error.contains("is not a percentage"), "{error}");
        }
        assert!(percentage_under(root.path(), "5%").unwrap_err().contains("/proc/meminfo"));
    }
}
