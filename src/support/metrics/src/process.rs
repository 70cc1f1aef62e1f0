//! Processor time and memory of a process.

use procfs::process::Process;

/// Returns the user and system time of a process, or 0 if it has ended.
pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = Process::new(pid.cast_signed()).and_then(|process| process.stat());
    stat.map_or(0, |stat| stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
}

/// Returns 0 if the process has ended.
pub fn resident_bytes(pid: u32) -> u64 {
    let pages = Process::new(pid.cast_signed()).and_then(|process| process.statm());
    pages.map_or(0, |pages| pages.resident) * procfs::page_size()
}
