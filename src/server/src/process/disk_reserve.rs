//! Keeps disk space free, so that a full disk stops only the writes that add data.
//!
//! The reserve (setting `reserve_disk_bytes`) has two parts. A quarter of it is a file that is only
//! there to be deleted: a process that starts on a full disk then has the space to replay its logs
//! and to serve deletions. The other three quarters are the *low-water mark*. While less space than
//! that is free, writes that add data are refused ([`DiskSpace`]); compactions and writes that
//! mostly delete may still use the space. Replication is limited when the free space falls below
//! half of the reserve, and is limited further below an eighth ([`DiskUsage`]).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use raftstore::DiskUsage;

use crate::config::Config;
use crate::disk_space::{DiskSpace, FreeSpace, disk_problem};

pub(super) const FILE_NAME: &str = "reserved_space";
/// A disk that is written at 1 GB/s loses 100 MB between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often the space of deleted data is freed while the disk is nearly full.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(2);

/// The file system of a directory. Unknown values are 0.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FileSystem {
    pub(super) capacity_bytes: u64,
    pub(super) available_bytes: u64,
}

impl FileSystem {
    pub(super) fn of(directory: &Path) -> Option<FileSystem> {
        // The nearest existing directory: an in-memory store has none of its own.
        let existing = directory.ancestors().find(|directory| directory.is_dir());
        let system = nix::sys::statvfs::statvfs(existing.unwrap_or(Path::new("."))).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(system.fragment_size());
        Some(FileSystem {
            capacity_bytes: bytes(system.blocks()),
            available_bytes: bytes(system.blocks_available()),
        })
    }
}

/// Deletes the file of the reserve if there is little other space. A process calls this before it
/// opens its first database.
pub fn release_reserve_if_needed(config: &Config, log: &slog::Logger) {
    DiskReserve::new(config).release_if_needed(log);
}

/// The reserve of one store.
#[derive(Clone, Debug)]
pub(super) struct DiskReserve {
    data_dir: PathBuf,
    file_bytes: u64,
    /// With less available space, writes that add data are refused.
    pub(super) low_water_bytes: u64,
}

/// The result of one check of the disk.
struct DiskCheck {
    available_bytes: u64,
    /// Whether the file of the reserve exists, or its creation has been tried.
    is_file_settled: bool,
}

impl DiskReserve {
    pub(super) fn new(config: &Config) -> DiskReserve {
        let data_dir = config.data_dir.clone();
        let capacity_bytes = FileSystem::of(&data_dir).unwrap_or_default().capacity_bytes;
        let reserve_bytes = config.reserve_disk_bytes.min(capacity_bytes / 5);
        let file_bytes = reserve_bytes / 4;
        DiskReserve { data_dir, file_bytes, low_water_bytes: reserve_bytes - file_bytes }
    }

    fn release_if_needed(&self, log: &slog::Logger) {
        let available = FileSystem::of(&self.data_dir).map(|system| system.available_bytes);
        if available.is_none_or(|bytes| bytes >= self.file_bytes) {
            return;
        }
        if fs::remove_file(self.file()).is_ok() {
            slog::warn!(log, "the disk is full: released the reserved space";
                "released_bytes" => self.file_bytes, "available_bytes" => available);
        }
    }

    /// Updates `disk_space` for as long as the store runs, and frees space while there is little.
    pub(super) async fn watch(
        &self,
        disk_space: &DiskSpace,
        engine: &Arc<dyn Engine>,
        log: &slog::Logger,
    ) {
        let reclaim = async {
            loop {
                tokio::time::sleep(RECLAIM_INTERVAL).await;
                if disk_space.is_low() {
                    let engine = engine.clone();
                    // A failure poisons the engine; its next write reports it.
                    let _ = tokio::task::spawn_blocking(move || engine.reclaim_space()).await;
                }
            }
        };
        tokio::join!(self.measure(disk_space, log), reclaim);
    }

    async fn measure(&self, disk_space: &DiskSpace, log: &slog::Logger) {
        let mut interval = tokio::time::interval(CHECK_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut is_file_settled = false;
        loop {
            interval.tick().await;
            let reserve = self.clone();
            let checking = tokio::task::spawn_blocking(move || reserve.check(is_file_settled));
            let Ok(Some(checked)) = checking.await else { continue };
            is_file_settled = checked.is_file_settled;
            self.update(checked.available_bytes, disk_space, log);
        }
    }

    /// Measures once, before the store takes its first request.
    pub(super) fn measure_now(&self, disk_space: &DiskSpace, log: &slog::Logger) {
        if let Some(system) = FileSystem::of(&self.data_dir) {
            self.update(system.available_bytes, disk_space, log);
        }
    }

    fn update(&self, available_bytes: u64, disk_space: &DiskSpace, log: &slog::Logger) {
        let reserve_bytes = self.low_water_bytes + self.file_bytes;
        disk_space.reserve.set_own_space(FreeSpace { available_bytes, reserve_bytes });
        let before = disk_space.usage();
        let usage = self.usage(available_bytes, before);
        if usage == before {
            return;
        }
        disk_space.set_usage(usage);
        let low_water_bytes = self.low_water_bytes;
        let data_dir = self.data_dir.display();
        if let Some(problem) = disk_problem(usage) {
            slog::error!(log, "{}", problem; "available_bytes" => available_bytes,
                "low_water_bytes" => low_water_bytes, "data_dir" => data_dir);
        } else {
            slog::info!(log, "the disk has space again: writes are accepted";
                "available_bytes" => available_bytes, "low_water_bytes" => low_water_bytes);
        }
    }

    /// Returns the level for this much space. A level ends only when the space exceeds its limit by
    /// an eighth of the low-water mark, so that the level does not flap.
    fn usage(&self, available_bytes: u64, before: DiskUsage) -> DiskUsage {
        let low = self.low_water_bytes;
        let levels = [
            (DiskUsage::Exhausted, low / 6),
            (DiskUsage::Full, low / 3 * 2),
            (DiskUsage::Low, low),
        ];
        for (level, limit_bytes) in levels {
            let margin_bytes = if before >= level { low / 8 } else { 0 };
            if available_bytes < limit_bytes + margin_bytes {
                return level;
            }
        }
        DiskUsage::Normal
    }

    /// Measures the available space, and creates the file once there is room for it. That is tried
    /// only once: under a quota, every attempt would take the last space for a moment.
    fn check(&self, is_file_settled: bool) -> Option<DiskCheck> {
        let available_bytes = FileSystem::of(&self.data_dir)?.available_bytes;
        let has_room = available_bytes >= self.low_water_bytes + 2 * self.file_bytes;
        if is_file_settled || self.has_file() {
            return Some(DiskCheck { available_bytes, is_file_settled: true });
        }
        if has_room {
            self.create_file();
        }
        Some(DiskCheck { available_bytes, is_file_settled: has_room })
    }

    fn file(&self) -> PathBuf {
        self.data_dir.join(FILE_NAME)
    }

    fn has_file(&self) -> bool {
        fs::metadata(self.file()).is_ok_and(|file| file.len() == self.file_bytes)
    }

    /// Creates the file of the reserve. Leaves no file if the file system refuses the space.
    fn create_file(&self) {
        if self.file_bytes == 0 || !self.data_dir.is_dir() {
            return;
        }
        // This replaces a file of another size, which an earlier setting has left.
        let created = File::create(self.file())
            .and_then(|file| allocate(&file, self.file_bytes))
            .and_then(|()| File::open(&self.data_dir)?.sync_all());
        if created.is_err() {
            // What is left of it would only take space.
            let _ = fs::remove_file(self.file());
        }
    }
}

#[cfg(target_os = "linux")]
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let bytes = i64::try_from(bytes).map_err(io::Error::other)?;
    Ok(nix::fcntl::posix_fallocate(file, 0, bytes)?)
}

#[cfg(not(target_os = "linux"))]
fn allocate(mut file: &File, bytes: u64) -> io::Result<()> {
    io::copy(&mut io::Read::take(io::repeat(0), bytes), &mut file).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reserve(data_dir: &Path, reserve_disk_bytes: u64) -> DiskReserve {
        let data_dir = data_dir.to_owned();
        DiskReserve::new(&Config { data_dir, reserve_disk_bytes, ..Config::default() })
    }

    #[test]
    fn the_reserved_space_is_released_only_on_a_full_disk() {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let directory = tempfile::tempdir().expect("a directory");
        let small = reserve(directory.path(), 50_000);
        assert_eq!((small.file_bytes, small.low_water_bytes), (12_500, 37_500));
        assert!(small.check(false).expect("a file system").is_file_settled, "reserved");
        assert_eq!(fs::metadata(small.file()).expect("the file").len(), 12_500);
        small.release_if_needed(&log);
        assert!(small.has_file());
        // With this setting the disk counts as full.
        let full = DiskReserve { file_bytes: u64::MAX / 4, ..small };
        full.release_if_needed(&log);
        assert!(!full.file().exists());
        assert!(
            !full.check(false).expect("a file system").is_file_settled,
            "there is no room for it"
        );
    }

    #[test]
    fn the_limits_have_a_margin() {
        use DiskUsage::{Exhausted, Full, Low, Normal};
        let reserve = DiskReserve { data_dir: PathBuf::new(), file_bytes: 0, low_water_bytes: 800 };
        let mut usage = Normal;
        let falling = [(800, Normal), (799, Low), (531, Full), (132, Exhausted)];
        let rising = [(232, Exhausted), (631, Full), (899, Low), (900, Normal)];
        for (available_bytes, expected) in falling.into_iter().chain(rising) {
            usage = reserve.usage(available_bytes, usage);
            assert_eq!(usage, expected, "{available_bytes}");
        }
    }

    #[test]
    fn without_a_reserve_there_is_no_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let none = reserve(directory.path(), 0);
        assert!(none.check(false).is_some_and(|disk| disk.available_bytes >= none.low_water_bytes));
        assert!(!none.file().exists());
        let capped = reserve(directory.path(), u64::MAX);
        let capacity = FileSystem::of(directory.path()).expect("a file system").capacity_bytes;
        assert!(capped.low_water_bytes + capped.file_bytes <= capacity / 5);
    }
}
