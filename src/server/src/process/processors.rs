//! Measures how the processors of this machine are used. The scheduler learns from it whether the
//! stores of one machine can gain anything by sharing their work.

use std::fs;

use metrics::process::{TICKS_PER_SECOND, cpu_seconds};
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
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let stat = fs::read_to_string("/proc/stat").ok()?;
        let own = cpu_seconds(std::process::id()) * TICKS_PER_SECOND;
        ProcessorTimes::parse(&boot_id, &stat, own.round() as u64)
    }

    fn parse(boot_id: &str, stat: &str, own: u64) -> Option<ProcessorTimes> {
        // The kernel draws this UUID at each start. Half of its digits are enough.
        let digits: String = boot_id.chars().filter(char::is_ascii_hexdigit).take(16).collect();
        let machine_id = u64::from_str_radix(&digits, 16).ok()?;
        // The first line has the sums, and one line for each core follows.
        let mut lines = stat.lines().take_while(|line| line.starts_with("cpu"));
        let sums = lines.next()?.split_whitespace().skip(1);
        let sums: Vec<u64> = sums.map_while(|ticks| ticks.parse().ok()).collect();
        let &[user, nice, system, idle, io_wait, irq, soft_irq, stolen] = sums.first_chunk()?;
        Some(ProcessorTimes {
            machine_id,
            cores: lines.count() as u64,
            all: user + nice + system + idle + io_wait + irq + soft_irq + stolen,
            idle: idle + io_wait,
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
    use super::*;

    fn times(sums: &str, own: u64) -> Option<ProcessorTimes> {
        let stat = format!("cpu  {sums}\ncpu0 1\ncpu1 1\nintr 5\n");
        ProcessorTimes::parse("00000000-0000-40ff-8000-000000000000\n", &stat, own)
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
        assert_eq!(times("1 2 3", 0), None);
    }
}
