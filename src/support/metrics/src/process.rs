//! Processor time and memory of a process, read from `/proc`.

use std::fs;

/// Clock ticks per second in `/proc`: 100 on every Linux.
pub const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the user and system time of a process, or 0 if it has ended.
pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    cpu_ticks(&stat).unwrap_or_default() as f64 / TICKS_PER_SECOND
}

fn cpu_ticks(stat: &str) -> Option<u64> {
    // The process name, in parentheses, may contain spaces and parentheses.
    let fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().ok()).sum()
}

/// Returns 0 if the process has ended.
pub fn resident_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or_default() << 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_may_contain_parentheses() {
        let line = "17 (a) b (c)) S 5 17 17 0 -1 4194560 1 0 0 0 120 30 0 0 20 0 1 0 1 1";
        assert_eq!(cpu_ticks(line), Some(150));
    }
}
