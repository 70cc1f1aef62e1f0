//! Processor time and memory of processes, from `/proc`. A process that has ended counts as zero.

use std::fs::read_to_string;

use metrics::process::TICKS_PER_SECOND;
use nix::unistd::Pid;

/// User and system time.
pub(crate) fn cpu_seconds(pids: &[Pid]) -> f64 {
    pids.iter().map(|pid| metrics::process::cpu_seconds(pid.as_raw().cast_unsigned())).sum()
}

/// User, nice, system, irq and softirq time of all processors.
pub(crate) fn machine_cpu_seconds() -> f64 {
    let stat = read_to_string("/proc/stat").unwrap_or_default();
    sum_of_fields(&stat, &[1, 2, 3, 6, 7]) / TICKS_PER_SECOND
}

/// `field` is `VmRSS` for resident memory, `VmHWM` for its peak.
pub(crate) fn memory_kib(pid: Pid, field: &str) -> f64 {
    let status = read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    sum_of_fields(status.lines().find(|line| line.starts_with(field)).unwrap_or_default(), &[1])
}

fn sum_of_fields(text: &str, indexes: &[usize]) -> f64 {
    indexes.iter().filter_map(|&at| text.split_whitespace().nth(at)?.parse::<f64>().ok()).sum()
}
