//! Parts of a machine that a test makes for itself: disks, memory limits, network namespaces. They
//! need the rights of root; without them the constructors say so and return `None`.
#![allow(clippy::print_stdout, reason = "the output belongs to the test")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;

use super::wait_for;

/// Runs a shell script in `dir`. Returns whether it has succeeded.
fn succeeds(dir: &Path, script: &str) -> bool {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output();
    let output = output.expect("there is a shell");
    print!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.success()
}

/// Whether a test can use the program. With `CI` set, a missing one fails the test, so that no run
/// passes untested.
pub(crate) fn is_installed(program: &str) -> bool {
    if succeeds(Path::new("/"), &format!("PATH=$PATH:/usr/sbin; command -v {program}")) {
        return true;
    }
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "CI is set, and the test needs {program}");
    println!("skipped: {program} is not installed");
    false
}

fn available<T>(is_available: bool, what: &str, made: T) -> Option<T> {
    if !is_available {
        println!("skipped: this process cannot create {what}");
    }
    is_available.then_some(made)
}

/// A launcher that runs a shell command first.
pub(crate) fn after(script: &str) -> Vec<String> {
    ["sh", "-ec", &format!("{script}; exec \"$@\""), "sh"].map(str::to_owned).into()
}

/// A wall clock that can be an hour ahead: a preloaded library replaces `clock_gettime`.
pub(crate) struct WallClock(TempDir);

impl WallClock {
    pub(crate) fn new() -> Option<WallClock> {
        if !is_installed("cc") {
            return None;
        }
        let clock = WallClock(tempfile::tempdir().expect("a directory"));
        let source = "#include <sys/syscall.h>\n#include <time.h>\n#include <unistd.h>
            #include <errno.h>
            int clock_gettime(clockid_t id, struct timespec *time) {
                int result = syscall(SYS_clock_gettime, id, time), error = errno;
                if (id == CLOCK_REALTIME && access(AHEAD, F_OK) == 0) time->tv_sec += 3600;
                errno = error;
                return result;
            }";
        fs::write(clock.0.path().join("clock.c"), source).expect("a file");
        let compile = r#"cc -shared -fPIC -DAHEAD="\"$PWD/ahead\"" -o clock.so clock.c"#;
        assert!(succeeds(clock.0.path(), compile));
        Some(clock)
    }

    pub(crate) fn launcher(&self) -> Vec<String> {
        vec!["env".to_owned(), format!("LD_PRELOAD={}/clock.so", self.0.path().display())]
    }

    pub(crate) fn set_ahead(&self, is_ahead: bool) {
        assert!(succeeds(self.0.path(), if is_ahead { "touch ahead" } else { "rm ahead" }));
    }
}

/// An ext4 file system on a loop device. Its processes must end before it is dropped.
pub(crate) struct Disk(TempDir);

const MOUNT: &str = "mount -o loop image mounted";

impl Disk {
    pub(crate) fn new() -> Option<Disk> {
        let disk = Disk(tempfile::tempdir().expect("a directory"));
        let script = format!("truncate -s 2G image; mkfs.ext4 -qm0 image; mkdir mounted; {MOUNT}");
        available(is_installed("mkfs.ext4") && disk.run(&script), "a loop device", disk)
    }

    fn run(&self, script: &str) -> bool {
        succeeds(self.0.path(), script)
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.0.path().join("mounted/data")
    }

    /// Loses all data and metadata that the kernel has not written, and mounts what is left.
    pub(crate) fn cut_power(&self) {
        // EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH. In Rust an ioctl needs `unsafe`.
        let shutdown = r#"open(D, "mounted") && ioctl(D, 0x8004587d, $f = pack("L", 2)) or die $!"#;
        assert!(self.run(&format!("perl -e '{shutdown}'")));
        wait_for("a disk that is not in use", || self.run("umount mounted").then_some(()));
        // A mount namespace that was created meanwhile keeps the old file system.
        assert!(self.run(r#"[ -z "$(losetup -j image)" ] || { cp image copy; mv copy image; }"#));
        wait_for("a disk that is mounted", || self.run(MOUNT).then_some(()));
    }

    /// Takes all free space but `left_bytes`, until [`Disk::empty`].
    pub(crate) fn fill(&self, left_bytes: u64) {
        let bytes = format!("$(($(stat -f -c '%a * %S' mounted) - {left_bytes}))");
        assert!(self.run(&format!("fallocate -l {bytes} mounted/filler")));
    }

    /// Takes the last byte too.
    pub(crate) fn fill_completely(&self) {
        self.fill(1 << 20);
        assert!(!self.run("cat /dev/zero >> mounted/filler"));
    }

    pub(crate) fn empty(&self) {
        assert!(self.run("rm mounted/filler"));
    }

    /// Blocks every write until the result is dropped.
    pub(crate) fn freeze(&self) -> Frozen<'_> {
        assert!(self.run("fsfreeze --freeze mounted"));
        Frozen(self)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.run("umount --lazy mounted");
    }
}

pub(crate) struct Frozen<'a>(&'a Disk);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.0.run("fsfreeze --unfreeze mounted");
    }
}

/// A cgroup below that of the test. The kernel kills a process in it that exceeds the limit.
pub(crate) struct MemoryLimit(PathBuf);

impl MemoryLimit {
    pub(crate) fn new(name: &str, bytes: u64) -> Option<MemoryLimit> {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = |tag| groups.lines().find_map(|line| Some(line.split_once(tag)?.1));
        let (parent, file) = match own(":memory:") {
            Some(own) => (format!("/memory{own}"), "memory.limit_in_bytes"),
            None => (own("0::").unwrap_or_default().to_owned(), "memory.max"),
        };
        let path = format!("/sys/fs/cgroup{parent}/flotilla-{}-{name}", std::process::id());
        let limit = MemoryLimit(path.into());
        let file = limit.0.join(file);
        let is_set = fs::create_dir(&limit.0).is_ok()
            && file.exists()
            && fs::write(file, bytes.to_string()).is_ok();
        available(is_set, "a cgroup", limit)
    }

    pub(crate) fn launcher(&self) -> Vec<String> {
        after(&format!("echo $$ > '{}/cgroup.procs'", self.0.display()))
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // This fails if the cgroup was never created.
        let _ = fs::remove_dir(&self.0);
    }
}

/// Network namespaces 1 and 2 with the addresses 10.0.0.1 and 10.0.0.2, linked only to each other.
pub(crate) struct TwoHosts(String);

impl TwoHosts {
    pub(crate) fn new() -> Option<TwoHosts> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("flotilla-{}-{number}", std::process::id());
        let script = format!(
            "ip netns add {name}-1; ip netns add {name}-2
            nsenter --net=/run/netns/{name}-1 \
                ip link add eth0 type veth peer name eth0 netns {name}-2
            for n in 1 2; do
                nsenter --net=/run/netns/{name}-$n sh -ec \
                \"ip address add 10.0.0.$n/24 dev eth0; ip link set eth0 up; ip link set lo up\"
            done"
        );
        let is_made = is_installed("ip") && succeeds(Path::new("/"), &script);
        available(is_made, "network namespaces", TwoHosts(name))
    }

    pub(crate) fn launcher(&self, host: u8) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net=/run/netns/{}-{host}", self.0)]
    }
}

impl Drop for TwoHosts {
    fn drop(&mut self) {
        succeeds(Path::new("/"), &format!("for n in 1 2; do ip netns delete {}-$n; done", self.0));
    }
}
