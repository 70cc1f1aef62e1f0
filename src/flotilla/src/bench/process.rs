//! Processor time and memory of processes and of the machine, read from `/proc`.

use std::fs;

use metrics::process::{TICKS_PER_SECOND, cpu_seconds, resident_bytes};

/// A process id.
pub(super) type Pid = u32;

/// Resident memory of a process in KiB; 0 if it has ended.
pub(super) fn resident_kib(pid: Pid) -> u64 {
    resident_bytes(pid) >> 10
}

/// Non-idle time of all processors in seconds.
fn machine_busy_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = stat.lines().next().unwrap_or_default();
    let ticks: Vec<u64> = line.split_whitespace().skip(1).filter_map(|t| t.parse().ok()).collect();
    // user nice system idle iowait irq softirq
    let busy: u64 = [0, 1, 2, 5, 6].iter().filter_map(|&index| ticks.get(index)).sum();
    busy as f64 / TICKS_PER_SECOND
}

/// Measures the processor time of some processes and of all others.
#[derive(Debug)]
pub(super) struct CpuMeter {
    measured: Vec<(Pid, f64)>,
    idle: Vec<(Pid, f64)>,
    machine: f64,
}

/// The result of a [`CpuMeter`].
#[derive(Clone, Copy, Debug)]
pub(super) struct CpuUse {
    /// Seconds used by the measured processes.
    pub(super) seconds: f64,
    /// Seconds used by processes that do not belong to the benchmark.
    pub(super) other_seconds: f64,
}

impl CpuMeter {
    /// Starts. `idle` processes belong to the benchmark but are not under load.
    pub(super) fn start(measured: &[Pid], idle: &[Pid]) -> Self {
        let read = |pids: &[Pid]| pids.iter().map(|&pid| (pid, cpu_seconds(pid))).collect();
        let idle: Vec<Pid> = idle.iter().copied().filter(|pid| !measured.contains(pid)).collect();
        let machine = machine_busy_seconds();
        Self { measured: read(measured), idle: read(&idle), machine }
    }

    pub(super) fn stop(&self) -> CpuUse {
        let used = |pids: &[(Pid, f64)]| -> f64 {
            pids.iter().map(|&(pid, before)| (cpu_seconds(pid) - before).max(0.0)).sum()
        };
        let seconds = used(&self.measured);
        let all = machine_busy_seconds() - self.machine;
        let other_seconds = (all - seconds - used(&self.idle)).max(0.0);
        CpuUse { seconds, other_seconds }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_increases_while_computing() {
        const ENOUGH: u64 = 100_000;
        let this = std::process::id();
        let meter = CpuMeter::start(&[this], &[]);
        let mut sum = 1_u64;
        // Two clock ticks are enough, which is long before the limit.
        let seen = (0..ENOUGH).any(|round| {
            sum = (0..20_000).fold(sum, |sum, n| sum.wrapping_mul(31).wrapping_add(n ^ round));
            meter.stop().seconds >= 0.02
        });
        assert!(seen, "no processor time was seen while computing {sum}");
    }
}
