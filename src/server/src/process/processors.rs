//! Measures how the processors of this machine are used. The scheduler learns from it whether the
//! stores of one machine can gain anything by sharing their work.

use procfs::process::Process;
use procfs::{CpuTime, CurrentSI, KernelStats};
use proto::internalpb::Machine;

/// The processor times since the machine has started, in clock ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessorTimes {
    machine_id: u64,
    cores: u64,
    all: u64,
    idle: u64,
    /// The time that this process has used.
    own: u64,
}

impl ProcessorTimes {
    /// Returns `None` if the system does not show them.
    pub(super) fn read() -> Option<ProcessorTimes> {
        let boot_id = procfs::sys::kernel::random::boot_id().ok()?;
        let own = Process::myself().ok()?.stat().ok()?;
        ProcessorTimes::new(&boot_id, &KernelStats::current().ok()?, own.utime + own.stime)
    }

    fn new(boot_id: &str, machine: &KernelStats, own: u64) -> Option<ProcessorTimes> {
        // The kernel draws this UUID at each start. Half of its digits are enough.
        let digits: String = boot_id.chars().filter(char::is_ascii_hexdigit).take(16).collect();
        let machine_id = u64::from_str_radix(&digits, 16).ok()?;
        let CpuTime { user, nice, system, idle, iowait, irq, softirq, steal, .. } = machine.total;
        Some(ProcessorTimes {
            machine_id,
            cores: machine.cpu_time.len() as u64,
            all: user + nice + system + idle + iowait? + irq? + softirq? + steal?,
            idle: idle + iowait?,
            own,
        })
    }

    /// The use since an earlier reading. Returns `None` if no time has passed.
    pub(super) fn since(&self, earlier: &ProcessorTimes, store_id: u64) -> Option<Machine> {
        let all = self.all.checked_sub(earlier.all).filter(|ticks| *ticks > 0)?;
        let millicores = |ticks: u64| (ticks.min(all) * self.cores * 1000 / all) as u32;
        Some(Machine {
            store_id,
            id: self.machine_id,
            all_millicores: millicores(all),
            // The kernel's count of the waits for IO can go backwards.
            idle_millicores: millicores(self.idle.saturating_sub(earlier.idle)),
            own_millicores: millicores(self.own.saturating_sub(earlier.own)),
        })
    }
}

#[cfg(test)]
mod tests {
    use procfs::FromReadSI;

    use super::*;

    fn times(sums: &str, own: u64) -> Option<ProcessorTimes> {
        let cores = "cpu0 1 1 1 1\ncpu1 1 1 1 1";
        let stat = format!("cpu  {sums}\n{cores}\nctxt 1\nbtime 1\nprocesses 1\n");
        let machine =
            KernelStats::from_read(stat.as_bytes(), procfs::current_system_info()).ok()?;
        ProcessorTimes::new("00000000-0000-40ff-8000-000000000000\n", &machine, own)
    }

    #[test]
    fn two_readings_give_the_use_between_them() {
        let earlier = times("100 0 100 500 0 0 0 0 0 0", 50).expect("it is complete");
        let later = times("600 0 300 700 50 0 50 0 70 0", 450).expect("it is complete");
        let expected = Machine {
            store_id: 7,
            id: 0x40ff,
            all_millicores: 2000,
            idle_millicores: 500,
            own_millicores: 800,
        };
        assert_eq!(later.since(&earlier, 7), Some(expected));
        assert_eq!(later.since(&later, 7), None);
        assert_eq!(times("1 2 3 4", 0), None);
        assert!(ProcessorTimes::read().is_some_and(|times| times.cores > 0));
    }
}
